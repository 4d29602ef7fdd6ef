import { CsvError, type Options, parse } from "csv-parse/sync";
import { type OnIgnored, quoted, quotedList } from "./given-json.ts";

/** The columns, by the key that each has in the JSON form. */
const COLUMNS = {
  from: "from",
  to: "to",
  rttMs: "rtt_ms",
  jitterMs: "jitter_ms",
  loss: "loss",
  oneWayMs: "one_way_ms",
  sent: "sent",
  lost: "lost",
  mtu: "mtu",
  path: "path",
} as const;
type Key = keyof typeof COLUMNS;
const KEYS = Object.keys(COLUMNS) as Key[];
const REQUIRED = ["from", "to", "rttMs"] as const;
/** The header is looked for this far down, below any titles. */
const HEADER_LINES = 50;
const COMMENT = /^\s*#/;

interface Reading {
  readonly invalid: (why: string) => Error;
  readonly onIgnored: OnIgnored;
}

/**
 * Converts the CSV form of a matrix to the JSON form. Each line is one direction of a link, and the header says which
 * column is which. Spreadsheets choose the separator and the decimal mark by locale (`home;parents;21,5`), and may put
 * titles above the header.
 */
export function parseLatencyCsv(text: string, reading: Reading): unknown {
  const { invalid } = reading;
  const lines = text.split(/\r\n?|\n/);
  const { top, divider, header } = headerOf(lines, reading);
  const keys = columnsOf(header, reading);
  const isPercent = /%|pct|percent/i.test(header[keys.indexOf("loss")] ?? "");
  const hosts = new Map<string, { readonly name: string }>();
  const links: Partial<Record<Key, string | number>>[] = [];
  for (const { number, cells } of rowsOf(lines.slice(top + 1), top + 1, divider, reading)) {
    const link: (typeof links)[number] = {};
    for (const [index, cell] of cells.entries()) {
      const key = keys[index];
      if (cell === "") continue;
      if (!header[index])
        throw invalid(`line ${number} has a value in column ${index + 1}, which has no header`);
      if (key === undefined) continue;
      const value = key === "from" || key === "to" || key === "path" ? cell : figureOf(cell, key, isPercent);
      if (value === undefined) throw invalid(`line ${number}: ${COLUMNS[key]} is not a number`);
      link[key] = value;
    }
    if (link.from === undefined || link.to === undefined)
      throw invalid(`line ${number} does not name two hosts`);
    if (link.rttMs === undefined)
      throw invalid(`line ${number} has no rtt_ms; omit the line if the link was not measured`);
    for (const name of [String(link.from), String(link.to)])
      if (!hosts.has(name.toLowerCase())) hosts.set(name.toLowerCase(), { name });
    links.push(link);
  }
  return { schemaVersion: 1, hosts: [...hosts.values()], links };
}

function headerOf(lines: readonly string[], { invalid, onIgnored }: Reading) {
  const candidates = lines.slice(0, HEADER_LINES).flatMap((line, top) =>
    [",", ";", "\t"].map((divider) => {
      const header = cellsOf(line.slice(0, 10_000), divider);
      return { top, divider, header, found: REQUIRED.filter((key) => header.map(keyOf).includes(key)) };
    }),
  );
  const complete = candidates.filter(({ found }) => found.length === REQUIRED.length);
  // Some tools write the header as a comment, but a comment may also be a former header.
  const best =
    complete.find(({ top }) => !COMMENT.test(lines[top] ?? "")) ??
    complete[0] ??
    candidates.find(({ found }) => found.length > 0);
  // Without a header the file may hold anything, such as passwords, so nothing of it is shown.
  if (!best) throw invalid("it is neither JSON nor CSV with the header from,to,rtt_ms,jitter_ms,loss");
  const missing = REQUIRED.filter((key) => !best.found.includes(key)).map((key) => COLUMNS[key]);
  if (missing.length > 0) {
    const unknown = best.header.filter((name) => name !== "" && keyOf(name) === undefined);
    const instead =
      unknown.length > 0
        ? `, and ${quotedList(unknown)} ${unknown.length > 1 ? "are" : "is"} not understood`
        : "";
    throw invalid(`the header in line ${best.top + 1} has no column ${missing.join(" or ")}${instead}`);
  }
  for (const [index, line] of lines.slice(0, best.top).entries()) {
    const isTitle = cellsOf(line, best.divider).filter((cell) => cell !== "").length < REQUIRED.length;
    if (!isTitle && !COMMENT.test(line))
      onIgnored(`line ${index + 1} is ignored, because it is above the header`);
  }
  return best;
}

function columnsOf(header: readonly string[], { invalid, onIgnored }: Reading): (Key | undefined)[] {
  const keys = header.map(keyOf);
  const twice = keys.findIndex((key, index) => key !== undefined && keys.indexOf(key) < index);
  if (twice >= 0) throw invalid(`the column ${quoted(header[twice] ?? "")} repeats an earlier one`);
  const unknown = header.filter((name, index) => name !== "" && keys[index] === undefined);
  if (unknown.length > 0) {
    const known = Object.values(COLUMNS).join(", ");
    onIgnored(`unknown columns are ignored: ${quotedList(unknown)}. The columns are ${known}`);
  }
  return keys;
}

/** "RTT (ms)" and "rttMs" are the column rtt_ms. */
function keyOf(name: string): Key | undefined {
  const letters = name.toLowerCase().replace(/[\s_()[\]%#-]/g, "");
  return /^loss(?:pct|percent)$/.test(letters) ? "loss" : KEYS.find((key) => key.toLowerCase() === letters);
}

/** The spaces and quotes are forgiven as in `home, "21,5", 5" disk`, because people also type these files. */
const DIALECT: Options = { trim: true, relax_quotes: true, relax_column_count: true };

/** The rows below the header, except empty ones and comments. `above` is the number of lines before them. */
function rowsOf(lines: readonly string[], above: number, delimiter: string, { invalid }: Reading) {
  const rows: { number: number; cells: string[] }[] = [];
  try {
    parse(lines.join("\n"), {
      ...DIALECT,
      delimiter,
      comment: "#",
      comment_no_infix: true,
      skip_records_with_empty_values: true,
      on_record: (cells, read) => {
        // A quoted cell may contain line breaks, as a spreadsheet's column of notes does.
        const flat = cells.map((cell) => cell.replaceAll("\n", " ").trim());
        rows.push({ number: above + read.lines, cells: flat });
        return null;
      },
    });
  } catch (error) {
    if (!(error instanceof CsvError)) throw error;
    throw invalid(`a cell after line ${rows.at(-1)?.number ?? above} does not end with its closing quote`);
  }
  return rows;
}

/** The cells of a line that may be the header. A title need not be valid CSV, and then has none. */
function cellsOf(line: string, delimiter: string): string[] {
  const [cells = []] = parse(line, { ...DIALECT, delimiter, skip_records_with_error: true });
  return cells.map((cell) => cell.trim());
}

/** A cell may have its column's unit. Returns undefined if it is not a number. */
function figureOf(cell: string, key: Key, isPercent: boolean): number | undefined {
  const [, digits, unit] = /^([+-]?(?:\d+(?:[.,]\d*)?|[.,]\d+)(?:e[+-]?\d+)?)\s*(ms|%)?$/i.exec(cell) ?? [];
  if (digits === undefined) return undefined;
  if (unit !== undefined && (unit === "%" ? key !== "loss" : !key.endsWith("Ms"))) return undefined;
  const value = Number(digits.replace(",", "."));
  return key === "loss" && (isPercent || unit === "%") ? Number((value / 100).toPrecision(12)) : value;
}
