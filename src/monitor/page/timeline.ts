/** The time axis that the restore points of all guests share. Times are seconds since 1970. */

import type { RestorePoint } from "../../health/figures/schema.ts";

const DAY = 86_400;
/** The days between two labels. */
const STEPS = [1, 2, 7, 14, 30, 90, 180, 365];
const MOST_STEPS = 5;

interface Axis {
  /** From 0 at the left end to 1 for now. An older point is at the left end. */
  positionOf(time: number): number;
  readonly ticks: readonly { readonly position: number; readonly label: string }[];
}

/** One forgotten snapshot must not squeeze the scheduled points into a corner, so only those set the length. */
export function axisOf(points: readonly Pick<RestorePoint, "kind" | "time">[], now: number): Axis {
  const scheduled = points.filter(({ kind }) => kind === "scheduled");
  const oldest = (scheduled.length > 0 ? scheduled : points).reduce(
    (least, { time }) => Math.min(least, time),
    now,
  );
  const days = Math.max(2, (now - oldest) / DAY);
  const step = STEPS.find((one) => one * MOST_STEPS >= days) ?? Math.ceil(days / MOST_STEPS);
  const count = Math.ceil(days / step);
  return {
    positionOf: (time) => Math.min(1, Math.max(0, 1 - (now - time) / (count * step * DAY))),
    ticks: Array.from({ length: count + 1 }, (_, index) => ({
      position: index / count,
      label: index === count ? "now" : `${(count - index) * step} d`,
    })),
  };
}
