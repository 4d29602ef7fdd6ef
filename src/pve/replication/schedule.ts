/**
 * Proxmox's calendar events, the format of every schedule (docs/dev/facts/proxmox.md#calendar-events):
 * [WEEKDAYS] [[YEAR-]MONTH-DAY] [[HOUR:]MINUTE[:SECOND]] [UTC], or a keyword such as "daily".
 */

import { z } from "zod";
import { localTime } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import { rememberLast } from "../../host/remember-last.ts";

const DAY_MS = 86_400_000;
const WEEKDAYS = ["sunday", "monday", "tuesday", "wednesday", "thursday", "friday", "saturday"];

const KEYWORDS = new Map([
  ["minutely", "*:*"],
  ["hourly", "*:0"],
  ["daily", "0:0"],
  ["weekly", "mon"],
  ["monthly", "*-1"],
  ["quarterly", "1/3-1"],
  ["semiannually", "1/6-1"],
  ["semi-annually", "1/6-1"],
  ["yearly", "1-1"],
  ["annually", "1-1"],
]);

const NUMBER = String.raw`\d+(?!\d)`;
const ITEM = String.raw`${NUMBER}(?:\.\.${NUMBER})?(?:/${NUMBER})?`;
const LIST = String.raw`(\*(?:/${NUMBER})?|${ITEM}(?:,${ITEM})*)`;
const DAYS = String.raw`[a-z]+(?:\.\.[a-z]+)?`;
const EVENT = new RegExp(
  String.raw`^(?:(${DAYS}(?:,${DAYS})*)[ \t]*)?(?:(?:${LIST}-)?${LIST}-${LIST}[ \t]*)?(?:(?:${LIST}:)?${LIST}(?::${LIST})?)?$`,
  "i",
);

/** The longest schedule that a replication job can have. */
const MAX_LENGTH = 128;

/** The values that each field matches, in ascending order, as `expand` returns them. */
type CalendarEvent = Record<
  "weekdays" | "years" | "months" | "days" | "hours" | "minutes" | "seconds",
  readonly number[]
> & {
  /** Whether the time has the form A:B with an A that is no valid hour, which Proxmox reads as MINUTE:SECOND. */
  readonly hasInvalidHour: boolean;
};

/** Returns undefined exactly if Proxmox rejects the schedule. */
const parseEvent = rememberLast((schedule: string): CalendarEvent | undefined => {
  if (schedule.length > MAX_LENGTH) return undefined;
  const text = schedule.trim().replace(/ *UTC$/, "");
  const match = text === "" ? null : EVENT.exec(KEYWORDS.get(text) ?? text);
  if (!match) return undefined;
  const [, names, year = "*", month = "*", day = "*", first, middle, last] = match;
  const hasInvalidHour = first !== undefined && last === undefined && !expand(first, 0, 23);
  // A date without a time means midnight, and a minute without an hour applies to every hour.
  const [hour = "*", minute = "0", second = "0"] =
    middle === undefined ? ["0"] : hasInvalidHour ? ["*", first, middle] : [first, middle, last];
  const weekdays = expandWeekdays(names ?? "sun..sat");
  const [years, months, days] = [expand(year, 0, 2199), expand(month, 1, 12), expand(day, 1, 31)];
  const [hours, minutes, seconds] = [expand(hour, 0, 23), expand(minute, 0, 59), expand(second, 0, 59)];
  if (!weekdays || !years || !months || !days || !hours || !minutes || !seconds) return undefined;
  return { weekdays, years, months, days, hours, minutes, seconds, hasInvalidHour };
}, 8);

/**
 * Expands a list such as "8..17/2,22", or a star with an optional step. A step must not exceed `max` either. One without
 * an end includes its first value beyond `max`, because Proxmox jumps there.
 */
function expand(list: string, min: number, max: number): number[] | undefined {
  const found = new Set<number>();
  for (const item of list.split(",")) {
    const [range = "", step] = item.split("/");
    const [from = 0, end] = range === "*" ? [min, max] : range.split("..").map(Number);
    const to = end ?? (step === undefined ? from : max);
    const by = Number(step ?? 1);
    if (from > to || to > max || by > max || (by === 0 && range === "*")) return undefined;
    const last = step !== undefined && !range.includes("..") ? to + by : to;
    for (let value = from; value <= last; value += by || Number.POSITIVE_INFINITY) found.add(value);
  }
  return [...found].sort((a, b) => a - b);
}

