import { z } from "zod";
import { UserError } from "../../errors.ts";

/** One direction between two hosts. Times in ms, loss a fraction of this direction's packets. */
export interface Link {
  rttMs: number;
  oneWayMs: number;
  /** Spread of the one-way delay: a packet takes up to half of it more or less than `oneWayMs`. */
  jitterMs: number;
  /** Undefined: nobody measured it. */
  loss?: number;
  /** Probes behind `loss`. Undefined: not told, so nothing is known of its error. */
  sent?: number;
  lost?: number;
  mtu?: number;
  path?: string;
}

export interface MatrixHost {
  name: string;
  nodeid?: number;
  /** Times in which the host's own line is bad in both directions, towards all others. Undefined: not told. */
  bursts?: HostBursts;
}

export interface HostBursts {
  perHour: number;
  /** Mean length, ms. */
  meanMs: number;
  /** Of each packet while it is bad; 1 is an outage. */
  loss: number;
}

/** What is known of the links between some hosts; an absent link is unknown, not dead. */
export interface LatencyMatrix {
  hosts: readonly MatrixHost[];
  /** links[from][to], in the order of `hosts`; the diagonal is undefined. */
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

export type LatencyMatrixFile = z.output<typeof matrixSchema>;

/**
 * Reads a saved matrix: JSON (schemaVersion 1), alone or in what `tailmox latency --json` prints, or CSV; `file` is only
 * named in errors. A direction that is missing takes the other's figures; a pair without any stays unknown.
 * @throws UserError E_MATRIX where the text is not a matrix, or holds what cannot be.
 */
export function parseLatencyMatrix(text: string, file: string): LatencyMatrix {
  const clean = text.replace(/^\uFEFF/, "");
  const raw = clean.trimStart().startsWith("{")
    ? matrixIn(parseJson(clean, file))
    : parseLatencyCsv(clean, file);
  const read = matrixSchema.safeParse(raw);
  if (!read.success) {
    const [issue] = read.error.issues;
    throw badMatrix(file, `${whereInMatrix(raw, issue?.path ?? [])}${issue?.message ?? "not a matrix"}`);
  }
  return latencyMatrix(read.data, file);
}

function parseJson(text: string, file: string): unknown {
  try {
    return JSON.parse(text);
  } catch (error) {
    throw badMatrix(file, `it is not valid JSON (${error instanceof Error ? error.message : "unknown"})`);
  }
}

function matrixIn(raw: unknown): unknown {
  return z.object({ result: z.object({ matrix: z.unknown() }) }).safeParse(raw).data?.result.matrix ?? raw;
}

/** `links[3] (pve1 to pve2) rttMs: `, so that the line can be found by name. */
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

/** Puts the parsed file into a square, refusing what contradicts itself. Names have no letter case. */
function latencyMatrix(read: LatencyMatrixFile, file: string): LatencyMatrix {
  const place = new Map<string, number>();
  const ids = new Set<number>();
  for (const [index, { name, nodeid }] of read.hosts.entries()) {
    if (place.has(name.toLowerCase())) throw badMatrix(file, `host ${name} is listed twice`);
    if (nodeid !== undefined && ids.has(nodeid)) throw badMatrix(file, `nodeid ${nodeid} is listed twice`);
    place.set(name.toLowerCase(), index);
    if (nodeid !== undefined) ids.add(nodeid);
  }
  const told = new Map<string, LatencyMatrixFile["links"][number]>();
  for (const link of read.links) {
    const between = `link ${link.from} to ${link.to}`;
    const [from, to] = [link.from, link.to].map((name) => {
      const found = place.get(name.toLowerCase());
      if (found === undefined) throw badMatrix(file, `${between}: the file has no host ${name}`);
      return found;
    });
    const key = `${from} ${to}`;
    if (from === to) throw badMatrix(file, `${between}: a host cannot have a link to itself`);
    if (told.has(key)) throw badMatrix(file, `${between} is listed twice`);
    if ((link.oneWayMs ?? 0) > link.rttMs)
      throw badMatrix(file, `${between}: oneWayMs is greater than rttMs`);
    if (link.lost !== undefined && link.lost > (link.sent ?? 0))
      throw badMatrix(file, `${between}: lost is greater than sent`);
    told.set(key, link);
  }
  const links = read.hosts.map((_, from) =>
    read.hosts.map((_, to) => direction(told.get(`${from} ${to}`), told.get(`${to} ${from}`))),
  );
  const hosts = read.hosts.map(({ name, nodeid, bursts }) => ({
    name,
    ...(nodeid && { nodeid }),
    ...(bursts && { bursts }),
  }));
  return { hosts, links };
}

/** One direction from what is told of it and of the other one. */
function direction(
  own: LatencyMatrixFile["links"][number] | undefined,
  other: LatencyMatrixFile["links"][number] | undefined,
): Link | undefined {
  const told = own ?? other;
  if (told === undefined) return undefined;
  const back = other?.oneWayMs === undefined ? told.rttMs / 2 : told.rttMs - other.oneWayMs;
  const { sent, lost } = told;
  const loss = told.loss ?? (sent !== undefined && lost !== undefined ? lost / sent : undefined);
  return {
    rttMs: told.rttMs,
    oneWayMs: own?.oneWayMs ?? Math.max(0, back),
    jitterMs: told.jitterMs ?? 0,
    ...(loss !== undefined && { loss }),
    ...(sent !== undefined && { sent, lost: lost ?? Math.round((loss ?? 0) * sent) }),
    ...(own?.mtu !== undefined && { mtu: own.mtu }),
    ...(own?.path !== undefined && { path: own.path }),
  };
}

const COLUMNS = ["from", "to", "rtt_ms", "jitter_ms", "loss"] as const;

/**
 * The CSV form of a matrix, `from,to,rtt_ms,jitter_ms,loss`: one directed link a line; the last two may be empty or
 * missing. Spreadsheets put what divides cells and fractions there by their language (`home;parents;21,5`), and titles
 * above the line with the names.
 * @throws UserError E_MATRIX with the number of the line.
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

/** A cell in quotes may hold what divides the others: "21,5". */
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

/** The error for a file that is no matrix. */
export function badMatrix(file: string, what: string): UserError {
  return new UserError("E_MATRIX", `${file} is not a usable latency matrix: ${what}.`, {
    likely: "the file was written or edited by hand, or it is not a latency matrix",
    fix: "correct the file; tailmox help latency describes the JSON and CSV formats",
  });
}
