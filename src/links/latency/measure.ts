import { type RttFigures, rttFigures } from "../../host/ping.ts";
import type { KnetStats } from "../../pve/corosync/cmap.ts";
import type { Nodes } from "../../pve/nodes.ts";
import { gentlePace, type HostProbe, type PathProbe, probeFrom, wakePaths } from "./probe-host.ts";
import type { Roster, RosterHost } from "./roster.ts";

/** One direction of a link, measured from its `from` end. */
export interface MeasuredLink {
  readonly from: string;
  readonly to: string;
  readonly sent: number;
  readonly lost: number;
  /** This is undefined if no ping was answered. */
  readonly rttMs: RttFigures | undefined;
  readonly mtu: number | undefined;
  readonly path: string | undefined;
  /** corosync's statistics for this link on `from`. */
  readonly knet: KnetStats | undefined;
}

export interface Measurement {
  readonly scope: Roster["scope"];
  /** How long pings were sent. */
  readonly durationMs: number;
  readonly hosts: readonly (Omit<RosterHost, "here"> & {
    /** The reason why this host could not measure its links, or undefined if it did. */
    readonly unknown: string | undefined;
    readonly libknet: string | undefined;
  })[];
  /** The links from the hosts that could be reached, in the order of `hosts`. */
  readonly links: readonly MeasuredLink[];
}

/**
 * Lets every reachable host ping all the others, concurrently. It takes `durationMs` plus 2 to 4 s, and up to 20 s more
 * if paths are idle or hosts do not respond. It changes nothing.
 */
export async function measure(
  cluster: Nodes,
  { scope, hosts }: Roster,
  durationMs: number,
  onDone?: (host: string) => void,
): Promise<Measurement> {
  const away = hosts.filter((host) => !host.here).map(({ address }) => address);
  await wakePaths(cluster.here, away);
  const pace = gentlePace(hosts.length, durationMs);
  const rows = await Promise.all(
    hosts.map(async (host): Promise<HostProbe | string> => {
      const others = hosts.filter((other) => other !== host).map(({ address }) => address);
      const reached = await cluster.tryNode(host);
      if (reached.kind === "not reached") return reached.why;
      const probe = await probeFrom(reached.host, others, pace);
      onDone?.(host.name);
      return probe;
    }),
  );
  return {
    scope,
    durationMs: pace.count * pace.intervalMs,
    hosts: hosts.map(({ name, nodeid, address }, index) => {
      const row = rows[index];
      const asked = typeof row === "object" ? row : undefined;
      const unknown = typeof row === "string" ? row : undefined;
      return { name, nodeid, address, unknown, libknet: asked?.libknet };
    }),
    links: hosts.flatMap((from, index) => {
      const row = rows[index];
      if (typeof row !== "object") return [];
      return hosts.filter((to) => to !== from).map((to) => linkOf(from, to, row));
    }),
  };
}

function linkOf(from: RosterHost, to: RosterHost, { byAddress, knet }: HostProbe): MeasuredLink {
  const stats = to.nodeid === undefined ? undefined : knet.get(to.nodeid);
  return measuredLink(from.name, to.name, byAddress.get(to.address) ?? {}, stats);
}

export function measuredLink(
  from: string,
  to: string,
  { sent = 0, rttMs = [], mtu, path }: Partial<PathProbe>,
  knet?: KnetStats,
): MeasuredLink {
  const lost = Math.max(0, sent - rttMs.length);
  return { from, to, sent, lost, rttMs: rttFigures(rttMs), mtu, path, knet };
}