/** Unlike a range of numbers, a range of weekdays may wrap around, as in "fri..mon". */
function expandWeekdays(list: string): number[] | undefined {
  const found: number[] = [];
  for (const range of list.toLowerCase().split(",")) {
    const [from = -1, to = from] = range
      .split("..")
      .map((name) => WEEKDAYS.findIndex((day) => name === day || name === day.slice(0, 3)));
    if (from < 0 || to < 0) return undefined;
    for (let step = 0; step <= (to - from + 7) % 7; step++) found.push((from + step) % 7);
  }
  return found;
}

/**
 * An upper limit for the time between two runs of a schedule from `fromMs` on, in any time zone. It is
 * infinite if the schedule does not repeat, and undefined if Proxmox rejects it.
 */
export function longestPauseMs(schedule: string, fromMs: number): number | undefined {
  return pausesOf(schedule)(String(Math.floor(fromMs / DAY_MS)));
}

/** For how long a run may be overdue before its data counts as late: four of the schedule's pauses, within these limits. */
export function graceMs(
  pauseMs: number,
  limits: { readonly leastMs: number; readonly mostMs: number },
): number {
  return Math.min(Math.max(4 * pauseMs, limits.leastMs), limits.mostMs);
}

/** The monitor asks about each job in each round. Most jobs share a schedule, and only the date of `fromMs` matters. */
const pausesOf = rememberLast(
  (schedule: string) => rememberLast((day: string) => computePauseMs(schedule, Number(day) * DAY_MS), 4),
  8,
);

function computePauseMs(schedule: string, fromMs: number): number | undefined {
  const event = parseEvent(schedule);
  if (!event) return undefined;
  const days = runDays(event, fromMs);
  if (days.length < 2) return Number.POSITIVE_INFINITY;
  // Each field runs through all its values before the next larger one advances.
  let [longestMs, spanMs] = [0, 0];
  for (const [values, unitMs] of [
    [neverSkipped(event.seconds, 0, [59]), 1_000],
    [neverSkipped(event.minutes, 0, [59]), 60_000],
    [neverSkipped(event.hours, 0, [23]), 3_600_000],
    [days, DAY_MS],
  ] as const) {
    const gaps = values.map((value, index) => value - (values[index - 1] ?? value));
    longestMs = Math.max(longestMs, Math.max(...gaps) * unitMs - spanMs);
    spanMs += (Math.max(...values) - Math.min(...values)) * unitMs;
  }
  return longestMs;
}

/**
 * The first time after `afterMs` that a schedule names, to the minute, in this node's time zone unless it ends with UTC.
 * It is infinite if there is none.
 */
export function nextRunMs(schedule: string, afterMs: number): number {
  const event = parseEvent(schedule);
  if (!event) return Number.POSITIVE_INFINITY;
  const isUtc = schedule.trim().endsWith("UTC");
  // The local date may be a day behind.
  const fromMs = afterMs - DAY_MS;
  for (const day of runDays(event, fromMs)) {
    const date = new Date(fromMs + day * DAY_MS);
    const msAt = (hour: number, minute: number) => {
      const fields = [date.getUTCFullYear(), date.getUTCMonth(), date.getUTCDate(), hour, minute] as const;
      return isUtc ? Date.UTC(...fields) : new Date(...fields).getTime();
    };
    if (msAt(23, 59) <= afterMs) continue;
    for (const hour of event.hours) {
      if (hour > 23 || msAt(hour, 59) <= afterMs) continue;
      const minute = event.minutes.find((one) => one < 60 && msAt(hour, one) > afterMs);
      if (minute !== undefined) return msAt(hour, minute);
    }
  }
  return Number.POSITIVE_INFINITY;
}

/** The next runs of a schedule for a plan, because a calendar event often means something else than its author thinks. */
export function describeRuns(schedule: string): string[] {
  const runs: string[] = [];
  for (
    let ms = nextRunMs(schedule, clock.now());
    Number.isFinite(ms) && runs.length < 3;
    ms = nextRunMs(schedule, ms)
  ) {
    runs.push(`${new Date(ms).toDateString().slice(0, 3)} ${localTime(ms)}`);
  }
  if (runs.length === 0) return [];
  const next = `The next runs of "${schedule}", in this node's time zone: ${runs.join(", ")}.`;
  const [, days = "", number, utc = ""] = /^([ -~]* |[a-z.,]*)(\d+)( ?UTC)?$/i.exec(schedule) ?? [];
  if (number === undefined) return [next];
  const meant = [`${days}${number}:00${utc}`, `${days}*/${number}${utc}`].filter(
    (one) => !scheduleError(one, clock.now()),
  );
  return [
    next,
    `!! A number alone is a minute of every hour, so this runs 24 times a day. You may mean "${meant.join('" or "')}".`,
  ];
}

