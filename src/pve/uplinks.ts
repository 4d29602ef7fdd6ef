import { z } from "zod";
import type { Reader } from "../host/host.ts";
import { parseGateways, parseNeighbours } from "../host/network.ts";
import { nodeName } from "./membership.ts";

/** Mbit/s on the wire. Below 1 there is no room for corosync beside anything else. */
export const rate = z.number().min(1).max(100_000);

export const hardwareAddress = z.string().regex(/^[0-9a-f:]{1,60}$/);

/** What one host's line carries to and from the other members. */
const line = z.object({
  up: rate,
  down: rate,
  how: z.enum(["measured", "given"]),
  time: z.iso.datetime(),
  /** Hardware address of its router then: another one means another place or another contract. */
  router: hardwareAddress.nullable(),
});
export type Line = z.output<typeof line>;

/** One direction between two members, as it was measured: narrower than both lines where it goes by a relay. */
const way = z.object({ from: nodeName, to: nodeName, mbit: rate });
export type Way = z.output<typeof way>;

/** All that is known, in one file of /etc/pve, which every member sees. */
export const uplinksJson = z.object({
  schemaVersion: z.literal(1),
  lines: z.record(nodeName, line),
  ways: z.array(way).max(4096),
  /** Proxmox's `migration` before `apply` changed it, "" for none; absent: it was not changed. */
  migration: z.string().max(200).optional(),
});
export type Uplinks = z.output<typeof uplinksJson>;

export const NO_UPLINKS: Uplinks = { schemaVersion: 1, lines: {}, ways: [] };

/**
 * Share of the line that is used: the rest keeps the queue in the router empty (docs/evidence/README.md). htb
 * adds the tunnel's bytes once to several packets that come as one, so up to 96 % go over the wire.
 */
const USED = 0.92;

/** What a host sends at most, in kbit/s: in all, and to each other member. */
export interface Shape {
  readonly total: number;
  readonly members: ReadonlyMap<string, number>;
  /** What it may receive in all; 0 where the others together cannot send more than its line carries. */
  readonly received: number;
}

/** Undefined for a host of which nothing is known. */
export function shapeOf(host: string, known: Uplinks): Shape | undefined {
  const { lines } = known;
  const own = lines[host];
  if (!own) return undefined;
  const kbit = (mbit: number) => Math.round(mbit * USED * 1000);
  const others = Object.keys(lines).filter((name) => name !== host);
  const arriving = others.reduce((sum, name) => sum + (between(name, host, known) ?? 0), 0);
  return {
    total: kbit(own.up),
    members: new Map(others.map((name) => [name, kbit(between(host, name, known) ?? 0)])),
    received: arriving > own.down ? kbit(own.down) : 0,
  };
}

/** What gets from one host to another, Mbit/s: no more than either line carries. Undefined where that is not known. */
export function between(from: string, to: string, { lines, ways }: Uplinks): number | undefined {
  const [up, down] = [lines[from]?.up, lines[to]?.down];
  if (up === undefined || down === undefined) return undefined;
  const measured = ways.find((way) => way.from === from && way.to === to)?.mbit;
  return Math.min(up, down, measured ?? Number.POSITIVE_INFINITY);
}

/**
 * New figures beside the old ones. A host sends as fast as to the fastest of the others, and receives likewise: where
 * both ends could be the narrow one, neither is called wider than what was seen.
 */
export function withMeasured(
  old: Uplinks,
  measured: readonly Way[],
  { time, routers }: { time: string; routers: ReadonlyMap<string, string | null> },
): Uplinks {
  const isNew = ({ from, to }: Way) => measured.some((one) => one.from === from && one.to === to);
  const ways = [...old.ways.filter((one) => !isNew(one)), ...measured];
  const best = (of: readonly Way[]) => Math.max(...of.map(({ mbit }) => mbit));
  const hosts = new Set(measured.flatMap(({ from, to }) => [from, to]));
  const lines = { ...old.lines };
  for (const name of hosts) {
    const [up, down] = [ways.filter(({ from }) => from === name), ways.filter(({ to }) => to === name)];
    // What its owner gave stands: a measurement sees no more than the other end takes.
    if (lines[name]?.how === "given" || up.length === 0 || down.length === 0) continue;
    const router = routers.get(name) ?? null;
    lines[name] = { up: best(up), down: best(down), how: "measured", time, router };
  }
  return { ...old, lines, ways };
}

/** The owner's word replaces what was measured from and to this host. */
export function withGiven(old: Uplinks, host: string, given: Omit<Line, "how">): Uplinks {
  const ways = old.ways.filter(({ from, to }) => from !== host && to !== host);
  return { ...old, lines: { ...old.lines, [host]: { ...given, how: "given" } }, ways };
}

/** Without hosts that are no members any more. */
export function onlyOf(members: readonly string[], { lines, ways, ...rest }: Uplinks): Uplinks {
  const isMember = (name: string) => members.includes(name);
  return {
    ...rest,
    lines: Object.fromEntries(Object.entries(lines).filter(([name]) => isMember(name))),
    ways: ways.filter(({ from, to }) => isMember(from) && isMember(to)),
  };
}

/** One backup fills a line below this for minutes, and every change in /etc/pve waits behind it. */
export const SLOW_MBIT = 100;

/** "36 Mbit/s", "1.5 Mbit/s", "1.2 Gbit/s". */
export function formatRate(mbit: number): string {
  if (mbit >= 1000) return `${Number((mbit / 1000).toFixed(1))} Gbit/s`;
  return `${Number(mbit.toFixed(mbit < 10 ? 1 : 0))} Mbit/s`;
}

/** A rate as a contract or `tc` writes it: 40mbit, 1gbit, 500kbit; in Mbit/s. */
export const rateFlag = z
  .string()
  .regex(/^\d{1,9}(?:\.\d{1,3})?[kmg]bit$/i, "expected a number with a unit, such as 40mbit or 1gbit")
  .transform((text) => Number.parseFloat(text) * (UNITS[text.at(-4)?.toLowerCase() ?? ""] ?? Number.NaN))
  .refine((mbit) => rate.safeParse(mbit).success, "must be between 1mbit and 100gbit");

const UNITS: Readonly<Record<string, number>> = { k: 0.001, m: 1, g: 1000 };

/** The hardware address of the router by which a host reaches the internet. */
export async function readRouter(reader: Reader): Promise<string | null> {
  const ip = async (...words: readonly string[]) =>
    (await reader.run(["ip", "-json", ...words], { timeoutMs: 10_000 })).stdout;
  const [routes, neighbours] = await Promise.all([ip("route", "show", "default"), ip("neigh", "show")]);
  return parseRouter(routes, neighbours);
}

/** Of `ip -json`; null where there is none, as on a host with a tunnel to its provider. */
export function parseRouter(routes: string, neighbours: string): string | null {
  const [gateway = ""] = parseGateways(routes);
  return hardwareAddress.safeParse(parseNeighbours(neighbours).get(gateway)).data ?? null;
}
