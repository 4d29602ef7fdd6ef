/** The one table of fill levels, for ZFS and LVM-thin. docs/howto/space.md explains each of them to the owner. */

import type { FileSystem } from "../host/free-space.ts";
import { SNAPSHOT_BYTES } from "../storage-tools/pool.ts";

/** The used shares of a pool. */
export const LIMITS = {
  /** Where guests can use the same space, older archives give way. No other claim displaces them, so they go early. */
  archives: 0.6,
  /** The owner is alerted if a pool is this full without its restore points. */
  alert: 0.8,
  /** Older restore points give way. */
  history: 0.85,
  /** No new point is added, and a large unusual change waits for the owner. */
  unusual: 0.88,
  /** No sync goes beyond this. A pool in which guests run gives up all of its points. */
  sync: 0.9,
  /** No command brings a guest's data beyond this, so that what arrives is not given up at once. */
  command: 0.94,
  /** A pool in which guests run gives up everything of tailmox but saved data. */
  guests: 0.95,
  /** A guest would start, but might use up the rest at once. */
  exhausted: 0.99,
  /** ZFS may refuse even a snapshot. */
  full: 1,
} as const;
export type Level = keyof typeof LIMITS;

/** The shares refer to at most this size, so that a large pool is not called full while it has space for months. */
const LARGEST_BYTES = { usually: 5e12, exhausted: 100e9 };

/** The used shares of the area in which LVM lists a volume group's volumes. The rest is left to Proxmox and to a failover. */
export const LIST_LIMITS = { history: 0.6, point: 0.65, replica: 0.7, sync: 0.8 } as const;

/**
 * How far restore points stay below a thin pool's autoextend threshold, beyond which Proxmox can create neither a disk nor
 * a snapshot. Older points give way first, then none is added, and then all give way.
 */
export const THRESHOLD_MARGINS = { history: 0.05, point: 0.02, last: 0.01 } as const;

export interface Capacity {
  readonly freeBytes: number;
  readonly totalBytes: number;
}

/** How much a pool takes before it reaches a level. It is negative beyond that. */
export function roomBefore({ freeBytes, totalBytes }: Capacity, level: Level): number {
  if (level === "full") return freeBytes - SNAPSHOT_BYTES;
  const sizeBytes = Math.min(totalBytes, LARGEST_BYTES[level === "exhausted" ? level : "usually"]);
  return freeBytes - Math.round((1 - LIMITS[level]) * sizeBytes);
}

/** With `totalBytes`, it is the level in a pool of that size. */
export function percentOf(level: Level, totalBytes = 1e9): number {
  return Math.round((100 * roomBefore({ freeBytes: totalBytes, totalBytes }, level)) / totalBytes);
}

export function fillOf(pool: Capacity): "full" | "exhausted" | "low" | "filling" | "ok" {
  if (roomBefore(pool, "full") < 0) return "full";
  if (roomBefore(pool, "exhausted") < 0) return "exhausted";
  if (roomBefore(pool, "sync") < 0) return "low";
  return roomBefore(pool, "alert") < 0 ? "filling" : "ok";
}

/** The shares of a pool from which saved data is a reason to ask the owner: if the pool is getting full, and in any case. */
const SAVED_LIMITS = { noticeable: 0.01, significant: 0.1 };

/** `pool` is without its restore points. Growing data is costly once twice as much would reach the alert level. */
export function isSavedDataCostly(
  pool: Capacity,
  saved: { readonly bytes: number; readonly isGrowing: boolean; readonly wasCostly: boolean },
): boolean {
  // A request does not end because the guests have freed a little.
  const slack = saved.wasCostly ? SAVED_LIMITS.noticeable * pool.totalBytes : 0;
  const share = (saved.bytes + slack / 2) / pool.totalBytes;
  if (share < SAVED_LIMITS.noticeable) return false;
  const room = roomBefore(pool, "alert") - slack;
  return saved.isGrowing ? share >= SAVED_LIMITS.significant || room < saved.bytes : room < 0;
}

/**
 * The free space at which the owner is alerted about one of a host's own file systems. tailmox's archives stop at the
 * level "sync", so they never cause this. The size of a ZFS dataset shrinks with its pool, so a share alone is too late.
 */
const SYSTEM_LIMITS = [
  { fill: "full", share: 0.01, leastOnZfs: 0.2e9, mostBytes: 1e9 },
  { fill: "low", share: 0.08, leastOnZfs: 2e9, mostBytes: 10e9 },
] as const;

export function systemFillOf({
  pool,
  freeBytes,
  totalBytes,
  freeInodes,
  totalInodes,
}: FileSystem): { readonly fill: "low" | "full"; readonly lacks: "space" | "inodes" } | undefined {
  for (const { fill, share, leastOnZfs, mostBytes } of SYSTEM_LIMITS) {
    const limit = Math.min(mostBytes, Math.max(share * totalBytes, pool ? leastOnZfs : 0));
    if (freeBytes < limit) return { fill, lacks: "space" };
    if (freeInodes < share * totalInodes) return { fill, lacks: "inodes" };
  }
  return undefined;
}
