/** The sentences with which a finding about space says what grows. Its figures are no part of its identity. */

import { counted, listed, size } from "../../format.ts";
import type { Consumer, Trend } from "../../space/trend.ts";

const CONSUMERS: Readonly<Record<Consumer, string>> = {
  // This is all the rest, such as the owner's snapshots and, on ZFS, the node's files.
  guests: "the guests and your other data",
  saved: "saved data",
  bases: "the sync snapshots",
  replicas: "the replicas",
};

const REMARKS: Readonly<Partial<Record<Consumer, string>>> = {
  saved: "Saved data takes more space as its guest changes, until you delete it.",
  bases: "A sync snapshot grows until its guest's next sync.",
};

/** There are none while nothing is known to grow. */
export function growthOf(pool: string, trend: Trend | undefined): string[] {
  const [first, ...others] = trend?.grown ?? [];
  if (!trend || !first) return [];
  const amounts = [
    `${CONSUMERS[first.consumer]} in ${pool} grew by ${size(first.bytes)}`,
    ...others.map(({ consumer, bytes }) => `${CONSUMERS[consumer]} by ${size(bytes)}`),
  ];
  const days = Math.max(1, Math.round(trend.spanMs / 86_400_000));
  return [
    `Within ${counted(days, "day")}, ${listed(amounts)}.`,
    ...(trend.fullInDays === undefined
      ? []
      : [`At this rate, it will be full ${whenFull(trend.fullInDays)}.`]),
    REMARKS[first.consumer] ?? [],
  ].flat();
}

export function whenFull(days: number): string {
  if (days < 1) return "within a day";
  const [unit, length] = days < 14 ? ["day", 1] : days < 90 ? ["week", 7] : ["month", 30];
  return `in about ${counted(Math.round(days / length), unit)}`;
}
