/* Reads the ZFS pair of test/sim/churn.ts, and lets its guests work. */

import { pointName } from "../../../../../src/storage/zfs/names.ts";
import { overwrite, passDays } from "../../../../sim/churn.ts";
import { POOL, volumeOn } from "../../../../sim/programs/zfs.ts";
import type { Simulator } from "../../../../sim/simulator.ts";

/** Both pools are 70 % full. */
export const PAIR = { storage: "zfs", guests: [30e9, 48e9, 20e9], syncMinutes: 720 } as const;
export const QUIET = { 100: 0.02, 101: 0.02, 102: 0.02 };

export const diskOf = (sim: Simulator, node: string, id: string) =>
  volumeOn(sim.node(node), `${POOL}/vm-${id}-disk-0`);

export const pointsOn = (sim: Simulator, node: string, id: string) =>
  diskOf(sim, node, id).snapshots.flatMap((one) => pointName(one) ?? []);

export const isCurrent = (sim: Simulator, id: string) =>
  Bun.deepEquals(diskOf(sim, "pve1", id).data, diskOf(sim, "pve2", id).data);

/** Each guest rewrites its share a day, and syncs twice a day. Returns the number of periods after which a replica was old. */
export async function live(sim: Simulator, days: number, shares: Readonly<Record<string, number>>) {
  let stalled = 0;
  for (let period = 0; period < 2 * days; period++) {
    await passDays(sim, 0.5, () =>
      Object.entries(shares).map(([id, share]) => overwrite(sim, id, share / 2)),
    );
    if (!Object.keys(shares).every((id) => isCurrent(sim, id))) stalled++;
  }
  return stalled;
}