/**
 * Proxmox carries a step over the end of an hour, a day or a month, and skips the values that it jumps over: the hours
 * 0/5 go from 20 to 25, which is 01:00, so there is no run at midnight. `ends` are the field's possible last values.
 */
function neverSkipped(values: readonly number[], min: number, ends: readonly number[]): number[] {
  const landing = Math.max(...ends.map((end) => (values.find((one) => one >= end) ?? end) - end - 1 + min));
  const valid = values.filter((value) => value <= Math.max(...ends));
  return valid.filter((value) => value >= landing || value === valid.at(-1));
}

/** The days on which an event occurs, counted from `fromMs`. Nine years contain two leap days. */
function runDays(event: CalendarEvent, fromMs: number): number[] {
  const { weekdays, years } = event;
  const months = neverSkipped(event.months, 1, [12]);
  const days = neverSkipped(event.days, 1, [28, 29, 30, 31]);
  const hasDate = years.length < 2200 || months.length < 12 || days.length < 31;
  return Array.from({ length: hasDate ? 9 * 366 : 14 }, (_, day) => day).filter((day) => {
    const date = new Date(fromMs + day * DAY_MS);
    return (
      weekdays.includes(date.getUTCDay()) &&
      days.includes(date.getUTCDate()) &&
      months.includes(date.getUTCMonth() + 1) &&
      (!hasDate || years.includes(date.getUTCFullYear()))
    );
  });
}

/**
 * Says why a schedule is unfit for a new job, and what to write instead. It must be checked before the initial sync,
 * because Proxmox sees it only afterwards, which may be days later.
 */
export function scheduleError(schedule: string, nowMs: number, wording = FOR_JOBS): string | undefined {
  const event = parseEvent(schedule);
  if (event && !event.hasInvalidHour) {
    const repeats = Number.isFinite(longestPauseMs(schedule, nowMs));
    return repeats ? undefined : `this schedule does not repeat${wording.consequence}`;
  }
  const why = event
    ? "hours and their steps end at 23, so Proxmox would read this as MINUTE:SECOND of every hour"
    : "Proxmox does not accept this schedule";
  const meant = corrected(schedule.trim());
  const fixed = parseEvent(meant);
  return fixed && !fixed.hasInvalidHour
    ? `${why}. You may mean "${meant}"`
    : `${why}. Valid examples: ${wording.examples}`;
}

const FOR_JOBS = {
  consequence: ", so the replica would not be kept up to date",
  examples: '"*/15", "hourly", "*/2:00" (every two hours), "2:30" and "mon..fri 8..17:00"',
};

/** Rewrites the usual mistakes. The result need not be valid. */
function corrected(schedule: string): string {
  if (KEYWORDS.has(schedule.toLowerCase())) return schedule.toLowerCase();
  const everyHours = (hours: number) => (hours === 1 ? "*:00" : hours === 24 ? "0:00" : `*/${hours}:00`);
  return (
    schedule
      .replace(/(?<=^| )[*0]\/(\d+)$/, (all, step: string) =>
        Number(step) % 60 === 0 ? everyHours(Number(step) / 60) : all,
      )
      .replace(/(?<=^| )(?:[*0]\/)?24:/, "0:")
      .replace(/(?<=[a-z])-(?=[a-z])/gi, "..")
      .replace(/(?<=^| )(\d+)-(\d+):/, "$1..$2:")
      // A range of hours that passes midnight has to be split.
      .replace(/\b(\d+)\.\.(\d+)(?=[\d,.]*:)(?!\d)/, (all, from: string, to: string) =>
        Number(from) > Number(to) ? `${from}..23,0..${to}` : all,
      )
      .replace(/\*(?=\/\d+,)|(?<=,)\*(?=\/)/g, "0")
  );
}

/** A schedule as a flag or a setting takes it. */
export const repeatingSchedule = z.string().superRefine((text, context) => {
  const message = scheduleError(text, clock.now());
  if (message) context.addIssue({ code: "custom", message });
});
