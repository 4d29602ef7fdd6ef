/** When a point is due, and which points are no longer kept. All periods are those of the node's time zone. */

import type { GuestSnapshot } from "../../../pve/guests/snapshots.ts";
import { PERIODS, type Period, type Retention } from "../../../pve/settings/retention.ts";
import { timeStamp } from "../../../pve/zfs/names.ts";

const DAY_MS = 86_400_000;

/** The longest that a period can be, and what it is called. */
export const LENGTHS: Readonly<Record<Period, { readonly ms: number; readonly noun: string }>> = {
  hourly: { ms: 3_600_000, noun: "hour" },
  daily: { ms: DAY_MS, noun: "day" },
  weekly: { ms: 7 * DAY_MS, noun: "week" },
  monthly: { ms: 31 * DAY_MS, noun: "month" },
  yearly: { ms: 366 * DAY_MS, noun: "year" },
};

/** Two times have the same key if they are in the same period. A week begins on Monday. */
function keyOf(period: Period | "last", ms: number): string {
  if (period === "last") return String(ms);
  if (period !== "weekly")
    return timeStamp(ms).slice(0, { hourly: 11, daily: 8, monthly: 6, yearly: 4 }[period]);
  const date = new Date(ms);
  return new Date(
    date.getFullYear(),
    date.getMonth(),
    date.getDate() - ((date.getDay() + 6) % 7),
  ).toDateString();
}

function isPoint({ isScheduled, state }: GuestSnapshot): boolean {
  return isScheduled && state === undefined;
}

export function isDue({ period }: Retention, snapshots: readonly GuestSnapshot[], nowMs: number): boolean {
  return !snapshots.some((one) => isPoint(one) && keyOf(period, one.timeMs) === keyOf(period, nowMs));
}

/**
 * The points that the retention does not keep, oldest first. It counts points and not their age, so a clock that jumps
 * forward costs no more than one period that passes. A point from the future neither counts nor goes. `lineage` has the
 * names of the snapshots from which the guest descends, in the order in which they were really taken.
 */
export function surplusOf(
  { counts }: Retention,
  snapshots: readonly GuestSnapshot[],
  lineage: readonly string[],
  nowMs: number,
): GuestSnapshot[] {
  const points = snapshots
    .filter((one) => isPoint(one) && one.timeMs > 0 && one.timeMs <= nowMs)
    .sort((a, b) => b.timeMs - a.timeMs);
  const [kept, decided] = [new Set<GuestSnapshot>(), new Set<GuestSnapshot>()];
  for (const period of ["last", ...PERIODS] as const) {
    const key = ({ timeMs }: GuestSnapshot) => keyOf(period, timeMs);
    // A period that has a point from an earlier option does not count again.
    const covered = new Set([...kept].map(key));
    const open = points.filter((one) => !decided.has(one) && !covered.has(key(one)));
    for (const group of [...Map.groupBy(open, key).values()].slice(0, counts.get(period) ?? 0)) {
      for (const newest of group.slice(0, 1)) kept.add(newest);
      for (const one of group) decided.add(one);
    }
  }
  const total = [...counts.values()].reduce((sum, count) => sum + count, 0);
  const recent = backdated(points, lineage, total);
  return points.filter((one) => !kept.has(one) && !recent.includes(one)).reverse();
}

/**
 * Points that were taken while the clock was behind look like the oldest once it is right again, and would all go at
 * once. They stay for as long as they are among the last `count` that were taken.
 */
function backdated(points: readonly GuestSnapshot[], lineage: readonly string[], count: number) {
  const inOrder = lineage.flatMap((name) => points.find((one) => one.name === name) ?? []);
  return inOrder.filter(
    ({ timeMs }, index) =>
      index >= inOrder.length - count && inOrder.slice(0, index).some((earlier) => earlier.timeMs > timeMs),
  );
}
