/* Each case has one reason alone against a change, so that no other guard can stand in for a missing one. */

import { describe, expect, test } from "bun:test";
import { attachDisks, discardRestore, putRecord } from "../../../src/failover/from-backup/restore.ts";
import { finishRestore } from "../../../src/failover/from-backup/restore-finish.ts";
import { finishLive, readLiveState, startLive } from "../../../src/failover/from-backup/restore-live.ts";
import { leftoverSteps } from "../../../src/failover/restore-steps.ts";
import { readSetup } from "../../../src/pve/guests/guest.ts";
import { FAILOVERS_FILE } from "../../../src/state/records/failover-format.ts";
import type { RestoreRecord, SpareRestore } from "../../../src/state/records/restores.ts";
import { addBackupStorage, addThinGuest } from "../../sim/programs/backups.ts";
import { recordTask, startGuest, TASKS } from "../../sim/programs/guests.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { backedUp, configOf, editConfig, volumesOn } from "./backed-up.ts";
import { errorOf, failing, failover } from "./on-simulator.ts";

const SPARE = "999998000";
const COMMON = {
  ...({ guest: "100", tool: "qm", from: "pve2", node: "pve1", isTest: false } as const),
  ...{ backup: "vault:backup/100/1", storage: "local-lvm", foreign: [] },
};
const FINISHED: SpareRestore = {
  ...COMMON,
  vmid: SPARE,
  disks: { scsi0: { from: `local-lvm:vm-${SPARE}-disk-0`, to: "local-lvm:vm-100-disk-1" } },
};
const LIVE = { ...COMMON, vmid: "100", live: { config: "memory: 1\n", emptiedS: 100 } };
const DISK = "pve/vm-100-disk-0";

type Change = (sim: Simulator) => unknown;
const nothing = () => undefined;
const addVolume = (sim: Simulator, name: string) =>
  sim.node("pve1").volumes.set(`pve/${name}`, { data: [name], snapshots: [] });

/** VM 100 has come from pve2 to pve1, where it is off and has had no task. */
function arrived(body: (sim: Simulator) => Promise<void>): Promise<void> {
  return simulate({ isProtected: false }, async (sim) => {
    addBackupStorage(sim, "pbs");
    await addThinGuest(sim, "100");
    sim.node("pve1").running.clear();
    sim.node("pve1").write(TASKS, "");
    await body(sim);
  });
}

function runWithoutTask(sim: Simulator): void {
  const tasks = sim.node("pve1").read(TASKS);
  startGuest(sim.node("pve1"), "100");
  sim.node("pve1").write(TASKS, tasks);
}

function recordFailover(sim: Simulator, mustStart = true): void {
  const record = {
    ...{ guest: "100", lost: "pve2", keeper: "pve1", takenMs: 1, copiedMs: 0, pools: [], jobs: [] },
    ...{ mustStart, stage: "kept", kept: [], backup: COMMON.backup },
  };
  sim
    .node("pve1")
    .write(FAILOVERS_FILE, JSON.stringify({ schemaVersion: 1, takeovers: [record], rehearsals: [] }));
}

describe("the restored disks are attached", () => {
  test.each<[string, Partial<SpareRestore>, Change]>([
    ["as a rule", {}, nothing],
    ["unless the guest runs", {}, runWithoutTask],
    ["unless the guest has had its start", {}, (sim) => recordFailover(sim, false)],
    ["unless they are a test's", { isTest: true }, nothing],
    ["unless they are of another backup", { backup: "vault:backup/100/0" }, nothing],
    ["unless they are of another failover", { from: "pve3" }, nothing],
    ["unless a volume has taken their name", {}, (sim) => addVolume(sim, "vm-100-disk-1")],
  ])("%s", (when, more, change) =>
    arrived(async (sim) => {
      addVolume(sim, `vm-${SPARE}-disk-0`);
      recordFailover(sim);
      change(sim);
      await sim.run("pve1", async (cluster) => {
        await putRecord(cluster, FINISHED, { ...FINISHED, ...more });
        await errorOf(finishRestore(cluster, await readSetup(await cluster.config(), "100"), nothing));
      });
      expect(configOf(sim).text.includes("disk-1")).toBe(when === "as a rule");
    }),
  );

  test("only once, so that later snapshots stay", () =>
    arrived(async (sim) => {
      addVolume(sim, "vm-100-disk-1");
      editConfig(sim, (text) => `${text}\n[later]\n${text}`.replaceAll("disk-0", "disk-1"));
      await sim.run("pve1", (cluster) => attachDisks(cluster, FINISHED));
      expect(configOf(sim).text).toContain("[later]");
    }));
});

