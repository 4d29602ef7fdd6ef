import { describe, expect, test } from "bun:test";
import { mergeFile } from "../../../src/config-merge/merge-file.ts";
import { applySteps } from "../../../src/host/step.ts";
import { unitPath } from "../../../src/host/unit.ts";
import { leaveCluster } from "../../../src/membership/leave/leave.ts";
import { installMonitor, readDashboard } from "../../../src/monitor/install.ts";
import {
  type AlertOptions,
  HEARTBEAT_FILE,
  MONITOR_UNIT,
  WEBHOOKS_FILE,
} from "../../../src/monitor/installed.ts";
import { notesPart } from "../../../src/monitor/notes.ts";
import { monitorFilesPart, monitorPart } from "../../../src/monitor/part.ts";
import { type GivenOptions, planMonitorOff, planMonitorOn } from "../../../src/monitor/switch.ts";
import { DATACENTER_CFG } from "../../../src/pve/datacenter.ts";
import { dashboardNotes } from "../../../src/pve/notes.ts";
import { applySettings } from "../../../src/settings/apply.ts";
import { changeSetting } from "../../../src/settings/change.ts";
import { migrationPart } from "../../../src/settings/migration.ts";
import { SECRETS_STATE, SETTINGS_STATE } from "../../../src/state/records/settings.ts";
import { planStateUndo, stateProbes } from "../../../src/state/registry/clean-up.ts";
import { ALERT_AFTER, MONITOR, NODE_MONITOR, WEBHOOKS } from "../../../src/state/settings/keys.ts";
import { forNode, parseSettings, writeSettings } from "../../../src/state/settings/settings.ts";
import { serveDashboards } from "../../sim/programs/monitor.ts";
import { isActive, replaceProgram } from "../../sim/programs/systemd.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";

const ALL = ["pve1", "pve2", "pve3"];
const [A, B, C] = ["https://a.test/hidden", "https://b.test/hidden", "https://c.test/hidden"];
const READER = "/var/lib/tailmox/monitor-reader.sh";

const on = (sim: Simulator, name: string, given: GivenOptions = {}) =>
  sim.run(name, async (cluster, { progress }) => {
    serveDashboards(sim);
    const plan = await planMonitorOn(cluster, await readDashboard(cluster.here), given);
    await applySteps(cluster.here, plan.steps, progress);
    return plan;
  });

const off = (sim: Simulator, name: string, forget = false) =>
  sim.run(name, async (cluster, { progress }) => {
    const plan = await planMonitorOff(cluster, { forget });
    await applySteps(cluster.here, plan.steps, progress);
    return plan;
  });

/** Runs the monitor's parts on these nodes at the same time, and returns what they did and their errors. */
async function apply(sim: Simulator, names = ALL): Promise<string[]> {
  const runs = names.map((name) =>
    sim.run(
      name,
      (cluster) => applySettings(cluster, {}, [migrationPart, monitorPart, monitorFilesPart, notesPart]),
      {
        isService: true,
      },
    ),
  );
  return (await Promise.all(runs)).flatMap(({ parts }) =>
    parts.flatMap(({ done, error }) => error?.what ?? done),
  );
}

/** Leaves a monitor as a release without settings did. */
async function installOld(sim: Simulator, node: string, options: Partial<AlertOptions> = {}) {
  const plain = {
    node,
    address: sim.node(node).address,
    hasHttps: false,
    afterS: 120,
    webhooks: [],
    heartbeat: [],
  };
  await sim.run(node, ({ here }) => installMonitor({ ...plain, ...options }, "").do(here, () => undefined));
  sim.node(node).write(READER, "an earlier reader");
}

const running = (sim: Simulator) => ALL.filter((name) => isActive(sim.node(name), MONITOR_UNIT));
const urls = (sim: Simulator, path = WEBHOOKS_FILE) =>
  sim.nodes.map((node) => node.read(path)?.split("\n").filter(Boolean).sort());
const stored = (sim: Simulator) =>
  Object.fromEntries(parseSettings(sim.node("pve1").read(SETTINGS_STATE.path)).texts);

