import { z } from "zod";
import type { Reader } from "../host/host.ts";
import { parseGateways, parseNeighbours } from "../host/network.ts";
import { nodeName } from "../pve/membership.ts";

/** A rate on the wire, in Mbit/s. Below 1, corosync cannot share the link with anything else. */
export const rate = z.number().min(1).max(100_000);

const hardwareAddress = z.string().regex(/^[0-9a-f:]{1,60}$/);

/** The rates of one node's uplink to and from the other nodes. */
const line = z.object({
  up: rate,
  down: rate,
  how: z.enum(["measured", "given"]),
  time: z.iso.datetime(),
  /** The MAC address of the node's router at that time. A different one suggests another site or contract. */
  router: hardwareAddress.nullable(),
});
export type Line = z.output<typeof line>;

/** One measured direction between two nodes. It is slower than both uplinks if it uses a relay. */
const way = z.object({ from: nodeName, to: nodeName, mbit: rate });
export type Way = z.output<typeof way>;

/** The content of the bandwidth file in /etc/pve. `lines` holds the uplinks, and `ways` the measured directions. */
export const uplinksJson = z.object({
  schemaVersion: z.literal(1),
  lines: z.record(nodeName, line),
  ways: z.array(way).max(4096),
  /** Proxmox's `migration` setting before `apply` changed it, or "" for none. It is absent if it was not changed. */
  migration: z.string().max(200).optional(),
  /**
   * What tailmox has measured by itself. It is apart from `ways`, which every release turns into limits. A join's brief
   * measurement is only a lower bound, whereas a reliable one was taken at full length on an idle, direct path.
   */
  samples: z
    .array(way.extend({ isReliable: z.boolean().optional() }))
    .max(4096)
    .optional(),
  isShaping: z.literal(true).optional(),
  /** The nodes that have yet to remove their traffic shaping after `bandwidth undo`. */
  toUnshape: z.array(nodeName).optional(),
});
export type Uplinks = z.output<typeof uplinksJson>;

export const NO_UPLINKS: Uplinks = { schemaVersion: 1, lines: {}, ways: [] };

/**
 * The share of the uplink that is used. The rest keeps the router's queue empty (docs/dev/evidence/README.md). htb adds the
 * tunnel's overhead only once to packets that arrive merged, so up to 96 % goes over the wire.
 */
const USED = 0.92;

/** The share of a link's rate that a transfer gets (docs/dev/evidence/README.md). */
export const USABLE_SHARE = 0.83;

/** The limits of a node in kbit/s: in total, and towards each other node. */
export interface Shape {
  readonly total: number;
  readonly members: ReadonlyMap<string, number>;
  /** The total that it may receive, or 0 if the other nodes together cannot saturate its downlink. */
  readonly received: number;
}

/** The highest rate that can be recorded. */
const UNLIMITED_MBIT = 100_000;

/**
 * Returns undefined for a node whose rates are unknown. A sample cannot tell which end is the slow one, so it limits only
 * its own link. On a fast link, it may show merely what one stream or the CPU can do, and limits nothing.
 */
export function shapeOf(host: string, known: Uplinks): Shape | undefined {
  const { lines } = known;
  const own = lines[host];
  const kbit = (mbit: number) => Math.round(mbit * USED * 1000);
  const samples = (known.samples ?? []).filter(({ from, isReliable }) => from === host && isReliable);
  const sampled = samples
    .filter(({ to, mbit }) => mbit < SLOW_MBIT && between(host, to, known) === undefined)
    .map(({ to, mbit }) => [to, kbit(Math.min(mbit, own?.up ?? mbit))] as const);
  if (!own && samples.length === 0) return undefined;
  if (!own) return { total: kbit(UNLIMITED_MBIT), members: new Map(sampled), received: 0 };
  const others = Object.keys(lines).filter((name) => name !== host);
  const arriving = others.reduce((sum, name) => sum + (between(name, host, known) ?? 0), 0);
  return {
    total: kbit(own.up),
    members: new Map([
      ...others.map((name) => [name, kbit(between(host, name, known) ?? 0)] as const),
      ...sampled,
    ]),
    received: arriving > own.down ? kbit(own.down) : 0,
  };
}

/** Returns the rate from one node to another in Mbit/s, limited by both uplinks, or undefined if it is unknown. */
export function between(from: string, to: string, { lines, ways }: Uplinks): number | undefined {
  const [up, down] = [lines[from]?.up, lines[to]?.down];
  if (up === undefined || down === undefined) return undefined;
  const measured = ways.find((way) => way.from === from && way.to === to)?.mbit;
  return Math.min(up, down, measured ?? Number.POSITIVE_INFINITY);
}

/** Like `between`, but falls back on any sample. That is good enough to predict how long a transfer takes. */
export function expectedRate(from: string, to: string, known: Uplinks): number | undefined {
  return between(from, to, known) ?? known.samples?.find((one) => one.from === from && one.to === to)?.mbit;
}

/** Like `between`, but falls back on a sample that traffic shaping takes into account. */
export function reliableRate(from: string, to: string, known: Uplinks): number | undefined {
  return expectedRate(
    from,
    to,
    keepSamples(known, ({ isReliable }) => isReliable === true),
  );
}

type Sample = NonNullable<Uplinks["samples"]>[number];

