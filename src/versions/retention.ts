/** When a point is due, and which points are no longer kept. All periods are those of the node's time zone. */

import { inLocalZone, timeStamp } from "../format.ts";
import { PERIODS, type Period, type Retention } from "../state/settings/retention.ts";

const DAY_MS = 86_400_000;

/** The longest that a period can be, and what it is called. */
export const LENGTHS: Readonly<Record<Period, { readonly ms: number; readonly noun: string }>> = {
  hourly: { ms: 3_600_000, noun: "hour" },
  daily: { ms: DAY_MS, noun: "day" },
  weekly: { ms: 7 * DAY_MS, noun: "week" },
  monthly: { ms: 31 * DAY_MS, noun: "month" },
  yearly: { ms: 366 * DAY_MS, noun: "year" },
};

/**
 * Each period begins this much early. The daily point is then taken just before midnight and not just after it, so that
 * "yesterday" finds the end of that day. The timer runs every five minutes.
 */
const LEAD_MS = 15 * 60_000;

interface Timed {
  readonly timeMs: number;
}

/** Two times have the same key if they are in the same period. A week begins on Monday. */
function keyOf(period: Period | "last", timeMs: number): string {
  const ms = timeMs + LEAD_MS;
  if (period === "last") return String(ms);
  if (period !== "weekly")
    return timeStamp(ms).slice(0, { hourly: 11, daily: 8, monthly: 6, yearly: 4 }[period]);
  const { yearOfWeek, weekOfYear } = inLocalZone(ms);
  return `${yearOfWeek}-W${weekOfYear}`;
}

export function isDue({ period }: Retention, points: readonly Timed[], nowMs: number): boolean {
  const present = keyOf(period, nowMs);
  return !points.findLast(({ timeMs }) => keyOf(period, timeMs) === present);
}

/** The most points that a retention keeps. */
export function totalOf({ counts }: Retention): number {
  return [...counts.values()].reduce((sum, count) => sum + count, 0);
}

/**
 * The points that the retention does not keep, oldest first. It counts points and not their age, so a clock that jumps
 * forward costs no more than one period that passes. A point from the future neither counts nor goes. `inOrder` has the
 * points in the order in which they were really taken.
 */
export function surplusOf<T extends Timed>(retention: Retention, inOrder: readonly T[], nowMs: number): T[] {
  const past = inOrder.filter(({ timeMs }) => timeMs > 0 && timeMs <= nowMs);
  const points = past.toSorted((a, b) => b.timeMs - a.timeMs);
  const [kept, decided] = [new Set<T>(), new Set<T>()];
  for (const period of ["last", ...PERIODS] as const) {
    const count = retention.counts.get(period);
    if (!count || decided.size === points.length) continue;
    const key = ({ timeMs }: T) => keyOf(period, timeMs);
    // A period that has a point from an earlier option does not count again.
    const covered = new Set([...kept].map(key));
    const open = points.filter((one) => !decided.has(one) && !covered.has(key(one)));
    for (const group of [...Map.groupBy(open, key).values()].slice(0, count)) {
      for (const newest of group.slice(0, 1)) kept.add(newest);
      for (const one of group) decided.add(one);
    }
  }
  const recent = backdated(past, totalOf(retention));
  return points.filter((one) => !kept.has(one) && !recent.includes(one)).reverse();
}

/**
 * Points that were taken while the clock was behind look like the oldest once it is right again, and would all go at
 * once. They stay for as long as they are among the last `count` that were taken.
 */
function backdated(inOrder: readonly Timed[], count: number) {
  return inOrder.filter(
    ({ timeMs }, index) =>
      index >= inOrder.length - count && inOrder.slice(0, index).some((earlier) => earlier.timeMs > timeMs),
  );
}
