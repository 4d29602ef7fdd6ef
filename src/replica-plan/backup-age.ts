/** Whether a backup is recent enough to protect its guest. Only its age decides, and no promise of a newer one. */

import { isFuture } from "../ages.ts";
import type { Backup } from "../pve/guests/backups.ts";
import { graceMs, longestPauseMs } from "../pve/replication/schedule.ts";
import { type BackupCopy, COPIES_STORAGE } from "../state/records/backup-copies.ts";

type Dated = Pick<Backup, "volid" | "timeMs">;

const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;
/** The time for a backup and its copy. */
const GRACE = { leastMs: 6 * HOUR_MS, mostMs: 18 * HOUR_MS };

/** Whether a job that runs with these pauses gives a backup every day. A change of the clocks may add an hour. */
export function isDaily(pauseMs: number): boolean {
  return pauseMs <= DAY_MS + HOUR_MS;
}

/** The time between two copies. Only by changing the schedule of tailmox's own job does the owner choose more than a day. */
export function pauseOfCopies({ schedule, storage }: BackupCopy, nowMs: number): number {
  const pauseMs = longestPauseMs(schedule, nowMs) ?? DAY_MS;
  return isDaily(pauseMs) || (storage === COPIES_STORAGE && Number.isFinite(pauseMs)) ? pauseMs : DAY_MS;
}

/** When the backup ceases to count. `copy` is the guest's promise of a copy at another site, if it has one. */
export function expiryOf({ timeMs, volid }: Dated, copy: BackupCopy | undefined, nowMs: number): number {
  const pauseMs = copy ? pauseOfCopies(copy, nowMs) : DAY_MS;
  // A job of the owner that writes across the link does not make up for a missed night.
  const runs = copy || volid.startsWith(`${COPIES_STORAGE}:`) ? 1 : 2;
  return timeMs + runs * pauseMs + graceMs(pauseMs, GRACE);
}

export function isRecentBackup(backup: Dated, copy: BackupCopy | undefined, nowMs: number): boolean {
  return nowMs <= expiryOf(backup, copy, nowMs) && !isFuture(backup.timeMs, nowMs);
}
