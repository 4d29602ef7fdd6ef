/* Reads the ZFS pair of test/sim/churn.ts, and lets its guests work. */

import { pointName } from "../../../../src/storage-tools/zfs/names.ts";
import { overwrite, passDays, printFigures } from "../../../sim/churn.ts";
import { POOL, volumeOn } from "../../../sim/programs/zfs.ts";
import type { Simulator } from "../../../sim/simulator.ts";

/** Both pools are 70 % full. */
export const PAIR = { storage: "zfs", guests: [30e9, 48e9, 20e9], syncMinutes: 720 } as const;
export const QUIET = { 100: 0.02, 101: 0.02, 102: 0.02 };

export const diskOf = (sim: Simulator, node: string, id: string) =>
  volumeOn(sim.node(node), `${POOL}/vm-${id}-disk-0`);

export const pointsOn = (sim: Simulator, node: string, id: string) =>
  diskOf(sim, node, id).snapshots.flatMap((one) => pointName(one) ?? []);

export const isCurrent = (sim: Simulator, id: string) =>
  Bun.deepEquals(diskOf(sim, "pve1", id).data, diskOf(sim, "pve2", id).data);

const DAY_MS = 86_400_000;

/** The same as `live`, but a long run prints the mean age of each guest's oldest point on pve2. */
export async function liveLong(sim: Simulator, days: number, shares: Readonly<Record<string, number>>) {
  const ids = Object.keys(shares);
  const [history, ageOf] = [
    ids.map(() => 0),
    (point: string) => (sim.clock.now() - timeOfPoint(point)) / DAY_MS,
  ];
  let stalled = 0;
  for (let day = 0; day < days; day++) {
    stalled += await live(sim, 1, shares);
    for (const [at, id] of ids.entries())
      history[at] = (history[at] ?? 0) + Math.max(0, ...pointsOn(sim, "pve2", id).map(ageOf)) / days;
  }
  printFigures(sim, history);
  return stalled;
}

function timeOfPoint(name: string): number {
  return Date.parse(name.replace(/^auto-(\d{4})(\d\d)(\d\d)-(\d\d)(\d\d)$/, "$1-$2-$3T$4:$5"));
}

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
