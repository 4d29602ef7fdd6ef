import { dirname } from "node:path/posix";
import { UserError } from "../../errors.ts";
import { size } from "../../format.ts";
import type { Datasets } from "./datasets.ts";

/** The additional space that a dataset is going to take. */
export interface SpaceNeed {
  readonly dataset: string;
  readonly bytes: number;
}

/** Throws E_COPY_ROOM unless 5 % or 10 GB of each pool would stay free, because a full pool stops its guests. */
export function assertCapacity(node: string, datasets: Datasets, needs: readonly SpaceNeed[]): void {
  const neededIn = (pool: string) =>
    needs.filter(({ dataset }) => dataset.startsWith(`${pool}/`)).reduce((sum, { bytes }) => sum + bytes, 0);
  for (const parent of new Set(needs.map(({ dataset }) => dirname(dataset)))) {
    const { used = 0, available = 0 } = datasets.get(parent) ?? {};
    // All storages in one pool share its free space.
    const needed = neededIn(parent.split("/")[0] ?? "") + Math.min(10e9, 0.05 * (used + available));
    if (needed <= available) continue;
    throw new UserError(
      "E_COPY_ROOM",
      `${parent} on ${node} has ${size(available)} free, but ${size(needed)} is needed`,
      {
        likely:
          "that figure includes a safety margin, and the space reserved by disks without thin provisioning",
        fix: `free up space on ${node}; zfs list -o space shows what uses it`,
      },
    );
  }
}