describe("monitor on and off", () => {
  test("reach all nodes, also one that was offline, and keep the URLs until they are purged", () =>
    simulate({}, async (sim) => {
      expect((await off(sim, "pve1", true)).steps).toEqual([]);
      await sim.crash("pve3");
      await on(sim, "pve1", { webhooks: [A], afterS: 10 });
      expect(running(sim)).toEqual(["pve1", "pve2"]);
      await sim.boot("pve3");
      await apply(sim, ["pve3"]);
      expect(urls(sim)).toEqual([[A], [A], [A]]);
      expect(sim.node("pve3").read(unitPath(MONITOR_UNIT))).toContain("ALERT_AFTER=10 ");
      expect(await apply(sim)).toEqual([]);
      expect((await on(sim, "pve2", { webhooks: [A], afterS: 10 })).steps).toEqual([]);
      await off(sim, "pve2");
      expect([running(sim), await apply(sim), (await off(sim, "pve3")).steps]).toEqual([[], [], []]);
      expect((await on(sim, "pve3")).tested).toEqual([A]);
      await off(sim, "pve1", true);
      expect(
        JSON.stringify([urls(sim), sim.node("pve1").read(SECRETS_STATE.path), sim.output, sim.log]),
      ).not.toContain("hidden");
    }));

  test("link each dashboard in the datacenter's notes, until the owner deletes that block", () =>
    simulate({}, async (sim) => {
      const OWN = "#Backups%3A ask Sam\n\nkeyboard: de\n";
      const textOn = (name: string) => sim.node(name).read(DATACENTER_CFG);
      const linked = () => [...(dashboardNotes(textOn("pve1"))?.keys() ?? [])];
      sim.node("pve1").write(DATACENTER_CFG, OWN);
      const { losses } = await on(sim, "pve1");
      expect(losses).toEqual([expect.stringContaining("Without HTTPS")]);
      expect([linked(), await apply(sim)]).toEqual([ALL, []]);
      await sim.run("pve3", (cluster, ui) =>
        leaveCluster(cluster, { yes: true, dryRun: false, acceptRisks: [] }, ui),
      );
      await apply(sim);
      expect([linked(), textOn("pve3")]).toEqual([["pve1", "pve2"], OWN]);
      await off(sim, "pve2");
      expect(textOn("pve1")).toBe(OWN);
      await on(sim, "pve1");
      sim.node("pve1").write(DATACENTER_CFG, OWN);
      expect([await apply(sim), textOn("pve1")]).toEqual([[], OWN]);
    }));

  test("are reverted by config unset, and the nodes do not bring their copies back", () =>
    simulate({}, async (sim) => {
      await on(sim, "pve1", { webhooks: [A] });
      const unset = async (setting: typeof WEBHOOKS | typeof MONITOR) => {
        await sim.run("pve2", (cluster, ui) =>
          changeSetting(cluster, { setting, declared: setting }, undefined, { yes: true, dryRun: false }, ui),
        );
        await apply(sim);
      };
      await unset(WEBHOOKS);
      expect([urls(sim), running(sim)]).toEqual([[[], [], []], ALL]);
      await unset(MONITOR);
      expect(running(sim)).toEqual([]);
    }));

  test("may run on all nodes at once", () =>
    simulate({}, async (sim) => {
      await Promise.all(ALL.map((name) => on(sim, name, { webhooks: [A] })));
      expect([running(sim), sim.warned]).toEqual([ALL, []]);
    }));

  test("change only this node without quorum, and say so", () =>
    simulate({}, async (sim) => {
      await sim.partition("pve1");
      expect((await on(sim, "pve1", { webhooks: [A] })).warnings.join()).toContain("Without quorum");
      expect(running(sim)).toEqual(["pve1"]);
      await off(sim, "pve1");
      expect(running(sim)).toEqual([]);
      await sim.partition();
      await on(sim, "pve1");
      expect(urls(sim)).toEqual([[A], [A], [A]]);
    }));

  test("change only this node in the package's scripts, and respect a node's own setting", () =>
    simulate({}, async (sim) => {
      await sim.run("pve1", ({ here }) => writeSettings(here, [[forNode(NODE_MONITOR, "pve3"), "off"]]));
      expect((await on(sim, "pve1")).warnings.join()).toContain("stays off on pve3");
      process.env.DPKG_MAINTSCRIPT_PACKAGE = "tailmox";
      await off(sim, "pve2").finally(() => delete process.env.DPKG_MAINTSCRIPT_PACKAGE);
      expect([running(sim), stored(sim).monitor]).toEqual([["pve1"], "on"]);
    }));
});

