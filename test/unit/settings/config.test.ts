import { expect, test } from "bun:test";
import { diagnoseCluster, repairCluster } from "../../../src/health/doctor.ts";
import { applyNow, changeSetting } from "../../../src/settings/change.ts";
import { listSettings, readKnownSettings, settingLines } from "../../../src/settings/list.ts";
import { SECRETS_STATE, SETTINGS_STATE } from "../../../src/state/records/settings.ts";
import { SETTINGS } from "../../../src/state/settings/keys.ts";
import { writeSettings } from "../../../src/state/settings/settings.ts";
import { OLDEST_PEER } from "../../../src/version.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";

const YES = { yes: true, dryRun: false };
const LAYOUT = { namedSites: { home: ["pve1", "pve2"], away: ["pve3"] } };
const SCRIPT = "/var/lib/tailmox/protect.sh";

function set(sim: Simulator, key: string, value: string | undefined, consent = YES) {
  return sim.run("pve1", async (cluster, ui) => {
    const found = (await readKnownSettings(cluster)).known.find(({ setting }) => setting.key === key);
    if (!found) throw new Error(`no setting ${key}`);
    return changeSetting(cluster, found, value, consent, ui);
  });
}

const listed = async (sim: Simulator, key: string) =>
  (await sim.run("pve2", listSettings)).find((one) => one.key === key);

test("a setting is set once for all nodes, and unset again", () =>
  simulate(LAYOUT, async (sim) => {
    expect(await set(sim, "test-failover", "weekly")).toBe("changed");
    expect(await listed(sim, "test-failover")).toMatchObject({ state: "set", value: "weekly" });
    expect(await set(sim, "test-failover", "weekly")).toBe("nothing to do");
    await set(sim, "test-failover", undefined);
    expect(await listed(sim, "test-failover")).toMatchObject({ state: "default", value: null });
  }));

test("a bad value, a dry run, a missing confirmation and a missing quorum change nothing", () =>
  simulate(LAYOUT, async (sim) => {
    const before = sim.node("pve1").read(SETTINGS_STATE.path);
    const outcome = (value: string, consent = YES) => set(sim, "site.pve3", value, consent).catch(String);
    expect(await outcome("my parents")).toContain("invalid value for site.pve3");
    expect(await outcome("parents", { yes: true, dryRun: true })).toBe("dry run");
    expect(await outcome("parents", { yes: false, dryRun: false })).toContain("needs confirmation");
    await sim.partition("pve1");
    expect(await outcome("parents")).toContain("pve1 has no quorum");
    expect(sim.node("pve1").read(SETTINGS_STATE.path)).toBe(before);
  }));

test("what a later release has stored survives a change, and is not shown", () =>
  simulate({}, async (sim) => {
    const later = { more: [1], settings: { future: "perhaps a secret" } };
    sim.node("pve1").write(SETTINGS_STATE.path, JSON.stringify(later));
    await set(sim, "site.pve3", "parents");
    expect(JSON.parse(sim.node("pve1").read(SETTINGS_STATE.path) ?? "")).toMatchObject(later);
    expect(await listed(sim, "future")).toMatchObject({ state: "unknown", value: null });
  }));

test("secrets are stored only where root alone can read them, and the list fits a terminal", () =>
  simulate(LAYOUT, async (sim) => {
    const secrets = SETTINGS.filter(({ isSecret }) => isSecret);
    await sim.run("pve1", ({ here }) =>
      writeSettings(
        here,
        secrets.map((one) => [one, "https://a.test/hush"]),
      ),
    );
    const holders = [...sim.node("pve1").db.files].filter(([, text]) => text.includes("hush"));
    expect(holders.map(([path]) => path)).toEqual([SECRETS_STATE.path]);
    const settings = await sim.run("pve1", listSettings);
    expect(JSON.stringify([settings, sim.log])).not.toContain("hush");
    expect(settingLines(settings).filter(({ length }) => length > 80)).toEqual([]);
  }));

test("a damaged file is never overwritten, and its advice works", () =>
  simulate({}, async (sim) => {
    sim.node("pve1").write(SETTINGS_STATE.path, "{");
    expect(await set(sim, "site.pve3", "parents").catch(String)).toContain("is damaged");
    expect(sim.node("pve1").read(SETTINGS_STATE.path)).toBe("{");
    sim.node("pve1").write(SETTINGS_STATE.path, undefined);
    expect(await set(sim, "site.pve3", "parents")).toBe("changed");
  }));

test("nodes that are offline or have an older release are named", () =>
  simulate(LAYOUT, async (sim) => {
    await sim.crash("pve3");
    sim.interceptors.push((line) => (line.startsWith("pve2: tailmox config") ? { exitCode: 2 } : undefined));
    await set(sim, "test-failover", "weekly");
    expect(sim.output.at(-1)).toMatch(/applied on pve1; pve2 follows once .*; pve3 is offline/);
    const { findings } = await sim.run("pve1", (cluster) =>
      diagnoseCluster(cluster, 8_000, { comparesSettings: true }),
    );
    expect(findings).toContainEqual(
      expect.objectContaining({ id: "settings-unsupported", members: ["pve2"] }),
    );
  }));

test.each([
  ["0.1.0", 1],
  ["0.2.0-dev.20270105061557", 1],
  [OLDEST_PEER, 0],
  ["0.2.0", 0],
])("doctor says whether tailmox %s on another node is too old", (version, count) =>
  simulate(LAYOUT, async (sim) => {
    sim.interceptors.push((line) =>
      line === "pve2: tailmox --version" ? { exitCode: 0, stdout: `tailmox ${version}\n` } : undefined,
    );
    const { findings } = await sim.run("pve1", (cluster) =>
      diagnoseCluster(cluster, 8_000, { comparesSettings: true }),
    );
    expect(findings.filter(({ id }) => id === "release-too-old")).toHaveLength(count);
  }),
);

test.each(["config apply", "doctor --fix"])(
  "%s shows the difference on another node, and removes it",
  (command) =>
    simulate(LAYOUT, async (sim) => {
      await sim.applySettings();
      const current = sim.node("pve3").read(SCRIPT);
      sim.node("pve3").write(SCRIPT, "# outdated\n");
      const run = (dryRun: boolean) =>
        sim.run("pve1", async (cluster, ui) => {
          const options = { yes: true, dryRun, withinMs: 8_000, comparesSettings: true };
          return (await (command === "config apply" ? applyNow : repairCluster)(cluster, options, ui))
            .outcome;
        });
      expect(await run(true)).toBe("dry run");
      expect(sim.output.join()).toMatch(/on pve3: .*protect/);
      expect(sim.node("pve3").read(SCRIPT)).not.toBe(current);
      await run(false);
      expect(sim.node("pve3").read(SCRIPT)).toBe(current);
      expect(await run(false)).toBe("nothing to do");
    }),
);
