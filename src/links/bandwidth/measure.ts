import { UserError } from "../../errors.ts";
import type { Reader } from "../../host/host.ts";
import { type CorosyncState, readCorosyncState } from "../../pve/corosync/runtime.ts";
import { between, type Uplinks, type Way } from "../../state/uplinks.ts";
import { type StreamEnd, type StreamLimits, stream, WIRE_SHARE } from "./stream.ts";

/** 3 s lets a long-distance stream reach full speed. From about 500 Mbit/s on, the size limit ends it first. */
export const LIMITS: StreamLimits = { seconds: 3, megabytes: 200 };

/** Lists each direction between two nodes of which at least one is in `wanted`. */
export function waysAmong(
  ends: readonly StreamEnd[],
  wanted: readonly string[],
): (readonly [StreamEnd, StreamEnd])[] {
  const isWanted = (...pair: readonly StreamEnd[]) => pair.some(({ host }) => wanted.includes(host.name));
  return ends.flatMap((from) =>
    ends.flatMap((to) => (to !== from && isWanted(from, to) ? [[from, to] as const] : [])),
  );
}

/** Limits a transfer to twice what the link is known to carry in that time. */
export function limitsFor(from: string, to: string, uplinks: Uplinks): StreamLimits {
  const known = between(from, to, uplinks);
  const megabytes = known === undefined ? LIMITS.megabytes : Math.ceil((2 * known * LIMITS.seconds) / 8);
  return { ...LIMITS, megabytes: Math.min(LIMITS.megabytes, megabytes) };
}

/**
 * Measures the directions one after another. Throws E_BANDWIDTH_RING if the membership changes meanwhile, or
 * E_BANDWIDTH_PORT.
 */
export async function measureWays(
  here: Reader,
  ways: readonly (readonly [StreamEnd, StreamEnd])[],
  limitsOf: (from: string, to: string) => StreamLimits,
  onProgress?: (message: string) => void,
): Promise<{ ways: Way[]; sentMegabytes: number }> {
  const found: Way[] = [];
  let sentMegabytes = 0;
  const before = await readCorosyncState(here);
  for (const [from, to] of ways) {
    onProgress?.(`${from.host.name} to ${to.host.name}`);
    const { mbit, ...sent } = await stream(from, to, limitsOf(from.host.name, to.host.name));
    sentMegabytes += sent.sentMegabytes;
    assertRing(before, await readCorosyncState(here), from, to);
    // A link that is too slow to measure gets the lowest rate that can be recorded.
    const wire = Math.max(1, (mbit ?? 0) * WIRE_SHARE);
    found.push({ from: from.host.name, to: to.host.name, mbit: Number(wire.toFixed(1)) });
  }
  return { ways: found, sentMegabytes };
}

/** Measures from this node to another one, and then back. */
export async function measureLink(here: StreamEnd, there: StreamEnd, limits: StreamLimits): Promise<Way[]> {
  const both = waysAmong([here, there], [here.host.name]);
  return (await measureWays(here.host, both, () => limits)).ways;
}

function assertRing(before: CorosyncState, now: CorosyncState, from: StreamEnd, to: StreamEnd): void {
  if (now.ringsFormed === before.ringsFormed && now.quorate) return;
  const way = `${from.host.name} to ${to.host.name}`;
  throw new UserError("E_BANDWIDTH_RING", `the cluster membership changed while measuring from ${way}`, {
    likely: "the measurement saturated the link, and corosync's timeouts are too short to tolerate that",
    fix: "run tailmox tune first, or enter the rates yourself: tailmox bandwidth measure NODE --up RATE --down RATE",
  });
}