describe("monitors that were set up one by one", () => {
  test("become the cluster's settings, with the URLs of all nodes", () =>
    simulate({}, async (sim) => {
      await installOld(sim, "pve1", { webhooks: [A], heartbeat: [B] });
      await installOld(sim, "pve2", { webhooks: [B], afterS: 600 });
      await installOld(sim, "pve3", { webhooks: [A, C], heartbeat: [C] });
      await apply(sim, ["pve1", "pve2"]);
      await apply(sim, ["pve3"]);
      await apply(sim);
      expect(stored(sim)).toEqual({ monitor: "on", "alert-after": "10m" });
      expect([urls(sim), urls(sim, HEARTBEAT_FILE)]).toEqual([
        Array(3).fill([A, B, C]),
        Array(3).fill([B, C]),
      ]);
      expect(await apply(sim)).toEqual([]);
    }));

  test("switch on no other monitor, nor one that was disabled by hand", () =>
    simulate({}, async (sim) => {
      await installOld(sim, "pve1", { webhooks: [A] });
      await installOld(sim, "pve2", { webhooks: [B] });
      await sim.exec(sim.node("pve2"), sim.node("pve2").system, [
        "systemctl",
        "disable",
        "--now",
        MONITOR_UNIT,
      ]);
      await apply(sim);
      expect([await apply(sim), running(sim)]).toEqual([[], ["pve1"]]);
      expect([stored(sim), urls(sim)]).toEqual([{ "monitor.pve1": "on" }, [[A], [B], undefined]]);
    }));

  test("do not bring back a webhook that the owner has replaced", () =>
    simulate({}, async (sim) => {
      for (const name of ["pve2", "pve3"]) await installOld(sim, name, { webhooks: [A] });
      await sim.partition("pve3");
      expect((await on(sim, "pve1", { webhooks: [B] })).losses.join()).toContain("a.test");
      await sim.partition();
      await apply(sim);
      expect(urls(sim)).toEqual([[B], [B], [B]]);
    }));

  test("follow an update without quorum", () =>
    simulate({}, async (sim) => {
      await installOld(sim, "pve1", { webhooks: [A], afterS: 600 });
      await sim.partition("pve1");
      await apply(sim, ["pve1"]);
      expect(sim.node("pve1").read(READER)).toContain("probe");
      replaceProgram(sim.node("pve1"));
      expect([await apply(sim, ["pve1"]), await apply(sim, ["pve1"])]).toEqual([["started the monitor"], []]);
      expect(sim.node("pve1").read(unitPath(MONITOR_UNIT))).toContain("ALERT_AFTER=600 ");
    }));
});

describe("the secret settings", () => {
  const fileWith = (webhooks: string) => JSON.stringify({ settings: { webhooks } });

  test("come back from the nodes' copies when their damaged file is deleted", () =>
    simulate({ nodes: 1 }, async (sim) => {
      await on(sim, "pve1", { webhooks: [A] });
      sim.node("pve1").write(SECRETS_STATE.path, `{"settings": ${A}`);
      const report = await sim.run("pve1", (cluster) => applySettings(cluster, {}, [monitorPart]));
      expect(report.parts[0]?.error?.fix).toContain("rm ");
      expect(JSON.stringify(report)).not.toContain("hidden");
      sim.node("pve1").write(SECRETS_STATE.path, undefined);
      await apply(sim, ["pve1"]);
      expect(sim.node("pve1").read(SECRETS_STATE.path)).toContain(A);
    }));

  test("stay in the cluster when a node leaves, and do not go with it", () =>
    simulate({}, async (sim) => {
      await on(sim, "pve1", { webhooks: [A] });
      await sim.run("pve3", (cluster, ui) =>
        leaveCluster(cluster, { yes: true, dryRun: false, acceptRisks: [] }, ui),
      );
      // The others remove its link from the notes.
      await apply(sim);
      expect([await apply(sim), running(sim), stored(sim).monitor]).toEqual([[], ["pve1", "pve2"], "on"]);
      expect([...urls(sim), sim.node("pve3").read(SECRETS_STATE.path)]).toEqual([
        [A],
        [A],
        undefined,
        undefined,
      ]);
    }));

  test("are deleted by undo", () =>
    simulate({ nodes: 1, standalone: 1 }, async (sim) => {
      sim.node("pve2").write(SECRETS_STATE.path, fileWith(A));
      await sim.run("pve2", async ({ here }, { progress }) =>
        applySteps(here, (await planStateUndo(here, { isInCluster: false })).steps, progress),
      );
      expect(sim.node("pve2").read(SECRETS_STATE.path)).toBeUndefined();
    }));

  test("appear neither in a conflict, nor in the support archive, nor in an error", () => {
    expect(mergeFile("priv/tailmox-secrets.json", fileWith(A), fileWith(B), fileWith(C)).entries).toEqual([
      "webhooks",
    ]);
    expect(JSON.stringify(stateProbes())).not.toContain("/priv/");
    expect(WEBHOOKS.schema.safeParse(`${A}, ${B}`).error?.message).toMatch(/^(?!.*hidden).*line 1/s);
  });
});

test("the alert delay needs a unit, and has limits", () => {
  const parsed = ["90s", "90", "5s", "2h"].map((text) => ALERT_AFTER.schema.safeParse(text).data);
  expect(parsed).toEqual([90, undefined, undefined, undefined]);
});
