import { z } from "zod";
import { UserError } from "../../errors.ts";
import { parseGivenJson } from "../../host/json.ts";

/** One direction of the link between two hosts. Times are in ms, and loss is a fraction of this direction's packets. */
export interface Link {
  rttMs: number;
  oneWayMs: number;
  /** A packet takes up to half of this more or less than `oneWayMs`. */
  jitterMs: number;
  /** This is undefined if the loss was not measured. */
  loss?: number;
  /** The number of pings on which `loss` is based. Without it, the error of `loss` is unknown. */
  sent?: number;
  lost?: number;
  mtu?: number;
  path?: string;
}

export interface MatrixHost {
  name: string;
  nodeid?: number;
  /** Periods in which the host's uplink loses packets in both directions, if the matrix lists them. */
  bursts?: HostBursts;
}

/** The known links between some hosts. A missing link is unknown, not broken. */
export interface LatencyMatrix {
  hosts: readonly MatrixHost[];
  /** `links[from][to]` is indexed in the order of `hosts`. The diagonal is undefined. */
  links: readonly (readonly (Link | undefined)[])[];
}

const ms = z.number().min(0).max(10_000, "corosync cannot work with a delay of more than 10 s");
const linkSchema = z.object({
  from: z.string(),
  to: z.string(),
  rttMs: ms,
  oneWayMs: ms.optional(),
  jitterMs: ms.optional(),
  loss: z.number().min(0).max(1, "loss must be a fraction, such as 0.05 for 5 %").optional(),
  sent: z.int().min(1).optional(),
  lost: z.int().min(0).optional(),
  mtu: z.int().min(68).max(65_535).optional(),
  path: z.string().optional(),
});
const burstsSchema = z.object({
  perHour: z.number().min(0).max(3600),
  meanMs: z.number().min(1).max(60_000, "a burst cannot last longer than a minute"),
  /** The loss during a burst. 1 means an outage. */
  loss: z.number().min(0).max(1, "loss must be a fraction, such as 0.5 for 50 %").default(1),
});
const matrixSchema = z.object({
  schemaVersion: z.literal(1),
  hosts: z
    .array(
      z.object({
        name: z.string().min(1),
        nodeid: z.int().min(1).max(65_535).optional(),
        bursts: burstsSchema.optional(),
      }),
    )
    .min(1, "at least one host is required"),
  links: z.array(linkSchema),
});

export type HostBursts = z.output<typeof burstsSchema>;
export type LatencyMatrixFile = z.output<typeof matrixSchema>;

/**
 * Parses a saved matrix: CSV, JSON with schemaVersion 1, or the output of `tailmox latency --json`. `file` is only used
 * in errors. A missing direction takes the figures of the opposite one, and a pair without either stays unknown. Throws
 * E_MATRIX if the text is not a matrix or has impossible values.
 */
export function parseLatencyMatrix(text: string, file: string): LatencyMatrix {
  const clean = text.replace(/^\uFEFF/, "");
  const raw = clean.trimStart().startsWith("{")
    ? matrixIn(parseGivenJson(clean, (why) => badMatrix(file, why)))
    : parseLatencyCsv(clean, file);
  const read = matrixSchema.safeParse(raw);
  if (!read.success) {
    const [issue] = read.error.issues;
    throw badMatrix(file, `${whereInMatrix(raw, issue?.path ?? [])}${issue?.message ?? "not a matrix"}`);
  }
  return latencyMatrix(read.data, file);
}

function matrixIn(raw: unknown): unknown {
  return z.object({ result: z.object({ matrix: z.unknown() }) }).safeParse(raw).data?.result.matrix ?? raw;
}

/** Describes the location of an error by host names, such as `link pve1 to pve2, rttMs: `. */
function whereInMatrix(raw: unknown, path: readonly PropertyKey[]): string {
  if (path.length === 0) return "";
  const [list, index, ...rest] = path;
  const named = z
    .object({ links: z.array(z.object({ from: z.string(), to: z.string() }).partial()) })
    .safeParse(raw);
  const link = list === "links" && named.success ? named.data.links[Number(index)] : undefined;
  if (link === undefined) return `${path.join(".")}: `;
  return `link ${link.from ?? "?"} to ${link.to ?? "?"}, ${rest.join(".") || "whole entry"}: `;
}

