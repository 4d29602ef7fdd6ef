import { UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import type { Reader } from "../../host/host.ts";
import { RECEIVE_STREAM, SEND_STREAM } from "../../host/programs.ts";
import { isMissing, type RunResult } from "../../host/run.ts";
import { unix } from "../../host/unix-text.ts";

/**
 * This is the last of Proxmox's ports for unencrypted migrations, so a policy that allows those allows the measurement
 * too. The shaper exempts it, because a measurement must see the whole uplink.
 */
export const PROBE_PORT = 60_050;

export interface StreamEnd {
  readonly host: Reader;
  readonly address: string;
}

export interface StreamLimits {
  readonly seconds: number;
  readonly megabytes: number;
}

interface Streamed {
  /** The rate at which payload arrived, or undefined if too little arrived to tell. */
  readonly mbit: number | undefined;
  readonly sentMegabytes: number;
}

/**
 * Sends data from one node to another at full speed. It uses BBR, which also finds the rate of a lossy link
 * (docs/dev/facts/tailscale.md#full-lines). With 0 seconds it only connects. Throws E_BANDWIDTH_PORT if it cannot connect.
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
  const [, count, why] = unix(/^sent (\d+) (\w+)$/m).exec(sent.stdout) ?? [];
  if (count === undefined || received.exitCode !== 0) throw notConnected(from, to, sent, received);
  // On a LAN, everything arrives before a rate can be calculated, which takes at most 0.2 s.
  const atLeast =
    why === "all" && Number(count) >= megabytes * 1e6 && megabytes > 0 ? (megabytes * 8) / 0.2 : undefined;
  return { mbit: arrivalRate(parseSamples(received.stdout)) ?? atLeast, sentMegabytes: Number(count) / 1e6 };
}

/** The sender keeps trying for this long, because the listener is started concurrently over another connection. */
const CONNECT_S = 6;
/** If the RTT grows by this much, the link is certainly saturated and corosync is being delayed. */
const SLOWER_MS = 500;

function notConnected(
  { host: { name: from } }: StreamEnd,
  { host: { name: to } }: StreamEnd,
  ...results: readonly RunResult[]
): UserError {
  const messages = results.map(({ stderr }) => lastLines(stderr)).filter((one) => one !== "");
  const isPerl = results.some(isMissing);
  return new UserError("E_BANDWIDTH_PORT", `cannot connect from ${from} to ${to} on TCP ${PROBE_PORT}`, {
    likely: isPerl
      ? "perl is not installed on one of the two nodes"
      : `the tailnet policy does not allow TCP 60000-60050 between the nodes (${messages.join("; ") || "no response"})`,
    fix: "run tailmox tailnet policy apply, or enter the rates yourself: tailmox bandwidth measure NODE --up RATE --down RATE",
  });
}

/** The payload that had arrived by a time, on the receiver's clock. */
interface Sample {
  readonly ms: number;
  readonly bytes: number;
}

function parseSamples(text: string): Sample[] {
  return [...text.matchAll(unix(/^(\d+) (\d+)$/gm))].map(([, ms, bytes]) => ({
    ms: Number(ms),
    bytes: Number(bytes),
  }));
}

/**
 * Calculates the rate at full speed, as the median over windows in the second half of the stream. A window is 0.3 s, or
 * a quarter of a shorter stream. Returns undefined if almost nothing arrived.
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
 * Providers count whole packets. A packet of 1280 bytes has 1228 bytes of payload, and WireGuard, UDP and IP add 60
 * bytes (docs/dev/facts/tailscale.md#paths).
 */
export const WIRE_SHARE = 1340 / 1228;
