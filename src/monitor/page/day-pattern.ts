import { FELT_LOSS } from "../../cluster/felt-loss.ts";

export interface LinkHistory {
  readonly rttSeconds: readonly (number | null)[];
  readonly lossRatio: readonly (number | null)[];
}

/**
 * The hours in the browser's time zone in which a link is bad on most days, such as "19:00 to 22:00 on 20 of 28 days".
 */
interface DayPattern {
  readonly fromHour: number;
  /** The first hour after the bad period. */
  readonly toHour: number;
  readonly badDays: number;
  readonly days: number;
}

/** With fewer days a pattern could be chance. */
const LEAST_DAYS = 5;

/**
 * Finds a daily pattern, such as the evening congestion of many residential uplinks. An hour is bad if it has packet
 * loss or 1.5 times the usual latency. A pattern is a period that is bad on most days, while most other hours are not.
 */
export function dayPattern(
  { rttSeconds, lossRatio }: LinkHistory,
  { start, stepSeconds }: { start: number; stepSeconds: number },
  hourAndDay: (time: number) => { hour: number; day: string } = byLocalClock,
): DayPattern | undefined {
  if (stepSeconds > 3600) return undefined;
  const usual = median(rttSeconds.filter((value) => value !== null));
  const hours = Array.from({ length: 24 }, () => new Map<string, boolean>());
  for (const [index, loss] of lossRatio.entries()) {
    const rtt = rttSeconds[index] ?? null;
    if (loss === null && rtt === null) continue;
    const { hour, day } = hourAndDay(start + (index + 0.5) * stepSeconds);
    const isBad = (loss ?? 0) >= FELT_LOSS || (rtt !== null && rtt > 1.5 * usual + 0.005);
    const days = hours[hour];
    days?.set(day, (days.get(day) ?? false) || isBad);
  }
  const badDays = hours.map((days) => [...days.values()].filter(Boolean).length);
  const isUsual = hours.map(
    (days, hour) => days.size >= LEAST_DAYS && (badDays[hour] ?? 0) >= 0.6 * days.size,
  );
  const first = isUsual.findIndex((bad, hour) => bad && !isUsual[(hour + 23) % 24]);
  // A link that is bad for most of the day has no daily pattern.
  if (first === -1 || isUsual.filter(Boolean).length > 12) return undefined;
  let length = 1;
  while (isUsual[(first + length) % 24]) length += 1;
  const counts = Array.from({ length }, (_, index) => badDays[(first + index) % 24] ?? 0);
  return {
    fromHour: first,
    toHour: (first + length) % 24,
    badDays: Math.max(...counts),
    days: hours[first]?.size ?? 0,
  };
}

function byLocalClock(time: number): { hour: number; day: string } {
  const date = new Date(time * 1000);
  return { hour: date.getHours(), day: date.toDateString() };
}

export function median(values: readonly number[]): number {
  return values.toSorted((a, b) => a - b)[Math.floor(values.length / 2)] ?? 0;
}