/** Arranges the parsed file as a square matrix, and rejects contradictions. Host names are not case-sensitive. */
function latencyMatrix(read: LatencyMatrixFile, file: string): LatencyMatrix {
  const indexes = new Map<string, number>();
  const ids = new Set<number>();
  for (const [index, { name, nodeid }] of read.hosts.entries()) {
    if (indexes.has(name.toLowerCase())) throw badMatrix(file, `host ${name} is listed twice`);
    if (nodeid !== undefined && ids.has(nodeid)) throw badMatrix(file, `nodeid ${nodeid} is listed twice`);
    indexes.set(name.toLowerCase(), index);
    if (nodeid !== undefined) ids.add(nodeid);
  }
  const given = new Map<string, LatencyMatrixFile["links"][number]>();
  for (const link of read.links) {
    const between = `link ${link.from} to ${link.to}`;
    const [from, to] = [link.from, link.to].map((name) => {
      const found = indexes.get(name.toLowerCase());
      if (found === undefined) throw badMatrix(file, `${between}: the file has no host ${name}`);
      return found;
    });
    const key = `${from} ${to}`;
    if (from === to) throw badMatrix(file, `${between}: a host cannot have a link to itself`);
    if (given.has(key)) throw badMatrix(file, `${between} is listed twice`);
    if ((link.oneWayMs ?? 0) > link.rttMs)
      throw badMatrix(file, `${between}: oneWayMs is greater than rttMs`);
    if (link.lost !== undefined && link.lost > (link.sent ?? 0))
      throw badMatrix(file, `${between}: lost is greater than sent`);
    given.set(key, link);
  }
  const links = read.hosts.map((_, from) =>
    read.hosts.map((_, to) => direction(given.get(`${from} ${to}`), given.get(`${to} ${from}`))),
  );
  const hosts = read.hosts.map(({ name, nodeid, bursts }) => ({
    name,
    ...(nodeid && { nodeid }),
    ...(bursts && { bursts }),
  }));
  return { hosts, links };
}

/** Builds one direction from its own entry and that of the opposite direction. */
function direction(
  own: LatencyMatrixFile["links"][number] | undefined,
  other: LatencyMatrixFile["links"][number] | undefined,
): Link | undefined {
  const given = own ?? other;
  if (given === undefined) return undefined;
  const back = other?.oneWayMs === undefined ? given.rttMs / 2 : given.rttMs - other.oneWayMs;
  const { sent, lost } = given;
  const loss = given.loss ?? (sent !== undefined && lost !== undefined ? lost / sent : undefined);
  return {
    rttMs: given.rttMs,
    oneWayMs: own?.oneWayMs ?? Math.max(0, back),
    jitterMs: given.jitterMs ?? 0,
    ...(loss !== undefined && { loss }),
    ...(sent !== undefined && { sent, lost: lost ?? Math.round((loss ?? 0) * sent) }),
    ...(own?.mtu !== undefined && { mtu: own.mtu }),
    ...(own?.path !== undefined && { path: own.path }),
  };
}

const COLUMNS = ["from", "to", "rtt_ms", "jitter_ms", "loss"] as const;

/**
 * Parses the CSV form of a matrix, `from,to,rtt_ms,jitter_ms,loss`, with one direction per line. The last two columns
 * are optional. Spreadsheets choose the separator and the decimal mark by locale (`home;parents;21,5`), and may put
 * titles above the header. Throws E_MATRIX with the line number.
 */
export function parseLatencyCsv(text: string, file: string): unknown {
  const all = text.split(/\r?\n/);
  const top = all.findIndex((line) => /^\W*from\W+to\W+rtt_ms/i.test(line));
  const [divider = ","] = /[,;\t]/.exec(all[top] ?? "") ?? [];
  const header = cellsOf(all[top] ?? "", divider).filter((cell) => cell !== "");
  if (top < 0 || header.join().toLowerCase() !== COLUMNS.slice(0, header.length).join()) {
    throw badMatrix(file, `it is neither JSON nor CSV with the header ${COLUMNS.join(",")}`);
  }
  const hosts = new Map<string, { readonly name: string }>();
  const links = all.slice(top + 1).flatMap((line, index) => {
    const number = top + index + 2;
    const cells = cellsOf(line, divider);
    if (cells.every((cell) => cell === "")) return [];
    if (cells.slice(COLUMNS.length).some((cell) => cell !== ""))
      throw badMatrix(file, `line ${number} has more than five columns`);
    const [from = "", to = "", rtt = "", jitter = "", loss = ""] = cells;
    if (from === "" || to === "") throw badMatrix(file, `line ${number} does not name two hosts`);
    if (rtt === "")
      throw badMatrix(file, `line ${number} has no rtt_ms; omit the line if the link was not measured`);
    for (const name of [from, to].filter((name) => !hosts.has(name.toLowerCase())))
      hosts.set(name.toLowerCase(), { name });
    const figure = (cell: string, name: string) =>
      figureOf(cell, () => badMatrix(file, `line ${number}: ${name} is not a number`));
    return {
      from,
      to,
      rttMs: figure(rtt, "rtt_ms"),
      jitterMs: figure(jitter, "jitter_ms"),
      loss: figure(loss, "loss"),
    };
  });
  return { schemaVersion: 1, hosts: [...hosts.values()], links };
}

/** A quoted cell may contain the separator, as in "21,5". */
function cellsOf(line: string, divider: string): string[] {
  const cell = new RegExp(`\\s*(?:"([^"]*)"|([^${divider}]*))\\s*(?:${divider}|$)`, "g");
  return [...line.matchAll(cell)].map(([, quoted, plain = ""]) => (quoted ?? plain).trim());
}

function figureOf(cell: string, error: () => Error): number | undefined {
  if (cell === "") return undefined;
  const value = Number(cell.replace(",", "."));
  if (!Number.isFinite(value)) throw error();
  return value;
}

export function badMatrix(file: string, what: string): UserError {
  return new UserError("E_MATRIX", `${file} is not a usable latency matrix: ${what}.`, {
    likely: "the file was written or edited by hand, or it is not a latency matrix",
    fix: "correct the file; tailmox help latency describes the JSON and CSV formats",
  });
}