export function withSamples(old: Uplinks, added: readonly Sample[]): Uplinks {
  const isKept = ({ from, to }: Way) => !added.some((one) => one.from === from && one.to === to);
  return { ...old, samples: [...(old.samples ?? []).filter(isKept), ...added] };
}

export function withoutSamples(old: Uplinks, host: string): Uplinks {
  return keepSamples(old, ({ from, to }) => from !== host && to !== host);
}

function keepSamples(old: Uplinks, isKept: (sample: Sample) => boolean): Uplinks {
  return old.samples ? { ...old, samples: old.samples.filter(isKept) } : old;
}

/** Turns traffic shaping on or off. `toUnshape` names the nodes that still have it although it is off. */
export function withShaping(old: Uplinks, isOn: boolean, toUnshape: string[] = []): Uplinks {
  const { isShaping: _, toUnshape: __, ...rest } = old;
  return { ...rest, ...(isOn && { isShaping: true }), ...(toUnshape.length > 0 && { toUnshape }) };
}

export function withUnshaped(old: Uplinks, nodes: readonly string[]): Uplinks {
  return withShaping(
    old,
    old.isShaping === true,
    old.toUnshape?.filter((name) => !nodes.includes(name)),
  );
}

/**
 * Merges new measurements into the record. A node's rates are the highest that were seen to and from any other node, so
 * no uplink is assumed to be faster than what was measured.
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
    // Entered rates are kept, because a measurement cannot exceed what the other end accepts.
    if (lines[name]?.how === "given" || up.length === 0 || down.length === 0) continue;
    const router = routers.get(name) ?? null;
    lines[name] = { up: best(up), down: best(down), how: "measured", time, router };
  }
  return { ...old, lines, ways };
}

/** Entered rates replace the measurements from and to this node. */
export function withGiven(old: Uplinks, host: string, given: Omit<Line, "how">): Uplinks {
  const ways = old.ways.filter(({ from, to }) => from !== host && to !== host);
  // The connection may have changed, so its samples no longer limit anything.
  const stale = old.samples?.flatMap(({ from, to, mbit }) =>
    [from, to].includes(host) ? { from, to, mbit } : [],
  );
  return {
    ...(stale ? withSamples(old, stale) : old),
    lines: { ...old.lines, [host]: { ...given, how: "given" } },
    ways,
  };
}

/** Drops the entries of hosts that are no longer nodes. */
export function onlyOf(members: readonly string[], known: Uplinks): Uplinks {
  const { lines, ways } = known;
  const isMember = (name: string) => members.includes(name);
  return {
    ...keepSamples(known, ({ from, to }) => isMember(from) && isMember(to)),
    lines: Object.fromEntries(Object.entries(lines).filter(([name]) => isMember(name))),
    ways: ways.filter(({ from, to }) => isMember(from) && isMember(to)),
  };
}

/** One backup saturates a slower link for minutes, and every change in /etc/pve has to wait behind it. */
export const SLOW_MBIT = 100;

/** Formats a rate, such as "36 Mbit/s", "1.5 Mbit/s" or "1.2 Gbit/s". */
export function formatRate(mbit: number): string {
  if (mbit >= 1000) return `${Number((mbit / 1000).toFixed(1))} Gbit/s`;
  return `${Number(mbit.toFixed(mbit < 10 ? 1 : 0))} Mbit/s`;
}

/** Converts "20 Mbit/s", "20 Mbps" and Proxmox's "2.5 MB/s" to 20mbit. "mb/s" could be bits or bytes, and stays. */
export function spellRate(text: string): string {
  const [, number, prefix = "", unit = ""] = /^(\d+(?:\.\d+)?) ?([kmg])([a-z/]+)$/i.exec(text.trim()) ?? [];
  const isBits = /^bits?(?:\/s)?$/i.test(unit) || unit === "bps" || /[kMG]b\/s/.test(text);
  if (number === undefined || (!isBits && unit !== "B/s")) return text;
  return `${isBits ? number : Number(number) * 8}${prefix.toLowerCase()}bit`;
}

/** Parses a rate such as 40mbit or "1 Gbit/s" into Mbit/s. */
export const rateFlag = z
  .string()
  .overwrite(spellRate)
  .regex(/^\d{1,9}(?:\.\d{1,3})?[kmg]bit$/i, "expected a number with a unit, such as 40mbit or 1gbit")
  .transform((text) => Number.parseFloat(text) * (UNITS[text.at(-4)?.toLowerCase() ?? ""] ?? Number.NaN))
  .refine((mbit) => rate.safeParse(mbit).success, "must be between 1mbit and 100gbit");

const UNITS: Readonly<Record<string, number>> = { k: 0.001, m: 1, g: 1000 };

/** Returns the MAC address of the router through which a host reaches the internet. */
export async function readRouter(reader: Reader): Promise<string | null> {
  const ip = async (...args: readonly string[]) =>
    (await reader.run(["ip", "-json", ...args], { timeoutMs: 10_000 })).stdout;
  const [routes, neighbours] = await Promise.all([ip("route", "show", "default"), ip("neigh", "show")]);
  return parseRouter(routes, neighbours);
}

/** Parses the output of `ip -json`. Returns null if there is no router, as with a tunnel to the provider. */
export function parseRouter(routes: string, neighbours: string): string | null {
  const [gateway = ""] = parseGateways(routes);
  return hardwareAddress.safeParse(parseNeighbours(neighbours).get(gateway)).data ?? null;
}
