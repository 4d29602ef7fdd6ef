/** Times as the owner types and reads them. They are in the node's time zone, like Proxmox's schedules. */

import { inLocalZone } from "../format.ts";
import { clock } from "../host/clock.ts";
import { unix } from "../host/unix-text.ts";

/** The day that "today" or "yesterday" stands for, such as "2026-12-28". */
export function dayOf(word: "today" | "yesterday"): string {
  const today = inLocalZone(clock.now()).toPlainDate();
  return today.subtract({ days: word === "yesterday" ? 1 : 0 }).toString();
}

/** The first and the last millisecond of the day or minute that was named. */
interface Span {
  readonly fromMs: number;
  readonly untilMs: number;
}

const WEEKDAYS = "sunday monday tuesday wednesday thursday friday saturday".split(" ");
const MONTHS = "january february march april may june july august september october november december".split(
  " ",
);
const MINUTES_IN = { minutes: 1, mins: 1, hours: 60, hrs: 60, days: 1440, weeks: 10_080 };

/**
 * Returns undefined if the words are no time. What they leave open means the latest such time that has begun, so "23:00"
 * in the morning is yesterday's. "3/4" is refused, because countries read it differently.
 */
export function parseTime(words: string): Span | undefined {
  const text = words
    .toLowerCase()
    .replace(unix(/[\s,]+/g), " ")
    .trim()
    .replace(/\bnoon\b/, "12:00");
  const agoMs = parseAge(text);
  if (agoMs !== undefined) return { fromMs: clock.now() - agoMs, untilMs: clock.now() - agoMs };
  const match =
    /(?:^| |(?<=\d)t)(?:at )?(\d\d?)(?=:| ?[ap]m)(?::([0-5]\d)(?::([0-5]\d))?)? ?([ap]m)?(?= |$)/.exec(text);
  const [whole = "", hours = "0", minute = "0", second, half] = match ?? [];
  if (text === "" || Number(hours) > (half ? 12 : 23)) return undefined;
  const hour = half ? (Number(hours) % 12) + (half === "pm" ? 12 : 0) : Number(hours);
  const spans = daysFor(text.replace(whole, "").trim()).map((day): Span => {
    const fromMs = day.setHours(hour, Number(minute), Number(second ?? 0), 0);
    return { fromMs, untilMs: match ? fromMs + (second ? 999 : 59_999) : day.setHours(23, 59, 59, 999) };
  });
  return spans.find(({ fromMs }) => fromMs <= clock.now()) ?? spans[0];
}

/** Such as "2h", "3 days ago" or "an hour ago". */
function parseAge(text: string): number | undefined {
  if (text === "now") return 0;
  const [, count, unit] = /^(?:(\d{1,4}) ?|an? )([a-z]+)(?: ago)?$/.exec(text) ?? [];
  const minutes = unit && Object.entries(MINUTES_IN).find(([name]) => name.startsWith(unit))?.[1];
  return minutes ? 60_000 * minutes * Number(count ?? 1) : undefined;
}

const DATES = [
  /^(?<year>\d{4})[-/](?<month>\d\d?)[-/](?<day>\d\d?)$/,
  /^(?<day>\d\d?)\.(?<month>\d\d?)\.(?<year>\d{4})?$/,
  /^(?<day>\d\d?)(?:st|nd|rd|th)? (?<month>[a-z]+)(?: (?<year>\d{4}))?$/,
  /^(?<month>[a-z]+) (?<day>\d\d?)(?:st|nd|rd|th)?(?: (?<year>\d{4}))?$/,
];

/** The days that the text can mean, latest first. */
function daysFor(text: string): Date[] {
  const now = new Date(clock.now());
  const ago = (...counts: number[]) =>
    counts.map((days) => new Date(now.getFullYear(), now.getMonth(), now.getDate() - days));
  const indexIn = (names: readonly string[], word: string) =>
    names.findIndex((name) => word.length >= 3 && name.startsWith(word));
  if (text === "") return ago(0, 1);
  if (text === "today") return ago(0);
  if (text === "yesterday") return ago(1);
  const weekday = indexIn(WEEKDAYS, text.replace(/^last /, ""));
  // Whoever means today does not call it by its weekday.
  if (weekday >= 0) return ago((now.getDay() - weekday + 7) % 7 || 7);
  const { year, month = "", day } = DATES.map((form) => form.exec(text)?.groups).find(Boolean) ?? {};
  const index = /^\d/.test(month) ? Number(month) - 1 : indexIn(MONTHS, month);
  return (year ? [Number(year)] : [now.getFullYear(), now.getFullYear() - 1])
    .map((one) => new Date(one, index, Number(day)))
    .filter((date) => date.getMonth() === index);
}