test.each<[string, RestoreRecord, Change]>([
  ["as a rule", FINISHED, nothing],
  ["unless a test uses it", { ...FINISHED, isTest: true }, nothing],
  ["unless it is for another node's guest", { ...FINISHED, from: "pve3" }, nothing],
  ["unless its node is still down", FINISHED, (sim) => sim.crash("pve2")],
  ["unless its guest has yet to start", FINISHED, recordFailover],
  ["unless it is live and has begun", LIVE, nothing],
])("a restore is a leftover %s", (when, record, change) =>
  arrived(async (sim) => {
    await change(sim);
    const steps = await sim.run("pve1", async (cluster) => {
      await putRecord(cluster, record, record);
      return leftoverSteps(cluster, [cluster.here], ["pve2"], []);
    });
    expect(steps).toHaveLength(when === "as a rule" ? 1 : 0);
  }),
);

test("a spare guest that does not stop is neither killed nor deleted", () =>
  arrived(async (sim) => {
    await addThinGuest(sim, SPARE);
    failing(sim, /qm stop/);
    await errorOf(sim.run("pve1", (cluster) => discardRestore(cluster, FINISHED)));
    expect([sim.runningOn(SPARE), sim.logged(/pvesm free/)]).toEqual([["pve1"], []]);
  }));

test.each(["a guest", "another restore"])("the spare VMID is not that of %s", (whose) =>
  simulate({}, async (sim) => {
    await backedUp(sim);
    const other = { ...FINISHED, guest: "101", node: "pve3", isTest: true };
    if (whose === "a guest") await sim.addGuest(SPARE, { on: "pve2" });
    else await sim.run("pve2", (cluster) => putRecord(cluster, other, other));
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    expect(sim.logged(/systemd-run.* qm create 999998001/)).toHaveLength(1);
  }),
);

test("a restored disk does not get the name of a volume that the node has already", () =>
  simulate({}, async (sim) => {
    await backedUp(sim);
    sim.node("pve2").volumes.set("pve/vm-100-disk-1", { data: ["foreign"], snapshots: [] });
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    expect(configOf(sim).text).toContain("vm-100-disk-2");
  }));

describe("a live restore", () => {
  const task = (sim: Simulator, status: string) =>
    recordTask(sim.node("pve1"), "qmrestore", "100", sim.seconds, status);
  const unitIs = (sim: Simulator, state: string) =>
    sim.interceptors.push((line) =>
      /systemctl \S+ tailmox-restore/.test(line)
        ? { stdout: `LoadState=loaded\nActiveState=${state}\n` }
        : undefined,
    );

  test("that is discarded takes nothing of the real guest with it", () =>
    arrived(async (sim) => {
      await sim.run("pve1", (cluster) => discardRestore(cluster, LIVE));
      expect([configOf(sim).node, volumesOn(sim, "pve1")]).toEqual(["pve1", [DISK]]);
    }));

  test.each<[string, number | undefined, Change]>([
    ["was started by hand", undefined, runWithoutTask],
    ["has disks again", 100, nothing],
  ])("does not begin over a VM that %s", (_, emptiedS, change) =>
    arrived(async (sim) => {
      change(sim);
      const original = configOf(sim);
      await sim.run("pve1", (cluster) =>
        startLive(cluster, { ...LIVE, live: { ...LIVE.live, emptiedS } }, nothing),
      );
      expect([configOf(sim), sim.logged(/--force/)]).toEqual([original, []]);
    }),
  );

  test("that a reboot has interrupted is not one for the service to resume", () =>
    arrived(async (sim) => {
      expect(await sim.run("pve1", ({ here }) => readLiveState(here, LIVE))).toBe("broken");
    }));

  test.each<[string, Change, string]>([
    ["it has failed", (sim) => task(sim, "failed"), "failed on pve1"],
    ["it was repeated by hand", (sim) => [task(sim, "failed"), task(sim, "OK")], "complete"],
    ["the VM runs without a listed start", (sim) => [task(sim, "failed"), runWithoutTask(sim)], "used since"],
    ["its unit and its task are forgotten", nothing, "complete"],
    ["only its task is forgotten", (sim) => unitIs(sim, "failed"), "used since"],
  ])("is judged when %s", (when, change, outcome) =>
    arrived(async (sim) => {
      change(sim);
      const ending = sim.run("pve1", (cluster) => finishLive(cluster, LIVE, nothing));
      expect(await ending.then(() => "complete", String)).toContain(outcome);
      expect(volumesOn(sim, "pve1")).toEqual(when === "it has failed" ? [] : [DISK]);
    }),
  );

  test.each([
    ["a pending change", "\n[PENDING]\ncores: 2\n", ""],
    ["HA", "", "vm: 100\n\tstate started\n"],
  ])("is not chosen for a VM with %s", (_, pending, resources) =>
    simulate({}, async (sim) => {
      await backedUp(sim, "vm", "pbs");
      editConfig(sim, (text) => text + pending);
      sim.node("pve1").write("/etc/pve/ha/resources.cfg", resources);
      await sim.wait(30_000);
      await sim.crash("pve1");
      expect([(await sim.run("pve2", failover())).left, sim.logged(/--live-restore/)]).toEqual([[], []]);
    }),
  );
});
