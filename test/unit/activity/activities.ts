/* Puts guest 100 into each activity. HA manages it, and it is on pve2, with replicas on pve1 and pve3. */

import type { Activity } from "../../../src/activity/activity.ts";
import { HOLDS_STATE } from "../../../src/state/records/holds.ts";
import { RESTORING_STATE } from "../../../src/state/records/switches.ts";
import { UPGRADE_RECORD } from "../../../src/state/records/upgrade.ts";
import { beginBackupJob, editConfig, lockByTask } from "../../sim/programs/guest-tasks.ts";
import { ACTIVE_TASKS } from "../../sim/programs/guests.ts";
import type { Simulator } from "../../sim/simulator.ts";
import { failback } from "../failover/failback/simulated.ts";
import { failing } from "../failover/on-simulator.ts";
import { migration } from "../migrate/simulated.ts";
import { laterWindow, shell } from "../replication/auto/simulated.ts";
import { replicate } from "../replication/simulated.ts";
import { restoring } from "../restore/with-points.ts";
import { homeOf, killAt } from "./simulated.ts";

/** How far an earlier failover from pve1 has come. */
export type Past = "unstarted" | "away" | "saved";

interface Scene {
  readonly past?: Past;
  /** It may return a function that ends what the owner cannot finish with a command. */
  begin?(sim: Simulator): unknown;
}

export const SCENES: Record<Activity["kind"], Scene> = {
  unknown: withFile(RESTORING_STATE.path, "damaged"),
  "preparing restore": { begin: (sim) => sim.runUntilKilled("pve3", 1, restoring("one")) },
  "preparing undo": { past: "saved", begin: (sim) => killAt(sim, /pvesr run/, failback({ undo: true })) },
  // The guest still runs and has no lock, so nothing but the record shows this activity.
  exchanging: { begin: (sim) => killAt(sim, /pve-migrate-100/, restoring("one")) },
  restarting: { begin: (sim) => killAt(sim, /qm start/, restoring("one")) },
  finishing: { past: "saved", begin: (sim) => killAt(sim, /^pve1: .*pvesr run/, failback({ undo: true })) },
  "lending a point": {
    async begin(sim) {
      await sim.addGuest("101", { on: "pve4", running: false });
      const restore = { of: "100", point: "deleted", unswitched: [], mustStart: false, isDeleted: true };
      const change = { guest: "101", node: "pve4", stage: "switching", source: "", writtenOn: "pve4" };
      const switches = [{ ...change, sinceMs: 0, takenMs: 0, disks: [], jobs: [], restore }];
      return withFile(RESTORING_STATE.path, { schemaVersion: 1, switches }).begin?.(sim);
    },
  },
  "failing over": { past: "unstarted" },
  "awaiting node": { past: "away" },
  saving: {
    past: "away",
    async begin(sim) {
      const repair = failing(sim, /^pve1: zfs rollback/);
      await sim.boot("pve1");
      await sim.wait(30_000);
      return repair;
    },
  },
  comparing: withFile(HOLDS_STATE.path, {
    schemaVersion: 1,
    guests: [{ guest: "100", isOwn: true, state: "waiting", reason: "pve1 is offline" }],
  }),
  migrating: {
    async begin(sim) {
      const repair = failing(sim, /ha-manager relocate/);
      await killAt(sim, /ha-manager relocate/, (cluster) =>
        migration(cluster, { target: "pve3", restart: true, limitMbit: 80 }),
      );
      repair();
    },
  },
  syncing: { begin: (sim) => sim.run("pve3", replicate({ target: "pve4", window: laterWindow(sim) })) },
  upgrading: withFile(UPGRADE_RECORD, { node: "pve4", moving: [], mayCostQuorum: false }),
  "moving in HA": { begin: (sim) => shell(sim, "pve2", "ha-manager migrate vm:100 pve1") },
  "in a task": withFile(ACTIVE_TASKS, "UPID:pve2:00000001:00000001:6B000000:qmtemplate:100:root@pam: 0\n"),
  hibernated: withLock("suspended"),
  rewriting: withLock("rollback"),
  snapshotting: { begin: async (sim) => lockByTask(homeOf(sim), "100", "snapshot", "qmsnapshot") },
  locked: { begin: async (sim) => beginBackupJob(homeOf(sim), "100") },
  incomplete: withLock("create"),
};

function withFile(path: string, content: string | object): Scene {
  return {
    begin(sim) {
      sim.node("pve2").write(path, typeof content === "string" ? content : JSON.stringify(content));
      return () => sim.node("pve2").write(path, undefined);
    },
  };
}

function withLock(lock: string): Scene {
  return {
    async begin(sim) {
      if (lock === "suspended") {
        await shell(sim, "pve2", "ha-manager set vm:100 --state stopped");
        await sim.wait(20_000);
      }
      editConfig(homeOf(sim), "100", { lock });
      return () => editConfig(homeOf(sim), "100", { lock: undefined });
    },
  };
}
