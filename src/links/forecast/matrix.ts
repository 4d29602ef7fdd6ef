import { z } from "zod";
import { UserError } from "../../errors.ts";
import {
  looksLikeJson,
  type OnIgnored,
  parseGivenJson,
  quotedList,
  repeatedKey,
  unknownKeys,
} from "./given-json.ts";
import { parseLatencyCsv } from "./matrix-csv.ts";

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

export type MatrixHost = z.output<typeof hostSchema>;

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
const hostSchema = z.object({
  name: z.string().min(1),
  nodeid: z.int().min(1).max(65_535).optional(),
  /** Periods in which the host's uplink loses packets in both directions, if the matrix lists them. */
  bursts: burstsSchema.optional(),
});
const matrixSchema = z.object({
  schemaVersion: z.literal(1),
  hosts: z.array(hostSchema).min(1, "at least one host is required"),
  links: z.array(linkSchema),
});

export type HostBursts = z.output<typeof burstsSchema>;
export type LatencyMatrixFile = z.output<typeof matrixSchema>;

/** The forecast for this many hosts takes a few seconds at most (docs/howto/links.md#the-matrix-file). */
export const MOST_HOSTS = 100;

/** Throws E_MATRIX if there are more hosts than `tailmox forecast` can handle. */
export function assertFewEnough(hosts: number, what: string, fix: string): void {
  if (hosts <= MOST_HOSTS) return;
  throw new UserError(
    "E_MATRIX",
    `${what} has ${hosts} hosts, but the forecast supports at most ${MOST_HOSTS}.`,
    {
      likely: "it includes machines that are not meant for one cluster",
      fix,
    },
  );
}

interface Reading {
  /** The number of hosts that the caller will leave out, and that do not count towards the limit. */
  readonly excluded?: number;
  readonly onIgnored?: OnIgnored;
}

/**
 * Parses a saved matrix: CSV, JSON with schemaVersion 1, or the output of `tailmox latency --json`. `file` is only used
 * in messages. Throws E_MATRIX if the text is not a matrix, has impossible values or has too many hosts.
 */
export function parseLatencyMatrix(text: string, file: string, reading: Reading = {}): LatencyMatrix {
  // An invisible character or another encoding of an accent would turn one host into two.
  const clean = text.replace(/\p{Cf}/gu, "").normalize();
  const invalid = (why: string) => badMatrix(file, why);
  const onIgnored = (sentence: string) => reading.onIgnored?.(`${file}: ${sentence}.`);
  const isJson = looksLikeJson(clean);
  const raw = isJson
    ? matrixIn(parseGivenJson(clean, invalid))
    : parseLatencyCsv(clean, { invalid, onIgnored });
  // This comes before anything that takes time or memory for each pair of hosts.
  const { hosts = [] } = z.object({ hosts: z.array(z.unknown()) }).safeParse(raw).data ?? {};
  const what = reading.excluded ? "Even without the excluded hosts, the matrix" : "The matrix";
  assertFewEnough(hosts.length - (reading.excluded ?? 0), what, "keep only the Proxmox VE hosts in the file");
  if (isJson) {
    const repeated = repeatedKey(clean);
    if (repeated) throw invalid(repeated);
    nameUnknownKeys(raw, onIgnored);
  }
  const matrix = checkedMatrix(raw, file);
  nameOverruledCounts(matrix, onIgnored);
  return matrix;
}

/** `loss` takes precedence over `lost`, which may differ from it by rounding. */
function nameOverruledCounts({ hosts, links }: LatencyMatrix, onIgnored: OnIgnored): void {
  const overruled = links.flatMap((row, from) =>
    row.flatMap((link, to) => {
      const { loss = 0, sent = 0, lost = 0 } = link ?? {};
      return Math.abs(loss * sent - lost) > 1 + sent / 200
        ? `${hosts[from]?.name} to ${hosts[to]?.name}`
        : [];
    }),
  );
  if (overruled.length > 0)
    onIgnored(`loss contradicts sent and lost in ${quotedList(overruled)}. The forecast uses loss`);
}

/**
 * Validates the JSON form and arranges it as a matrix. A missing direction takes the figures of the opposite one, and a
 * pair without either stays unknown. Throws E_MATRIX.
 */
export function checkedMatrix(raw: unknown, file: string): LatencyMatrix {
  const read = matrixSchema.safeParse(raw);
  if (!read.success) {
    const [issue] = read.error.issues;
    throw badMatrix(file, `${whereInMatrix(raw, issue?.path ?? [])}${issue?.message ?? "not a matrix"}`);
  }
  return latencyMatrix(read.data, file);
}

/** Unknown keys are no error, because a later release or the user's own notes may have added them. */
function nameUnknownKeys(raw: unknown, onIgnored: OnIgnored): void {
  const list = z.array(z.looseObject({})).catch([]);
  const { hosts, links } = z.object({ hosts: list, links: list }).catch({ hosts: [], links: [] }).parse(raw);
  for (const [where, values, { shape }] of [
    ["at the top level", [raw], matrixSchema],
    ["in hosts", hosts, hostSchema],
    ["in bursts", hosts.map(({ bursts }) => bursts), burstsSchema],
    ["in links", links, linkSchema],
  ] as const) {
    const known = Object.keys(shape);
    const unknown = [...new Set(values.flatMap((value) => unknownKeys(value, known)))];
    if (unknown.length > 0)
      onIgnored(
        `unknown keys ${where} are ignored: ${quotedList(unknown)}. The keys there are ${known.join(", ")}`,
      );
  }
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
  return { hosts: read.hosts, links };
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

export function badMatrix(file: string, what: string): UserError {
  return new UserError("E_MATRIX", `${file} is not a usable latency matrix: ${what}.`, {
    likely: "the file was written or edited by hand, or it is not a latency matrix",
    fix: "correct the file; tailmox help latency describes the JSON and CSV formats",
  });
}
