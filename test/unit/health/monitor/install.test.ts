import { afterEach, expect, spyOn, test } from "bun:test";
import { readAfterS, switchOff, switchOn } from "../../../../src/health/monitor/install.ts";
import { alertAfterS } from "../../../../src/health/monitor/monitor.ts";
import { openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { type Answers, fakeHost } from "../../fake-host.ts";

const SETTINGS = {
  node: "pve1",
  address: "127.0.0.1",
  program: ["/usr/bin/tailmox"],
  afterS: 600,
  webhooks: undefined,
  heartbeat: undefined,
  dnsName: "pve1.example.ts.net",
} as const;
const UNIT = "/etc/systemd/system/tailmox-monitor.service";
const WEBHOOKS = "/etc/tailmox/monitor-webhooks";

let dashboard: { mockRestore(): void } | undefined;
afterEach(() => dashboard?.mockRestore());

/** Runs `monitor on` on a host that already has a webhook. */
async function installed(answers: Answers = {}) {
  dashboard = spyOn(globalThis, "fetch").mockResolvedValue(new Response(null));
  const { transport, changes } = fakeHost({ [WEBHOOKS]: "https://example.org/hook\n" }, answers);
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

test("the alert delay and the webhooks survive a second installation, as after an upgrade", async () => {
  const { host } = await installed();
  expect(await readAfterS(host)).toBe(600);
  expect(await host.text(WEBHOOKS)).toBe("https://example.org/hook\n");
  expect(await readAfterS({ text: async () => undefined })).toBeUndefined();
});

test.each(["600", "10m"])(
  "TAILMOX_ALERT_AFTER=%s is ten minutes, to the service and to the next installation",
  async (value) => {
    const unit = (await (await installed()).host.text(UNIT))?.replace("AFTER=600", `AFTER=${value}`);
    expect(await readAfterS({ text: async () => unit })).toBe(600);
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
