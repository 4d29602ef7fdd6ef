/* Each case has one reason alone against a deletion, so that no other guard can stand in for a missing one. */

import { expect, test } from "bun:test";
import type { Cluster } from "../../../../src/cluster/cluster.ts";
import { retentionIn } from "../../../../src/restore/scheduled/duties.ts";
import { readGuests } from "../../../../src/restore/scheduled/guests.ts";
import { findPrunable } from "../../../../src/restore/scheduled/prune.ts";
import { repair } from "../../../../src/restore/scheduled/repair.ts";
import { FAILOVERS_FILE, type StoredFailover } from "../../../../src/state/records/failover-format.ts";
import { RESTORING_STATE } from "../../../../src/state/records/switches.ts";
import { RESTORE_POINTS } from "../../../../src/state/settings/keys.ts";
import { readSettings } from "../../../../src/state/settings/settings.ts";
import { pointSnapshot } from "../../../../src/storage-tools/zfs/names.ts";
import { POOL, snapshotOn } from "../../../sim/programs/zfs.ts";
import { slowLinks } from "../../../sim/programs/zfs-streams.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { replicate } from "../../replication/simulated.ts";
import {
  byHand,
  configOf,
  DAY_MS,
  DISK,
  days,
  editConfig,
  pointsOf,
  set,
  withSchedule,
} from "./on-simulator.ts";

async function readGuest(cluster: Cluster) {
  const [guest] = await readGuests(await cluster.config(), "pve1", cluster.here);
  if (!guest) throw new Error("pve1 has no guest");
  return guest;
}

function recordFailover(sim: Simulator, more: Pick<StoredFailover, "stage" | "kept">): void {
  const takenMs = sim.clock.now() + 9 * DAY_MS;
  const record: StoredFailover = {
    guest: "100",
    lost: "pve3",
    keeper: "pve1",
    takenMs,
    copiedMs: 0,
    pools: [POOL],
    jobs: [],
    mustStart: false,
    ...more,
  };
  sim
    .node("pve1")
    .write(FAILOVERS_FILE, JSON.stringify({ schemaVersion: 1, takeovers: [record], rehearsals: [] }));
}

const KEEPERS: Record<string, (sim: Simulator, point: string) => unknown> = {
  async "an initial sync is under way"(sim) {
    slowLinks.add(sim);
    await sim.run("pve1", replicate({ target: "pve3" }));
    await sim.wait(10_000);
  },
  "a later failover is open": (sim) => recordFailover(sim, { stage: "saving", kept: [] }),
  "saved data on another node builds on it": (sim, point) =>
    recordFailover(sim, {
      stage: "shown",
      kept: [
        {
          node: "pve3",
          dataset: `${POOL}/kept-100-20260105-120000-vm-100-disk-0`,
          bytes: 1,
          origin: snapshotOn(sim.node("pve1"), point).guid,
        },
      ],
    }),
  "it has a hold": (sim, point) => byHand(sim, "pve1", "zfs", "hold", "backup", point),
  "it is the last snapshot that the replica shares": (sim) =>
    sim.node("pve2").volumes.get(DISK)?.snapshots.pop(),
  "the replica cannot be asked": (sim) => sim.crash("pve2"),
  "the guest's tag excludes it": (sim) => editConfig(sim, (text) => `tags: tailmox-no-points\n${text}`),
};

test.each(Object.entries(KEEPERS))("a surplus point stays while %s", (_, keep) =>
  withSchedule("keep-daily=5", async (sim) => {
    await days(sim, 1);
    await sim.runJob("100-0");
    await days(sim, 1);
    await set(sim, RESTORE_POINTS, "keep-daily=1");
    const [name = ""] = pointsOf(sim);
    const prunable = () =>
      sim.run("pve1", async (cluster) =>
        findPrunable(cluster, await readGuest(cluster), retentionIn(await readSettings(cluster.here))),
      );
    expect(await prunable()).toMatchObject([{ name }]);
    await keep(sim, `${DISK}@${pointSnapshot(name)}`);
    expect(await prunable()).toEqual([]);
  }),
);

const OBSTACLES: Record<string, (sim: Simulator) => unknown> = {
  "it is locked (backup)": (sim) => editConfig(sim, (text) => `lock: backup\n${text}`),
  "a restore of it is unfinished"(sim) {
    const change = { guest: "100", node: "pve1", stage: "switching", source: "", writtenOn: "pve1" };
    const restore = { of: "100", point: "last", unswitched: [], mustStart: false };
    const switches = [{ ...change, sinceMs: 0, takenMs: 0, disks: [], jobs: [], restore }];
    sim.node("pve1").write(RESTORING_STATE.path, JSON.stringify({ schemaVersion: 1, switches }));
  },
};

test.each(Object.entries(OBSTACLES))("a guest's half-deleted snapshot stays while %s", (why, obstruct) =>
  withSchedule("off", async (sim) => {
    const name = "mine";
    await byHand(sim, "pve1", "qm", "snapshot", "100", name);
    await byHand(sim, "pve1", "zfs", "hold", "tailmox", `${DISK}@${name}`);
    editConfig(sim, (text) => text.replace(`[${name}]\n`, "$&snapstate: delete\n"));
    obstruct(sim);
    expect(await sim.run("pve1", async (cluster) => repair(cluster, await readGuest(cluster)))).toBe(why);
    expect(configOf(sim)).toContain(`[${name}]`);
  }),
);
