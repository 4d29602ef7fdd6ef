import type { Host } from "../../host/host.ts";
import { type RttFigures, rttFigures } from "../../host/ping.ts";
import type { KnetStats } from "../../pve/corosync/cmap.ts";
import { reachHost } from "../../pve/ssh.ts";
import { gentlePace, type HostProbe, probeFrom, wakePaths } from "./probe-host.ts";
import type { Roster, RosterHost } from "./roster.ts";

/** One direction, measured by its own host; times in ms. */
export interface MeasuredLink {
  readonly from: string;
  readonly to: string;
  readonly sent: number;
  readonly lost: number;
  /** Undefined: no echo came back. */
  readonly rttMs: RttFigures | undefined;
  readonly mtu: number | undefined;
  readonly path: string | undefined;
  /** What corosync on `from` says of this link. */
  readonly knet: KnetStats | undefined;
}

export interface Measurement {
  readonly scope: Roster["scope"];
  /** How long echoes were sent, ms. */
  readonly durationMs: number;
  readonly hosts: readonly (Omit<RosterHost, "here"> & {
    /** Undefined: it measured. Otherwise why its row is unknown. */
    readonly unknown: string | undefined;
    readonly libknet: string | undefined;
  })[];
  /** Of hosts that could be asked, in the order of the hosts. */
  readonly links: readonly MeasuredLink[];
}

/**
 * Every host that can be reached probes every other one, all at once. Takes `durationMs` and 2 to 4 s; up to 20 s more
 * where paths are asleep or hosts do not answer. Changes nothing.
 */
export async function measure(
  here: Host,
  { scope, hosts }: Roster,
  durationMs: number,
  onDone?: (host: string) => void,
): Promise<Measurement> {
  const away = hosts.filter((host) => !host.here).map(({ address }) => address);
  await wakePaths(here, away);
  const pace = gentlePace(hosts.length, durationMs);
  const rows = await Promise.all(
    hosts.map(async (host): Promise<HostProbe | string> => {
      const others = hosts.filter((other) => other !== host).map(({ address }) => address);
      const reached = await reachHost(here, host);
      if (reached.kind === "not reached") return reached.why;
      const probe = await probeFrom(reached.host, others, pace);
      onDone?.(host.name);
      return probe;
    }),
  );
  return {
    scope,
    durationMs: pace.count * pace.intervalMs,
    hosts: hosts.map(({ name, nodeid, address }, place) => {
      const row = rows[place];
      const asked = typeof row === "object" ? row : undefined;
      const unknown = typeof row === "string" ? row : undefined;
      return { name, nodeid, address, unknown, libknet: asked?.libknet };
    }),
    links: hosts.flatMap((from, place) => {
      const row = rows[place];
      if (typeof row !== "object") return [];
      return hosts.filter((to) => to !== from).map((to) => linkOf(from, to, row));
    }),
  };
}

function linkOf(from: RosterHost, to: RosterHost, { byAddress, knet }: HostProbe): MeasuredLink {
  const pings = byAddress.get(to.address);
  const rttMs = pings?.rttMs ?? [];
  const sent = pings?.sent ?? 0;
  return {
    from: from.name,
    to: to.name,
    sent,
    lost: Math.max(0, sent - rttMs.length),
    rttMs: rttFigures(rttMs),
    mtu: pings?.mtu,
    path: pings?.path,
    knet: to.nodeid === undefined ? undefined : knet.get(to.nodeid),
  };
}
