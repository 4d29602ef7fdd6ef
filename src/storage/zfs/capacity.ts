import { dirname } from "node:path/posix";
import { UserError } from "../../errors.ts";
import { size } from "../../format.ts";
import type { Datasets } from "./datasets.ts";

/** The additional space that a dataset is going to take. */
export interface SpaceNeed {
  readonly dataset: string;
  readonly bytes: number;
}

/** With this much free, ZFS takes a snapshot or makes a clone (docs/facts/zfs.md#full-pools). */
export const SNAPSHOT_BYTES = 1e6;

/** Throws E_COPY_ROOM if `findShortage` finds one. */
export function assertCapacity(
  node: string,
  datasets: Datasets,
  needs: readonly SpaceNeed[],
  marginBytes?: number,
): void {
  const shortage = findShortage(datasets, needs, marginBytes);
  if (!shortage) return;
  const { parent, available, missing } = shortage;
  throw new UserError(
    "E_COPY_ROOM",
    `${parent} on ${node} has ${size(available)} free, but ${size(available + missing)} is needed`,
    {
      likely:
        "that figure includes a safety margin, and the space reserved by disks without thin provisioning",
      fix: freeUpAdvice(node, parent.split("/")[0], missing),
    },
  );
}

/**
 * Finds a storage's dataset that lacks space for these needs and a margin. By default, 5 % or 10 GB must stay free,
 * because a full pool stops its guests.
 */
export function findShortage(datasets: Datasets, needs: readonly SpaceNeed[], marginBytes?: number) {
  const neededIn = (pool: string) =>
    needs.filter(({ dataset }) => dataset.startsWith(`${pool}/`)).reduce((sum, { bytes }) => sum + bytes, 0);
  for (const parent of new Set(needs.map(({ dataset }) => dirname(dataset)))) {
    const { used = 0, available = 0 } = datasets.get(parent) ?? {};
    const margin = marginBytes ?? Math.min(10e9, 0.05 * (used + available));
    // All storages in one pool share its free space.
    const missing = neededIn(parent.split("/")[0] ?? "") + margin - available;
    if (missing > 0) return { parent, available, missing };
  }
  return undefined;
}

/** `bytes` is a lower limit, because ZFS does not show by how much a pool is overfull. */
export function freeUpAdvice(node: string, pool = "", bytes?: number): string {
  const amount = bytes === undefined ? "" : `, at least ${size(bytes)}`;
  return `free up space on ${node}${amount}. To see what uses it, run there: tailmox doctor --space; zfs list -o space${pool && ` -r ${pool}`}`;
}

/** How ZFS reports a full pool or a quota. */
export const OUT_OF_SPACE = /out of space|quota exceeded|No space left|greater than available space/;

/** A handler for `catch` that ignores only the failure of a ZFS command for lack of space. */
export function unlessOutOfSpace(error: unknown): undefined {
  if (!(error instanceof UserError && OUT_OF_SPACE.test(error.likely))) throw error;
}
