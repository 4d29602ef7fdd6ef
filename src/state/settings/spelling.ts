/**
 * Converts what people type, and what tailmox prints, to the spelling that is stored. Proxmox reads only
 * that one. Text that is ambiguous stays as it is, so that the schema refuses it.
 */

import { z } from "zod";
import { parseDuration } from "../../host/duration.ts";
import { unquoted } from "../../host/given-file.ts";
import type { Setting } from "./settings.ts";

/** Returns undefined if the text asks for the default. The text for a secret is the name of a file. */
export function storedText(setting: Omit<Setting, "meaning">, typed: string): string | undefined {
  const text = unquoted(typed.trim()).replace(/\s+/g, " ");
  const lower = text.toLowerCase();
  const isDefault = lower === setting.byDefault.toLowerCase();
  // "detected" would also be a valid name for a site.
  if (lower === `(default: ${setting.byDefault})` || (isDefault && lower === "detected")) return undefined;
  if (setting.isSecret) return lower === "off" ? lower : isDefault ? undefined : typed;
  // A setting that takes any name has no synonyms, or the invalid site "1" would be called "on".
  const takesNames = setting.schema.safeParse("name").success;
  const synonyms = takesNames ? [] : SYNONYMS.flatMap(([stored, words]) => (words.test(lower) ? stored : []));
  // Words are read in any case, but units are not: 1M could be a month.
  const spellings = [setting.spell?.(text) ?? text, ...(/\d/.test(text) ? [] : [lower]), ...synonyms];
  const valid = spellings.find((one) => setting.schema.safeParse(one).success);
  if (valid !== undefined) return valid;
  return isDefault || lower === "default" || setting.unsetBy?.includes(lower) ? undefined : text;
}

const SYNONYMS = [
  [["on", "serve"], /^(?:on|yes|true|enabled?|1)$/],
  [["off", "none"], /^(?:off|none|no|false|disabled?|never|0)$/],
] as const;

/** A flag that takes the same values as a setting. It yields null for the default, such as "no limit". */
export function flagFor<T>(setting: Setting<T>) {
  return z
    .string()
    .transform((typed) => storedText(setting, typed) ?? null)
    .pipe(setting.schema.nullable())
    .optional();
}

/** A flag that takes one of a setting's words, in the same spellings. */
export function wordFlagFor<T>(setting: Setting, words: z.ZodType<T>) {
  return z.preprocess((typed) => storedText(setting, String(typed)) ?? typed, words).optional();
}

/** Reads "every 15 min", "2h", "daily at 3:30" and "Sunday 3am". A calendar event keeps its meaning. */
export function spellSchedule(text: string): string {
  const rest = text.replace(/^every /i, "");
  const minutes = (parseDuration(rest) ?? parseDuration(`1 ${rest}`) ?? 0) / 60_000;
  // A step starts again with each hour or day, so "*/45" would not be every 45 min.
  const divides = (step: number, whole: number) =>
    Number.isInteger(step) && step < whole && whole % step === 0;
  const keyword = { 60: "hourly", 1440: "daily", 10080: "weekly" }[minutes];
  if (keyword) return keyword;
  if (divides(minutes, 60)) return `*/${minutes}`;
  if (divides(minutes / 60, 24)) return `*/${minutes / 60}:00`;
  const event = in24Hours(rest)
    .replace(/\bat (\d\d?)(:\d\d)?$/i, (_, hour: string, minute = ":00") => `${hour}${minute}`)
    .replace(/^(?:daily|day) (?=\d+:)/i, "");
  // "every 5" has no unit, and must not become the fifth minute of each hour.
  return rest !== text && /^\d/.test(rest) ? text : event;
}

/** Reads "23-7", "23:00 to 07:00" and "11pm - 7am". */
export function spellWindow(text: string): string {
  // In "1-5pm", the start could be in either half of the day.
  if (text.match(/[ap]m/gi)?.length === 1) return text;
  return in24Hours(text)
    .split(/ ?(?:-|–|\.\.|to) ?/i)
    .map((time) => time.replace(/^\d\d?$/, "$&:00").replace("24:00", "00:00"))
    .join("-");
}

function in24Hours(text: string): string {
  return text.replace(
    /(?<![\d:.,/])(0?[1-9]|1[0-2])(:\d\d)? ?([ap])m\b/gi,
    (_, hour: string, minute: string | undefined, half: string) =>
      `${(Number(hour) % 12) + (/p/i.test(half) ? 12 : 0)}${minute ?? ":00"}`,
  );
}

/** Reads "daily=7 weekly=4" and "Keep-Daily = 7". */
export function spellRetention(text: string): string {
  const options = text.toLowerCase().replace(/ ?= ?/g, "=").split(/[, ]+/);
  return options.map((option) => option.replace(/^[a-z]+=/, "keep-$&")).join(",");
}
