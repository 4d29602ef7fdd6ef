import { afterEach, expect, spyOn, test } from "bun:test";
import { openGate } from "../../../src/host/gate.ts";
import { openHost } from "../../../src/host/host.ts";
import { noJournal } from "../../../src/host/log.ts";
import { switchOff, switchOn } from "../../../src/monitor/install.ts";
import { readInstalled } from "../../../src/monitor/installed.ts";
import { alertAfterS } from "../../../src/services/monitor.ts";
import { type Answers, fakeHost } from "../fake-host.ts";

const SETTINGS = {
  node: "pve1",
  address: "127.0.0.1",
  afterS: 600,
  webhooks: ["https://example.org/hook"],
  heartbeat: [],
  hasHttps: true,
} as const;
const UNIT = "/etc/systemd/system/tailmox-monitor.service";
const WEBHOOKS = "/etc/tailmox/monitor-webhooks";

let dashboard: { mockRestore(): void } | undefined;
afterEach(() => dashboard?.mockRestore());

/** Runs `monitor on` on a new host. */
async function installed(answers: Answers = {}) {
  dashboard = spyOn(globalThis, "fetch").mockResolvedValue(new Response(null));
  const { transport, changes } = fakeHost({}, answers);
  const host = openHost(transport, openGate(noJournal), noJournal);
  await switchOn(SETTINGS).do(host, () => undefined);
  return { host, changes };
}

test("the monitor is stopped before its files change, and is started once it is enabled on disk", async () => {
  const { changes } = await installed();
  expect(changes[0]).toStartWith("run systemctl stop tailmox-monitor.service");
  expect(changes.slice(-5, -1)).toEqual([
    `write ${UNIT}`,
    "run systemctl enable --quiet tailmox-monitor.service",
    "run sync /etc/systemd/system /etc/systemd/system/multi-user.target.wants",
    "run systemctl start tailmox-monitor-reader.service tailmox-monitor.service",
  ]);
});

test("the options can be read back, as an update does", async () => {
  const { afterS, webhooks, hasHttps } = SETTINGS;
  expect(await readInstalled((await installed()).host)).toMatchObject({ afterS, webhooks, hasHttps });
});

test.each(["600", "10m"])(
  "TAILMOX_ALERT_AFTER=%s is ten minutes, to the service and to the next installation",
  async (value) => {
    const unit = (await (await installed()).host.text(UNIT))?.replace("AFTER=600", `AFTER=${value}`);
    expect((await readInstalled(fakeHost({ [UNIT]: unit ?? "" }, {}).transport)).afterS).toBe(600);
    expect(alertAfterS({ TAILMOX_ALERT_AFTER: value })).toBe(600);
  },
);

test("an invalid TAILMOX_ALERT_AFTER is reported, and a missing one is not", () => {
  using report = spyOn(console, "error").mockReturnValue();
  expect([alertAfterS({}), alertAfterS({ TAILMOX_ALERT_AFTER: "soon" })]).toEqual([120, 120]);
  expect(report).toHaveBeenCalledTimes(1);
});

test("there is nothing to do only if the monitor is running with the same settings", async () => {
  const { host } = await installed();
  expect(await switchOn(SETTINGS).check?.(host)).toBe(true);
  expect(await switchOn({ ...SETTINGS, afterS: 10 }).check?.(host)).toBe(false);
  const stopped = await installed({ "systemctl is-active": { exitCode: 3, stderr: "" } });
  expect(await switchOn(SETTINGS).check?.(stopped.host)).toBe(false);
});

test.each([true, false])(
  "removal deletes the unit last, and the secrets only with --purge (%p)",
  async (forget) => {
    const { host, changes } = await installed();
    changes.length = 0;
    await switchOff({ forget }).do(host, () => undefined);
    expect(changes.slice(-2)).toEqual([`remove ${UNIT}`, "run systemctl daemon-reload"]);
    expect(changes).toContain("run tailscale serve --yes --https=8017 off");
    expect(changes.join("\n").includes(WEBHOOKS)).toBe(forget);
  },
);
