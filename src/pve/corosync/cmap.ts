import { rememberLast } from "../../host/remember-last.ts";
import { trim, unix } from "../../host/unix-text.ts";

/** The output of `corosync-cmapctl`, as unconverted values by key. */
export type Cmap = ReadonlyMap<string, string>;

/** Parses lines of the form `KEY (TYPE) = VALUE`, and ignores all others (docs/dev/facts/corosync.md#cmap). */
export const parseCmap = rememberLast((text: string): Cmap => {
  return new Map(
    [...text.matchAll(unix(/^(\S+) \(\w+\) = (.*)$/gm))].map(([, key = "", value = ""]) => [
      key,
      trim(value),
    ]),
  );
}, 8);

/** The statistics of one link since corosync started. */
export interface KnetStats {
  readonly connected: boolean;
  /** Whether another link to the same node is up. */
  readonly hasSecond?: true;
  /** The mean round-trip time of up to 2048 pings, or undefined before the first one. */
  readonly rttMs: number | undefined;
  /** The shortest round-trip time. */
  readonly bestRttMs: number | undefined;
  /** How often the link has gone down. */
  readonly downs: number;
  /** The payload of one packet, in bytes. It is 469 until the MTU has been discovered. */
  readonly dataMtu: number;
}

/** Returns the numbers of the links that have statistics, in ascending order, by node ID. */
export function linksWithStats(stats: Cmap): ReadonlyMap<number, readonly number[]> {
  const found = new Map<number, number[]>();
  for (const key of stats.keys()) {
    const [, id, link] = /^stats\.knet\.node(\d+)\.link([0-7])\./.exec(key) ?? [];
    const links = found.get(Number(id)) ?? [];
    if (id !== undefined && !links.includes(Number(link)))
      found.set(Number(id), [...links, Number(link)].sort());
  }
  return found;
}

/** Returns the statistics of the first link to each other node, by node ID. */
export function knetStats(stats: Cmap): ReadonlyMap<number, KnetStats> {
  const found = new Map<number, KnetStats>();
  for (const [id, [first, ...others]] of linksWithStats(stats)) {
    if (!stats.has(`stats.knet.node${id}.link${first}.connected`)) continue;
    const figure = (name: string, link = first) =>
      Number(stats.get(`stats.knet.node${id}.link${link}.${name}`) ?? 0);
    // The node's entry for itself is a loopback link, which has this MTU (docs/dev/facts/corosync.md#cmap).
    if (figure("mtu") === 65_535) continue;
    const isSampled = figure("latency_samples") > 0;
    found.set(id, {
      connected: figure("connected") === 1,
      ...(others.some((link) => figure("connected", link) === 1) && { hasSecond: true }),
      // knet counts in microseconds.
      rttMs: isSampled ? figure("latency_ave") / 1000 : undefined,
      bestRttMs: isSampled ? figure("latency_min") / 1000 : undefined,
      // The counter includes the time before the link first came up.
      downs: Math.max(0, figure("down_count") - 1),
      dataMtu: figure("mtu"),
    });
  }
  return found;
}
