import { quantile } from "d3-array";
import type { Reader } from "./host.ts";
import { assertPresent } from "./run.ts";
import { unix } from "./unix-text.ts";

/** The pings to one address, with their round-trip times in the order of the replies. */
export interface Echoes {
  readonly sent: number;
  readonly rttMs: readonly number[];
  /** An error that arrived instead of a reply, such as "Destination Host Prohibited". */
  readonly refusal?: string | undefined;
}

/**
 * Sends `count` pings after one that is not counted, because the first may have to set up the path. It takes `count *
 * intervalMs`, and 2 s more without any reply. Throws E_TOOL_MISSING.
 */
export async function pingHost(
  reader: Reader,
  address: string,
  count: number,
  intervalMs = 200,
): Promise<Echoes> {
  const times = ["-c", String(count + 1), "-i", String(intervalMs / 1000), "-W", "2"];
  const result = await reader.run(["ping", "-n", ...times, address], {
    timeoutMs: count * intervalMs + 6_000,
  });
  const { stdout, stderr } = assertPresent(result, "iputils-ping");
  const rttMs = parseEchoes(stdout).flatMap(({ seq, ms }) => (seq > 1 ? [ms] : []));
  const refusal = parsePingRefusal(stdout, stderr);
  return { sent: count, rttMs, ...(refusal !== undefined && { refusal }) };
}

/** Parses the replies in the output of iputils' ping, which may be that of several processes at once. */
export function parseEchoes(text: string): { address: string; seq: number; ms: number }[] {
  const replies = text.matchAll(unix(/^\d+ bytes from (\S+): icmp_seq=(\d+) .*time=([\d.]+) ms$/gm));
  return [...replies].map(([, address = "", seq, ms]) => ({ address, seq: Number(seq), ms: Number(ms) }));
}

/** The error from a router, the other host or the local kernel, or undefined if there was none. */
export function parsePingRefusal(stdout: string, stderr: string): string | undefined {
  const answered = unix(/^From (\S+) icmp_seq=\d+ (.+)$/m).exec(stdout);
  if (answered) return `${answered[2]} (from ${answered[1]})`;
  return unix(/^ping: (.+)$/m).exec(stderr)?.[1];
}

/** Which packet sizes got through without fragmentation. Sizes are in bytes, including the IP and ICMP headers. */
export interface PacketSizes {
  /** It is undefined if no size got through. */
  readonly largest: number | undefined;
  /** The MTU of this host's own interface, if that is what rejected the larger packets. */
  readonly ownMtu: number | undefined;
}

/**
 * Sends three unfragmentable pings of each size, all sizes concurrently, in at most 3 s. One reply is enough, because
 * random loss says nothing about the MTU. Throws E_TOOL_MISSING.
 */
export async function tryPacketSizes(
  reader: Reader,
  address: string,
  tried: readonly number[],
): Promise<PacketSizes> {
  const answers = await Promise.all(
    tried.map(async (size) => {
      const packets = ["-c", "3", "-i", "0.3", ...unfragmented(size)];
      const result = await reader.run(["ping", "-n", ...packets, address], { timeoutMs: 6_000 });
      const { stdout, stderr } = assertPresent(result, "iputils-ping");
      return { size, passed: parseEchoes(stdout).length > 0, ownMtu: parseOwnMtu(stdout + stderr) };
    }),
  );
  const passed = answers.flatMap((answer) => (answer.passed ? [answer.size] : []));
  return {
    largest: passed.length === 0 ? undefined : Math.max(...passed),
    ownMtu: answers.find(({ ownMtu }) => ownMtu !== undefined)?.ownMtu,
  };
}

/** Parses the MTU from iputils' "ping: local error: message too long, mtu=1200". */
export function parseOwnMtu(text: string): number | undefined {
  const mtu = /local error: message too long, mtu[=: ]+(\d+)/i.exec(text)?.[1];
  return mtu === undefined ? undefined : Number(mtu);
}

/** ping's options for packets of this size that may not be fragmented. The IPv4 and ICMP headers have 28 bytes. */
export function unfragmented(size: number): string[] {
  return ["-W", "2", "-M", "do", "-s", String(size - 28)];
}

/** Statistics of round-trip times, in ms. */
export interface RttFigures {
  readonly median: number;
  readonly p95: number;
  readonly max: number;
  /**
   * The jitter of one direction, as in the latency matrix. If each direction adds a uniform delay of up to this much,
   * 90 % of the round-trip times lie within a range of 1.37 times it. Rare spikes do not count.
   */
  readonly jitter: number;
}

/** Returns undefined for an empty list. */
export function rttFigures(rttMs: readonly number[]): RttFigures | undefined {
  if (rttMs.length === 0) return undefined;
  const [p5 = 0, median = 0, p95 = 0, max = 0] = [0.05, 0.5, 0.95, 1].map((share) => quantile(rttMs, share));
  return { median, p95, max, jitter: (p95 - p5) / 1.37 };
}

/** Estimates the packet loss of one direction from lost pings, assuming that both directions lose equally. */
export function oneWayLoss(sent: number, lost: number): number {
  return 1 - Math.sqrt(1 - lost / sent);
}
