/** How much history LVM's list of volumes holds. The sizes are from docs/dev/facts/lvm-thin.md#full-pools. */

import { shortageOf } from "./decide.ts";

/** A list of the default size, as shares: the installer's volumes and the head, and one disk of a version on a target. */
const DEFAULT_LIST = { used: 0.028, perVolume: 775 / (510 * 1024) };

/** How many disks, its own and replicas, a volume group holds before the upkeep deletes one of this many points of each. */
export function disksWithAllPoints(points: number): number {
  const pool = { freeBytes: 1, totalBytes: 1, list: DEFAULT_LIST };
  // Each disk also has the version of its last sync.
  const fits = (disks: number) => !shortageOf(pool, { purpose: "history", volumes: disks * (points + 1) });
  let disks = 0;
  while (fits(disks + 1)) disks++;
  return disks;
}
