import { unbreakableParts } from "./command-spans.ts";

let lineWidth = 80;

/** From now on, `wrap` leaves it to the reader's program to break long lines. */
export function stopWrapping(): void {
  lineWidth = Infinity;
}

/**
 * Wraps a text to `width` columns and keeps its line breaks. The first line starts with `first`, and the others with
 * `rest`. It cuts the text at about 100 lines, so that another program's output cannot push the plan off the screen.
 * A command is never split, even if it is longer than a line.
 */
export function wrap(text: string, first: string, rest: string, width = lineWidth): string[] {
  const lines: string[] = [];
  const shown = SHOWN.exec(text.slice(0, LONGEST))?.[0] ?? "";
  for (const part of (shown === text ? text : `${shown} ...`).split("\n")) {
    let line = lines.length === 0 ? first : rest;
    let empty = true;
    for (const word of unbreakableParts(part)) {
      if (!empty && line.length + 1 + word.length > width) {
        lines.push(line);
        line = rest;
        empty = true;
      }
      line += empty ? word : ` ${word}`;
      empty = false;
    }
    lines.push(line.trimEnd());
  }
  return lines;
}

const LONGEST = 4_000;
const SHOWN = /^(?:[^\n]*\n){0,50}[^\n]*/;

/** Formats rows as lines, with each column padded to its widest cell in a terminal. It needs Bun. */
export function alignColumns(rows: readonly (readonly string[])[], gap = 2): string[] {
  const widths: number[] = [];
  for (const row of rows) {
    for (const [column, cell] of row.entries()) {
      widths[column] = Math.max(widths[column] ?? 0, Bun.stringWidth(cell));
    }
  }
  return rows.map((row) =>
    row
      .map((cell, column) => cell + " ".repeat((widths[column] ?? 0) - Bun.stringWidth(cell)))
      .join(" ".repeat(gap))
      .trimEnd(),
  );
}

/** Formats milliseconds, with one decimal below 10 ms. */
export function milliseconds(value: number | undefined): string {
  if (value === undefined) return "-";
  return `${value.toFixed(value < 10 ? 1 : 0)} ms`;
}

/** Formats a timeout, such as "90 s" or "5 min". */
export function timeSpan(ms: number): string {
  return ms < 120_000 ? `${Math.ceil(ms / 1000)} s` : `${Math.round(ms / 60_000)} min`;
}

/** A measured or forecast time: "85 ms", "0.25 s", "1.2 s", "12 s". */
export function seconds(ms: number): string {
  if (ms < 100) return `${Math.max(1, Math.round(ms))} ms`;
  return ms < 10_000 ? `${(ms / 1000).toFixed(ms < 1000 ? 2 : 1)} s` : `${Math.round(ms / 1000)} s`;
}

/** The last lines of a program's output, which usually say why it failed. */
export function lastLines(text: string, most = 1): string {
  return text.trim().split("\n").slice(-most).join("\n");
}

/** Formats a duration of at least a minute, such as "12 min", "3 h 20 min" or "2 days 5 h". */
export function longTime(ms: number): string {
  const minutes = Math.max(1, Math.round(ms / 60_000));
  if (minutes < 60) return `${minutes} min`;
  if (minutes < 600) return `${Math.floor(minutes / 60)} h${minutes % 60 > 0 ? ` ${minutes % 60} min` : ""}`;
  const hours = Math.round(minutes / 60);
  const days = Math.floor(hours / 24);
  if (days === 0) return `${hours} h`;
  return `${days} ${days === 1 ? "day" : "days"}${hours % 24 > 0 ? ` ${hours % 24} h` : ""}`;
}

/** Like `longTime`, for use after "every". */
export function interval(ms: number): string {
  const text = longTime(ms);
  return { "1 min": "minute", "1 h": "hour", "1 day": "day" }[text] ?? text;
}

/** Formats a time in UTC, such as "2026-03-01 14:05". */
export function utcTime(ms: number): string {
  return new Date(ms).toISOString().slice(0, 16).replace("T", " ");
}

/** Formats a size in decimal units, such as "57 kB" or "1.2 GB". */
export function size(bytes: number): string {
  const units = ["kB", "MB", "GB", "TB"];
  const power = units.findLastIndex((_, at) => at === 0 || bytes >= 999.5 * 1000 ** at);
  const value = bytes / 1000 ** (power + 1);
  return `${Number(value.toFixed(value < 10 ? 1 : 0))} ${units[power]}`;
}

/** Such as "guest 104" or "guests 100, 104". */
export function formatGuests(ids: readonly string[]): string {
  return `${ids.length === 1 ? "guest" : "guests"} ${ids.join(", ")}`;
}

/** Such as "1 node" or "2 backup jobs". */
export function counted(count: number, noun: string): string {
  return `${count} ${noun}${count === 1 ? "" : "s"}`;
}

/** A time in the node's time zone. Not every browser has Temporal, so the dashboard must not call this. */
export function inLocalZone(ms: number): Temporal.ZonedDateTime {
  return Temporal.Instant.fromEpochMilliseconds(Math.floor(ms)).toZonedDateTimeISO(Temporal.Now.timeZoneId());
}

/** Such as "2026-12-28 03:00", in the node's time zone. */
export function localTime(ms: number): string {
  return inLocalZone(ms).toPlainDateTime().toString({ smallestUnit: "minute" }).replace("T", " ");
}

/** Such as "20261228-0300", in the node's time zone. It names restore points. */
export function timeStamp(ms: number): string {
  return localTime(ms).replace(/[-:]/g, "").replace(" ", "-");
}

/** Such as "pve1, pve2 and pve3". */
export function listed(names: Iterable<string>): string {
  return new Intl.ListFormat("en-GB").format(names);
}

export function capitalized(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/** Whether a note or a line of a plan has the mark of a warning. */
export function isWarning(line: string): boolean {
  return line.startsWith("!! ");
}

export function withoutMark(line: string): string {
  return isWarning(line) ? line.slice("!! ".length) : line;
}

/** Wraps a line so that its continuation starts below the text, and not below its mark or its indent. */
export function wrapMarked(line: string, indent = ""): string[] {
  return wrap(line, indent, indent + " ".repeat(/^(?:!! |-- | *)/.exec(line)?.[0].length ?? 0));
}
