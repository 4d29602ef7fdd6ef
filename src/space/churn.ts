/** Tells an unusual change of a guest, such as its encryption by ransomware, from what it writes every day. */

import { BUSY_SHARE } from "./decide.ts";
import type { Capacity } from "./limits.ts";

const DAY_MS = 86_400_000;
/** The version from before an unusual change is kept for this long after the last sync that was unusual. */
export const KEPT_MS = 8 * DAY_MS;
/** The number of daily samples from which a guest's usual change is taken. */
export const USUAL_DAYS = 14;
/** No smaller share of a guest is unusual. */
export const UNUSUAL_SHARE = 0.1;
/** A smaller share of a pool counts as an ordinary sync, or upgrading all guests at once would stop their replication. */
const LARGE_SHARE = 0.02;

export interface Change {
  /** What differs from the guest's state of `spanMs` ago, however often it was written. */
  readonly bytes: number;
  /** This is a day, unless the guest has had no sync for longer. */
  readonly spanMs: number;
  readonly guestBytes: number;
}

/** `daily` has the bytes that the guest has changed on each of the last days. Without any, nothing is unusual. */
export function isUnusual({ bytes, spanMs, guestBytes }: Change, daily: readonly number[]): boolean {
  const usual = usualOf(daily);
  if (usual === undefined || usual >= BUSY_SHARE * guestBytes) return false;
  const expected = usual * Math.max(1, spanMs / DAY_MS);
  // After weeks without a sync, three times the expected change would be more than the whole guest.
  return bytes > Math.max(UNUSUAL_SHARE * guestBytes, Math.min(3 * expected, (guestBytes + expected) / 2));
}

/** The lower median, so that an attack does not become usual within its first week. */
export function usualOf(daily: readonly number[]): number | undefined {
  return daily.toSorted((a, b) => a - b)[Math.floor((daily.length - 1) / 2)];
}

/** Whether an unusual change has to wait, rather than displace a kept version. */
export function isLarge({ bytes }: Pick<Change, "bytes">, { totalBytes }: Capacity): boolean {
  return bytes > LARGE_SHARE * totalBytes;
}

/** The point to keep. A change is noticed within a day, so a younger one may have a part of it. `points` is oldest first. */
export function pointBefore<T extends { readonly timeMs: number }>(
  points: readonly T[],
  nowMs: number,
): T | undefined {
  return points.findLast(({ timeMs }) => nowMs - timeMs >= DAY_MS) ?? points[0];
}
