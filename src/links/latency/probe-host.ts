import type { Argv, Reader } from "../../host/host.ts";
import { parseEchoes, unfragmented } from "../../host/ping.ts";
import { assertPresent } from "../../host/run.ts";
import { unix } from "../../host/unix-text.ts";
import type { KnetStats } from "../../pve/corosync/cmap.ts";
import { readLinkStats } from "../../pve/corosync/runtime.ts";
import { formatPath, parseStatus } from "../../tailnet/cli/tailnet.ts";

/** The measurement from one host to another. */
export interface PathProbe {
  /** The number of pings sent. `rttMs` has one entry for each reply. */
  readonly sent: number;
  readonly rttMs: readonly number[];
  /** The largest tested packet size that got through unfragmented, or undefined if none did. */
  readonly mtu: number | undefined;
  /** Tailscale's path to the address, or undefined if it is not a tailnet address. */
  readonly path: string | undefined;
}

export interface HostProbe {
  readonly byAddress: ReadonlyMap<string, PathProbe>;
  /** corosync's link statistics by node ID. The map is empty if corosync is not running. */
  readonly knet: ReadonlyMap<number, KnetStats>;
  /** The package version of libknet, or undefined if it is not installed. */
  readonly libknet: string | undefined;
}

/** Tailscale's MTU, and the size that gets through where that one does not (docs/dev/facts/corosync.md#mtu). */
const MTU_SIZES = [1280, 1200] as const;

/**
 * Measures the links from one host to all addresses concurrently: it wakes the paths, pings, tests packet sizes, and
 * reads the statistics of Tailscale and corosync. Each of these is one command for all addresses, because sshd allows
 * only ten sessions at a time. Pass `awake` for paths that are in constant use. Throws E_TOOL_MISSING without ping.
 */
export async function probeFrom(
  reader: Reader,
  addresses: readonly string[],
  pace: Pace,
  { awake = false } = {},
): Promise<HostProbe> {
  if (!awake) await wakePaths(reader, addresses);
  const [pings, mtu, tailnet, knet, libknet] = await Promise.all([
    sendPings(reader, addresses, pace),
    largestPackets(reader, addresses),
    reader.run(["tailscale", "status", "--json"], { timeoutMs: 10_000 }),
    readLinkStats(reader),
    reader.run(["dpkg-query", "-W", "libknet1*"], { timeoutMs: 10_000 }),
  ]);
  const paths = new Map(parseStatus(tailnet.stdout)?.peers.map(({ address, path }) => [address, path]));
  const byAddress = new Map(
    addresses.map((address): [string, PathProbe] => {
      const path = paths.get(address);
      const seen = pings.get(address) ?? { sent: 0, rttMs: [] };
      return [address, { ...seen, mtu: mtu.get(address), path: path && formatPath(path) }];
    }),
  );
  return { byAddress, knet, libknet: unix(/^libknet1\S*\t(\S+)$/m).exec(libknet.stdout)?.[1] };
}

/**
 * The first packets take a DERP relay while Tailscale looks for a direct path, so they must not be measured
 * (docs/dev/facts/tailscale.md#paths). This takes up to 12 s if nothing responds.
 */
export async function wakePaths(reader: Reader, addresses: readonly string[]): Promise<void> {
  await reader.run([...EACH, "tailscale", "ping", "-c", "3", "--timeout=2s", "{}"], {
    input: addresses.join("\n"),
    timeoutMs: 12_000,
  });
}

/** This runs one process per address, 64 at a time. ping and tailscale name the address in every line of output. */
const EACH = ["xargs", "-P", "64", "-I", "{}"] as const;

async function sendPings(
  reader: Reader,
  addresses: readonly string[],
  { count, intervalMs }: Pace,
): Promise<Map<string, { sent: number; rttMs: number[] }>> {
  const times = ["-c", String(count + 1), "-i", String(intervalMs / 1000), "-W", "3"];
  const argv: Argv = [...EACH, "ping", "-n", ...times, "{}"];
  const result = await reader.run(argv, {
    input: addresses.join("\n"),
    timeoutMs: count * intervalMs + 10_000,
  });
  assertPresent(result, "iputils-ping");
  const seen = Map.groupBy(parseEchoes(result.stdout), ({ address }) => address);
  // xargs exits with 123 if an address did not respond. Any other failure means that the remaining pings were never
  // sent.
  const isWhole = result.exitCode === 0 || result.exitCode === 123;
  return new Map(
    addresses.map((address) => {
      // The first ping is discarded, because it may be slow on an idle path.
      const answers = (seen.get(address) ?? []).filter(({ seq }) => seq > 1);
      const sent = isWhole ? count : Math.max(0, ...answers.map(({ seq }) => seq - 1));
      return [address, { sent, rttMs: answers.map(({ ms }) => ms) }];
    }),
  );
}

async function largestPackets(reader: Reader, addresses: readonly string[]): Promise<Map<string, number>> {
  const found = new Map<string, number>();
  let left = addresses.filter((address) => !address.includes(":"));
  for (const size of MTU_SIZES) {
    // A single packet may be lost by chance, so a failure is retried with two more.
    for (const count of ["1", "2"]) {
      if (left.length === 0) return found;
      const argv: Argv = [...EACH, "ping", "-n", "-c", count, "-i", "0.5", ...unfragmented(size), "{}"];
      const { stdout } = await reader.run(argv, { input: left.join("\n"), timeoutMs: 10_000 });
      for (const { address } of parseEchoes(stdout)) found.set(address, size);
      left = left.filter((address) => !found.has(address));
    }
  }
  return found;
}

/** The number and the interval of the pings from each host to each other host. */
interface Pace {
  readonly count: number;
  readonly intervalMs: number;
}

/**
 * Chooses ten pings per second, or fewer if there are many hosts, so that each host sends less than 80 kbit/s including
 * its replies. With up to 12 hosts, the total including the MTU tests stays below 1 % of 10 Mbit/s.
 */
export function gentlePace(hosts: number, durationMs: number): Pace {
  const intervalMs = Math.ceil(Math.max(100, ((hosts - 1) * 2 * PING_BITS) / BITS_PER_MS));
  return { count: Math.max(2, Math.floor(durationMs / intervalMs)), intervalMs };
}

/** A ping is 84 bytes of IP, padded to 96, plus 60 bytes of WireGuard, UDP and IP headers. */
const PING_BITS = 156 * 8;
const BITS_PER_MS = 80;
