import { UserError } from "../../errors.ts";
import type { Host, Reader } from "../../host/host.ts";
import { parseGateways, parseNeighbours } from "../../host/network.ts";
import { between, hardwareAddress, type Uplinks, type Way } from "../../pve/uplinks.ts";
import { type CorosyncState, readCorosyncState } from "../tune/nodes.ts";
import { type StreamEnd, type StreamLimits, stream, WIRE_SHARE } from "./stream.ts";

/** Long enough for a far line to come to its full speed; a line of 500 Mbit/s and more ends by the amount. */
export const LIMITS: StreamLimits = { seconds: 3, megabytes: 200 };

/** Every direction between two members, of which at least one is among `wanted`. */
export function waysAmong(
  ends: readonly StreamEnd[],
  wanted: readonly string[],
): (readonly [StreamEnd, StreamEnd])[] {
  const isWanted = (...pair: readonly StreamEnd[]) => pair.some(({ host }) => wanted.includes(host.name));
  return ends.flatMap((from) =>
    ends.flatMap((to) => (to !== from && isWanted(from, to) ? [[from, to] as const] : [])),
  );
}

/** No more than this is sent from one to the other: twice what the line is known to carry in that time. */
export function limitsFor(from: string, to: string, lines: Uplinks): StreamLimits {
  const known = between(from, to, lines);
  const megabytes = known === undefined ? LIMITS.megabytes : Math.ceil((2 * known * LIMITS.seconds) / 8);
  return { ...LIMITS, megabytes: Math.min(LIMITS.megabytes, megabytes) };
}

/**
 * Sends over each way, one after the other. Throws E_BANDWIDTH_RING where the ring broke meanwhile, and what `stream`
 * throws.
 */
export async function measureWays(
  here: Reader,
  ways: readonly (readonly [StreamEnd, StreamEnd])[],
  doing: (words: string) => void,
  limitsOf: (from: string, to: string) => StreamLimits,
): Promise<{ ways: Way[]; sentMegabytes: number }> {
  const found: Way[] = [];
  let sentMegabytes = 0;
  const before = await readCorosyncState(here);
  for (const [from, to] of ways) {
    doing(`${from.host.name} to ${to.host.name}`);
    const { mbit, ...sent } = await stream(from, to, limitsOf(from.host.name, to.host.name));
    sentMegabytes += sent.sentMegabytes;
    assertRing(before, await readCorosyncState(here), from, to);
    // What is too slow to be told in this time is the slowest that can be written down.
    const wire = Math.max(1, (mbit ?? 0) * WIRE_SHARE);
    found.push({ from: from.host.name, to: to.host.name, mbit: Number(wire.toFixed(1)) });
  }
  return { ways: found, sentMegabytes };
}

function assertRing(before: CorosyncState, now: CorosyncState, from: StreamEnd, to: StreamEnd): void {
  if (now.ringsFormed === before.ringsFormed && now.quorate) return;
  const way = `${from.host.name} to ${to.host.name}`;
  throw new UserError("E_BANDWIDTH_RING", `the cluster membership changed while measuring from ${way}`, {
    likely: "the measurement saturated the link, and corosync's timeouts are too short to tolerate that",
    fix: "run tailmox tune first, or enter the rates yourself: tailmox bandwidth measure NODE --up RATE --down RATE",
  });
}

/** The hardware address of the router by which a host reaches the internet. */
export async function routerOf(reader: Reader): Promise<string | null> {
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

/** What a change in /etc/pve takes now: the median of five small ones, ms. Undefined without quorum. */
export async function timeWrite(host: Host): Promise<number | undefined> {
  const path = `/etc/pve/tailmox-write-${host.name}`;
  const times = await host.change(
    { what: "time a test write to /etc/pve", undo: `rm ${path}` },
    async (writer) => {
      const write = () =>
        writer.run(["dd", `of=${path}`, "status=none"], { input: "a small change\n", timeoutMs: 20_000 });
      // The first one also makes it.
      const results = [await write()];
      while (results.length < 6 && results.at(-1)?.exitCode === 0) results.push(await write());
      await writer.run(["rm", "-f", path], { timeoutMs: 20_000 });
      return results.every(({ exitCode }) => exitCode === 0)
        ? results.slice(1).map(({ durationMs }) => durationMs)
        : [];
    },
  );
  return times.sort((a, b) => a - b)[Math.floor(times.length / 2)];
}
