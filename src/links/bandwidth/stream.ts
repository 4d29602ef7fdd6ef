import { UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import type { Reader } from "../../host/host.ts";
import { isMissing, type RunResult } from "../../host/run.ts";
import { RECEIVE_STREAM, SEND_STREAM } from "../../host/stream-programs.ts";

/**
 * The last port that Proxmox itself uses for unencrypted migrations, so a policy that lets those through lets this
 * through, too. What shapes a host's line leaves it alone: a measurement has to see the line.
 */
export const PROBE_PORT = 60_050;

export interface StreamEnd {
  readonly host: Reader;
  readonly address: string;
}

/** How much one stream may send. */
export interface StreamLimits {
  readonly seconds: number;
  readonly megabytes: number;
}

interface Streamed {
  /** Payload that arrived, Mbit/s; undefined where too little came to tell. */
  readonly mbit: number | undefined;
  readonly sentMegabytes: number;
  /** It ended early, because the way had become that much slower. */
  readonly isSlowed: boolean;
}

/**
 * Sends from one member to another as fast as it gets through, by BBR, which finds the rate of a line that loses
 * packets, too (docs/facts/tailscale.md#full-lines). With 0 seconds it only connects. Throws E_BANDWIDTH_PORT where no
 * connection comes about.
 */
export async function stream(
  from: StreamEnd,
  to: StreamEnd,
  { seconds, megabytes }: StreamLimits,
): Promise<Streamed> {
  const life = String(CONNECT_S + seconds + 5);
  const timeoutMs = (CONNECT_S + seconds + 15) * 1000;
  const port = String(PROBE_PORT);
  const most = [String(seconds), String(megabytes * 1_000_000), String(SLOWER_MS)];
  const [received, sent] = await Promise.all([
    to.host.run([...RECEIVE_STREAM, to.address, port, from.address, life], { timeoutMs }),
    from.host.run([...SEND_STREAM, to.address, port, String(CONNECT_S), ...most], { timeoutMs }),
  ]);
  const [, count, why] = /^sent (\d+) (\w+)$/m.exec(sent.stdout) ?? [];
  if (count === undefined || received.exitCode !== 0) throw notConnected(from, to, sent, received);
  // On a LAN all of it is there before a rate can be told, which takes 0.2 s at most.
  const atLeast =
    why === "all" && Number(count) >= megabytes * 1e6 && megabytes > 0 ? (megabytes * 8) / 0.2 : undefined;
  return {
    mbit: arrivalRate(parseSamples(received.stdout)) ?? atLeast,
    sentMegabytes: Number(count) / 1e6,
    isSlowed: why === "slowed",
  };
}

/** How long the sender tries: the listener is started at the same time, over another connection. */
const CONNECT_S = 6;
/** A round trip that is so much longer than at first: corosync feels it, and the line is full for certain. */
const SLOWER_MS = 500;

function notConnected(
  { host: { name: from } }: StreamEnd,
  { host: { name: to } }: StreamEnd,
  ...results: readonly RunResult[]
): UserError {
  const words = results.map(({ stderr }) => lastLines(stderr)).filter((one) => one !== "");
  const isPerl = results.some(isMissing);
  return new UserError("E_BANDWIDTH_PORT", `cannot connect from ${from} to ${to} on TCP ${PROBE_PORT}`, {
    likely: isPerl
      ? "perl is not installed on one of the two nodes"
      : `the tailnet policy does not allow TCP 60000-60050 between the nodes (${words.join("; ") || "no response"})`,
    fix: "run tailmox tailnet policy apply, or enter the rates yourself: tailmox bandwidth measure NODE --up RATE --down RATE",
  });
}

/** Payload that had arrived by then; time in ms of any one clock. */
interface Sample {
  readonly ms: number;
  readonly bytes: number;
}

function parseSamples(text: string): Sample[] {
  return [...text.matchAll(/^(\d+) (\d+)$/gm)].map(([, ms, bytes]) => ({
    ms: Number(ms),
    bytes: Number(bytes),
  }));
}

/**
 * The rate at which it arrived once the stream was at full speed: the median over windows of 0.3 s, or of a
 * quarter of a shorter stream, in the later half of the time. Undefined where next to nothing came.
 */
export function arrivalRate(samples: readonly Sample[]): number | undefined {
  const [first, last] = [samples[0], samples.at(-1)];
  if (!first || !last || last.ms - first.ms < 100) return undefined;
  const wholeMs = last.ms - first.ms;
  const windowMs = Math.min(300, wholeMs / 4);
  const rates = samples.flatMap((start) => {
    const end = samples.find(({ ms }) => ms >= start.ms + windowMs);
    if (start.ms < first.ms + wholeMs / 2 || !end) return [];
    return [((end.bytes - start.bytes) * 8) / 1000 / (end.ms - start.ms)];
  });
  return rates.sort((a, b) => a - b)[Math.floor(rates.length / 2)];
}

/**
 * Of a packet of 1280 bytes 1228 are payload; around it lie 60 of WireGuard, UDP and IP (docs/facts/tailscale.md#paths).
 * What a provider counts is the whole.
 */
export const WIRE_SHARE = 1340 / 1228;
