import { bytesIn, Exit, type SimNode, type Volume, WRITE_BYTES } from "./world.ts";

/* The space in each node's pool. Source: docs/facts/zfs.md#full-pools. */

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

/** The space in the pool of a dataset. */
export function zfsSpaceOf(node: SimNode, dataset: string): { used: number; available: number } {
  const [pool = ""] = dataset.split("/");
  const space = node.zfsPools.get(pool);
  const filled = space && pool !== "rpool" ? undefined : limits.get(node);
  const limit = filled ?? (space && space.totalBytes - space.otherBytes);
  const available = limit === undefined ? POOL_BYTES : Math.max(0, limit - usedByVolumes(node, pool));
  return { available, used: (space?.totalBytes ?? POOL_BYTES) - available };
}

/** Whatever creates a dataset or a snapshot needs some space, even if it adds no data. */
export function assertSpace(node: SimNode, action: string, bytes = 0): void {
  if (freeBytesOn(node) <= bytes) throw new Exit(`cannot ${action}: out of space`);
}

/** A snapshot takes the data that was written into a reservation out of it. */
export function writtenIntoReservation(volume: Volume): number {
  const before = (volume.snapshots.at(-1) ?? volume.origin)?.data.length ?? 0;
  return Math.min(reservations.get(volume) ?? 0, (volume.data.length - before) * WRITE_BYTES);
}

function usedByVolumes({ volumes, zfsPools }: SimNode, pool = "rpool"): number {
  const poolOf = ([first = ""]: readonly string[]) => (zfsPools.has(first) ? first : "rpool");
  let bytes = 0;
  for (const [name, volume] of volumes) {
    if (volume.lv || poolOf(name.split("/")) !== poolOf([pool])) continue;
    bytes += bytesIn(volume.data) - bytesIn(volume.origin?.data ?? []);
    bytes += (reservations.get(volume) ?? 0) - writtenIntoReservation(volume);
  }
  return bytes;
}
