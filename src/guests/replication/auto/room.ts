/** Automatic replication leaves more free than a command has to, because nobody sees a plan beforehand. */

import { dirname } from "node:path/posix";
import { UserError } from "../../../errors.ts";
import { freeUpAdvice, type SpaceNeed } from "../../../storage/zfs/capacity.ts";
import type { Datasets } from "../../../storage/zfs/datasets.ts";
import { reserveOf } from "../../../storage/zfs/space.ts";

/** The fill level that a pool must not reach. */
export type FillLimit = "filling" | "low";

/** What would stay free in a storage's dataset. */
export function roomAfter(parent: string, datasets: Datasets, needs: readonly SpaceNeed[], limit: FillLimit) {
  const { used = 0, available = 0 } = datasets.get(parent) ?? {};
  const pool = datasets.get(poolOf(parent));
  // Without a quota, the findings about space go by the size of the whole pool.
  const total = pool && pool.available <= 1.05 * available ? pool.used + pool.available : used + available;
  const left = needs
    .filter(({ dataset }) => poolOf(dataset) === poolOf(parent))
    .reduce((rest, { bytes }) => rest - bytes, available);
  return { left, isEnough: left >= reserveOf(total, limit) };
}

/** Throws E_COPY_ROOM if a guest's `own` snapshots would take too much. Those of thin disks take nothing, and always pass. */
export function assertSourceRoom(
  node: string,
  datasets: Datasets,
  own: readonly SpaceNeed[],
  others: readonly SpaceNeed[],
  limit: FillLimit,
): void {
  const lacking = own.filter(
    ({ dataset, bytes }) =>
      bytes > 0 && !roomAfter(dirname(dataset), datasets, [...own, ...others], limit).isEnough,
  );
  if (lacking.length > 0) throw sourceIsFull(node, lacking);
}

export function sourceIsFull(node: string, needs: readonly SpaceNeed[]): UserError {
  const thick = needs.flatMap(({ dataset, bytes }) => (bytes > 0 ? dataset : [])).join(" ");
  const makeThin = `make the disks thin, after which a full pool can stop the guest. On ${node}: zfs set refreservation=none ${thick}. Or `;
  return new UserError("E_COPY_ROOM", `${node} has too little free space for the snapshots of replication`, {
    likely: "a disk without thin provisioning reserves its data again for a snapshot",
    fix: (thick && makeThin) + freeUpAdvice(node),
  });
}

export function poolOf(dataset: string): string {
  return dataset.replace(/\/.*/, "");
}
