/** Puts the needs of volumes to src/space/decide.ts, and words what the owner is told about a pool that lacks room. */

import { dirname } from "node:path/posix";
import { UserError } from "../../errors.ts";
import { size } from "../../format.ts";
import { type Purpose, shortageOf } from "../../space/decide.ts";
import { type Capacity, fillOf } from "../../space/limits.ts";
import type { PoolSpace, Usages } from "../../storage-tools/pool.ts";
import { isThin, poolOf, shownName } from "../../storage-tools/volume-names.ts";

/** The additional space that a dataset is going to take. */
export interface SpaceNeed {
  readonly dataset: string;
  readonly bytes: number;
}

/** A shortage of space. Its message has figures, so a finding, whose wording must not vary, uses `place` instead. */
export class RoomError extends UserError {
  constructor(
    /** With `isOfList`, the pool has space, but LVM cannot list more volumes. */
    readonly place: { readonly node: string; readonly pool: string; readonly isOfList?: boolean },
    what: string,
    why: { likely: string; fix: string },
  ) {
    super("E_COPY_ROOM", what, why);
  }
}

/** What a new snapshot of these volumes needs. One without thin provisioning reserves its written data again. */
export function snapshotNeeds(usages: Usages, volumes: readonly { readonly dataset: string }[]): SpaceNeed[] {
  return volumes.map(({ dataset }) => {
    const { reserved = 0, written = 0 } = usages.get(dataset) ?? {};
    return { dataset, bytes: Math.min(reserved, written) };
  });
}

/** Throws E_COPY_ROOM if `findShortage` finds one. */
export function assertCapacity(node: string, usages: Usages, needs: readonly SpaceNeed[]): void {
  const shortage = findShortage(usages, needs);
  if (!shortage) return;
  const { parent, available, missing } = shortage;
  throw new RoomError(
    { node, pool: parent },
    `${shownName(parent)} on ${node} has ${size(available)} free, but ${size(available + missing)} is needed`,
    {
      likely:
        "that figure includes a safety margin, and the space reserved by disks without thin provisioning",
      fix: freeUpAdvice(node, poolOf(parent), missing),
    },
  );
}

/** Finds a storage's dataset into which these needs do not fit unless something gives way. */
export function findShortage(usages: Usages, needs: readonly SpaceNeed[], purpose: Purpose = "stream") {
  for (const parent of new Set(needs.map(({ dataset }) => dirname(dataset)))) {
    const shortage = shortageOf(capacityAfter(parent, usages, needs), { purpose });
    if (shortage)
      return { parent, available: usages.get(parent)?.available ?? 0, missing: shortage.missingBytes };
  }
  return undefined;
}

/** All storages in one pool share its free space. */
function neededIn(parent: string, needs: readonly SpaceNeed[]): number {
  return needs.reduce((sum, { dataset, bytes }) => sum + (poolOf(dataset) === poolOf(parent) ? bytes : 0), 0);
}

/** `bytes` is a lower limit, because ZFS does not show by how much a pool is overfull. */
export function freeUpAdvice(node: string, pool = "", bytes?: number): string {
  const amount = bytes === undefined ? "" : `, at least ${size(bytes)}`;
  const listing = isThin(pool) ? "lvs" : `zfs list -o space${pool && ` -r ${pool}`}`;
  return `free up space on ${node}${amount}. To see what uses it, run there: tailmox doctor --space; ${listing}`;
}

export function hasQuota({ name }: Pick<PoolSpace, "name">): boolean {
  return name.includes("/");
}

export function poolTitle(node: string, space: Pick<PoolSpace, "name">): string {
  if (isThin(space.name)) return `the thin pool of ${shownName(space.name)} on ${node}`;
  return `the ZFS ${hasQuota(space) ? "dataset" : "pool"} ${space.name} on ${node}`;
}

/** Such as "the ZFS pool rpool on pve2 has only 30 GB free (3 %)". */
export function describeSpace(node: string, space: PoolSpace): string {
  const { freeBytes, totalBytes } = space;
  const isQuota = hasQuota(space);
  const subject = poolTitle(node, space);
  if (fillOf(space) === "full") return `${subject} ${isQuota ? "has reached its quota" : "is full"}`;
  const percent = Math.floor((100 * freeBytes) / totalBytes) || "under 1";
  return `${subject} has only ${size(freeBytes)} ${isQuota ? "of its quota " : ""}free (${percent} %)`;
}

/** A storage's dataset as it would be with these needs. */
export function capacityAfter(parent: string, usages: Usages, needs: readonly SpaceNeed[]): Capacity {
  const { used = 0, available = 0 } = usages.get(parent) ?? {};
  const pool = usages.get(poolOf(parent));
  // Without a quota, the findings about space go by the size of the whole pool.
  const total = pool && pool.available <= 1.05 * available ? pool.used + pool.available : used + available;
  return { freeBytes: available - neededIn(parent, needs), totalBytes: total };
}

/** Throws E_COPY_ROOM if a guest's `own` snapshots would take too much. Those of thin disks take nothing, and always pass. */
export function assertSourceRoom(
  node: string,
  usages: Usages,
  own: readonly SpaceNeed[],
  others: readonly SpaceNeed[],
  purpose: Purpose,
): void {
  const lacking = own.filter(
    ({ dataset, bytes }) =>
      bytes > 0 && shortageOf(capacityAfter(dirname(dataset), usages, [...own, ...others]), { purpose }),
  );
  if (lacking.length > 0) throw sourceIsFull(node, lacking);
}

export function wouldGetFull(node: string, pool: string, likely: string): UserError {
  return new UserError("E_COPY_ROOM", `${shownName(pool)} on ${node} would get too full`, {
    likely,
    fix: freeUpAdvice(node, poolOf(pool)),
  });
}

export function sourceIsFull(node: string, needs: readonly SpaceNeed[]): UserError {
  const thick = needs.flatMap(({ dataset, bytes }) => (bytes > 0 ? dataset : [])).join(" ");
  const makeThin = `make the disks thin, after which a full pool can stop the guest. On ${node}: zfs set refreservation=none ${thick}. Or `;
  return new UserError("E_COPY_ROOM", `${node} has too little free space for the snapshots of replication`, {
    likely: "a disk without thin provisioning reserves its data again for a snapshot",
    fix: (thick && makeThin) + freeUpAdvice(node),
  });
}
