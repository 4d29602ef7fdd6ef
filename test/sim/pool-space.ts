import { bytesOnlyIn, totalBytes } from "./blocks.ts";
import { Exit, type SimNode, type Volume, WRITE_BYTES } from "./world.ts";

/* The space in each node's pool. Source: docs/dev/facts/zfs.md#full-pools. */

export const POOL_BYTES = 1e12;
export { WRITE_BYTES };

/** What the guests' volumes may take in all. A pool that was never filled has no limit. */
const limits = new WeakMap<SimNode, number>();
/** The `refreservation` of the volumes without thin provisioning. */
export const reservations = new WeakMap<Volume, number>();

/** Fills a node's pool with other data until this much is free. It stays so after a reboot. */
export function fillPool(node: SimNode, freeBytes = 0): void {
  limits.set(node, usedByVolumes(node) + freeBytes);
}

/** Deletes the data of `fillPool`, or this much of it. */
export function freePool(node: SimNode, bytes?: number): void {
  if (bytes === undefined) limits.delete(node);
  else limits.set(node, (limits.get(node) ?? POOL_BYTES) + bytes);
}

export function freeBytesOn(node: SimNode): number {
  return zfsSpaceOf(node, "rpool").available;
}

/** It is negative if the pool has more than fits. */
export function zfsRoomIn(node: SimNode, pool: string): number {
  const space = node.zfsPools.get(pool);
  const filled = space && pool !== "rpool" ? undefined : limits.get(node);
  const limit = filled ?? (space && space.totalBytes - space.otherBytes);
  return limit === undefined ? POOL_BYTES : limit - usedByVolumes(node, pool);
}

/** The space in the pool of a dataset. */
export function zfsSpaceOf(node: SimNode, dataset: string): { used: number; available: number } {
  const [pool = ""] = dataset.split("/");
  const available = Math.max(0, zfsRoomIn(node, pool));
  return { available, used: (node.zfsPools.get(pool)?.totalBytes ?? POOL_BYTES) - available };
}

/** Whatever creates a dataset or a snapshot needs some space, even if it adds no data. */
export function assertSpace(node: SimNode, action: string, bytes = 0): void {
  if (freeBytesOn(node) <= bytes) throw new Exit(`cannot ${action}: out of space`);
}

/** The share of a ZFS pool that is in use. */
export function zfsFillOf(node: SimNode, pool = "rpool"): number {
  const { used, available } = zfsSpaceOf(node, pool);
  return used / (used + available);
}

/** A pool is fullest just before something is freed. */
export function noteZfsPeaks(node: SimNode): void {
  for (const pool of node.zfsPools.keys()) node.notePeak(pool, zfsFillOf(node, pool));
}

/** ZFS does not look ahead, so a stream that is too large fills the pool before it fails. */
export function assertStreamFits(node: SimNode, action: string, bytes: number): void {
  if (freeBytesOn(node) <= bytes) node.notePeak("rpool", 1);
  assertSpace(node, action, bytes);
}

/** A snapshot takes the data that was written into a reservation out of it. */
export function writtenIntoReservation(volume: Volume): number {
  const reserved = reservations.get(volume);
  return reserved ? Math.min(reserved, bytesOnlyIn([volume], [volume.snapshots.at(-1) ?? volume.origin])) : 0;
}

export const unusedReservation = (volume: Volume) =>
  (reservations.get(volume) ?? 0) - writtenIntoReservation(volume);

export const partialBytesOf = ({ token, partialBytes = 0 }: Volume) =>
  token === undefined ? 0 : partialBytes;

export function zfsPoolOf({ zfsPools }: SimNode, dataset: string): string {
  const [first = ""] = dataset.split("/", 1);
  return zfsPools.has(first) ? first : "rpool";
}

export function usedByVolumes(node: SimNode, dataset = "rpool"): number {
  const pool = zfsPoolOf(node, dataset);
  const volumes = [...node.volumes].flatMap(([name, one]) =>
    !one.lv && zfsPoolOf(node, name) === pool ? one : [],
  );
  return volumes.reduce(
    (sum, one) => sum + unusedReservation(one) + partialBytesOf(one),
    totalBytes(
      node.recordOf(pool),
      volumes.flatMap((one) => [one, ...one.snapshots]),
    ),
  );
}
