/** Finds the restore point that the owner means. Times are in the node's time zone, like Proxmox's schedules. */

import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import { timeStamp } from "../../pve/zfs/names.ts";
import type { Point } from "./points.ts";

/** Such as "2026-12-28 03:00". */
export function localTime(ms: number): string {
  return timeStamp(ms).replace(/^(\d{4})(\d\d)(\d\d)-(\d\d)/, "$1-$2-$3 $4:");
}

/** The day that "today" or "yesterday" stands for, such as "2026-12-28". */
export function dayOf(word: "today" | "yesterday"): string {
  const date = new Date(clock.now());
  // A day does not always have 24 hours.
  if (word === "yesterday") date.setDate(date.getDate() - 1);
  return localTime(date.getTime()).slice(0, 10);
}

/** Returns the beginning of `localTime` for every moment that a word covers, or undefined if it is no time. */
function parseTime(word: string): string | undefined {
  const match = /^(today|yesterday|\d{4}-\d\d-\d\d)?(?:(?:^|[ t])(\d\d?:\d\d))?$/.exec(
    word.trim().toLowerCase(),
  );
  const [, day = "today", time] = match ?? [];
  if (!match?.[0]) return undefined;
  const date = day === "today" || day === "yesterday" ? dayOf(day) : day;
  return time === undefined ? date : `${date} ${time.padStart(5, "0")}`;
}

/** `points` are those of one VMID, newest first. Throws E_NO_POINT. */
export function choosePoint(points: readonly Point[], guest: string, word: string): Point {
  const named = points.find(({ name }) => name === word);
  if (named) return named;
  const time = parseTime(word);
  const fitting = points.filter((one) =>
    time === undefined ? one.snapshot === word : localTime(one.timeMs).startsWith(time),
  );
  const [only, other] = fitting;
  if (only && !other) return only;
  const describe = (some: readonly Point[]) =>
    some
      .slice(0, MOST_NAMED)
      .map(({ name, timeMs }) => `${name} (${localTime(timeMs)})`)
      .join(", ") + (some.length > MOST_NAMED ? ", and more" : "");
  const fix = `choose one by its name: tailmox restore ${guest} --list`;
  if (other) {
    throw new UserError("E_NO_POINT", `"${word}" fits ${fitting.length} restore points of guest ${guest}`, {
      likely: `it could mean ${describe(fitting)}`,
      fix,
    });
  }
  const before = points.filter(({ timeMs }) => time !== undefined && localTime(timeMs) < time).slice(0, 1);
  throw new UserError("E_NO_POINT", `guest ${guest} has no restore point "${word}"`, {
    likely:
      time === undefined
        ? 'that is neither the name of a point nor a time such as yesterday, 14:05 or "2026-12-28 03:00"'
        : before.length > 0
          ? `the last one before that time is ${describe(before)}`
          : "none is that old",
    fix,
  });
}

const MOST_NAMED = 6;
