import { askWebClock, type ClockSkew } from "../../host/clock-skew.ts";
import type { Host, TcpAnswer } from "../../host/host.ts";
import { tryTcp } from "../../host/network.ts";
import { type Echoes, type PacketSizes, pingHost, tryPacketSizes } from "../../host/ping.ts";
import { type KnetStats, knetStats, parseCmap } from "../../pve/corosync/cmap.ts";
import { parsePveVersion, readNodeVersion } from "../../pve/node.ts";
import type { Finding, Membership, Obstacle } from "../../pve/types.ts";
import { wakePath, wakeTunnel } from "../../tailnet/cli/ping.ts";
import { type Path, parseStatus } from "../../tailnet/cli/tailnet.ts";
import type { Beacon } from "../discovery/beacon.ts";
import {
  askBeacon,
  type BeaconAnswer,
  type Echo,
  type Ends,
  echoByShell,
} from "../discovery/beacon-client.ts";
import { BEACON_PORTS } from "../discovery/beacon-protocol.ts";
import type { Responder } from "../discovery/beacon-responder.ts";
import type { Contact } from "../discovery/contact.ts";
import type { VisiblePeer } from "../discovery/find.ts";
import {
  clockWarnings,
  ECHOES,
  icmpObstacles,
  icmpWarnings,
  LADDER,
  mtuObstacles,
  mtuWarnings,
  type Named,
  NEEDED_PORTS,
  nameObstacles,
  noPong,
  offline,
  pathWarnings,
  tcpObstacles,
  versionWarnings,
  WAKING_PINGS,
  WEB_PORT,
} from "./checks.ts";
import { judgeUdp, linkWarnings, type UdpResult, udpObstacles, udpUnproven } from "./udp.ts";

/** What was measured between this host and one peer, and what follows from it. */
export type Reach = ProbeResult & Findings;

export interface ReachedPeer {
  readonly node: Pick<VisiblePeer, "name" | "address">;
  readonly reach: Reach;
}

/** What is compared with the peers. */
export interface LocalEnd {
  readonly node: string;
  readonly pve: string;
  readonly address: string;
  readonly place: Membership;
  readonly tag: string;
}

/**
 * Tries all peers at the same time: about 3 s for any number, up to 15 s where much is silent. Changes nothing. Throws
 * E_TOOL_MISSING.
 */
export async function preflight(
  host: Host,
  own: LocalEnd,
  peers: readonly VisiblePeer[],
  beacon: Pick<Beacon, "ask"> | undefined,
  lookByShell: Prober["lookByShell"],
): Promise<ReachedPeer[]> {
  const ask = beacon?.ask ?? ((address: string) => askBeacon(own.address, address));
  const prober: Prober = { host, ask, members: await fellowMembers(host, own), lookByShell };
  const tried = await Promise.all(peers.map(async (node) => ({ node, probe: await tryPeer(prober, node) })));
  return judged(own, tried);
}

/** Judges all of them together, since two may have the same name. */
function judged(
  own: LocalEnd,
  seen: readonly { readonly node: ReachedPeer["node"]; readonly probe: ProbeResult }[],
): ReachedPeer[] {
  const here: Named = { name: "this host", address: own.address, node: own.node };
  const named = seen.map(({ node, probe }) => ({ ...node, node: probe.node }));
  return seen.map(({ node, probe }, index) => {
    const peer = { ...node, node: probe.node };
    const others = [here, ...named.filter((_, other) => other !== index)];
    return { node, reach: { ...probe, ...judge(probe, { tag: own.tag, ownPve: own.pve, peer, others }) } };
  });
}

/** The other members, with what corosync here says of its links to them; none on a host in no cluster. */
async function fellowMembers(host: Host, { place, node }: LocalEnd): Promise<Prober["members"]> {
  if (place.kind !== "member") return new Map();
  const { stdout } = await host.run(["corosync-cmapctl", "-m", "stats"], { timeoutMs: 10_000 });
  const stats = knetStats(parseCmap(stdout));
  const others = place.cluster.members.filter(({ name }) => name !== node);
  return new Map(others.map(({ id, name, link0 }) => [link0, { node: name, knet: stats.get(id) }]));
}

/** What was measured between this host and one peer, not judged yet. */
export interface ProbeResult {
  /** A peer that is offline, or whose tailscaled does not answer, is not tried further. */
  readonly kind: "offline" | "no pong" | "tried";
  readonly path: Path;
  readonly echoes: Echoes;
  readonly packets: PacketSizes;
  readonly ports: ReadonlyMap<number, TcpAnswer>;
  readonly beacon: BeaconAnswer;
  readonly udp: UdpResult;
  readonly knet: KnetStats | undefined;
  readonly clock: ClockSkew | undefined;
  /** Its node name and its version of Proxmox VE, where known. */
  readonly node: string | undefined;
  readonly pve: string | undefined;
}

interface FellowMember {
  readonly node: string;
  /** What corosync here says about its link 0 to it. */
  readonly knet: KnetStats | undefined;
}

export interface Prober {
  readonly host: Host;
  /** Tries UDP to a peer, and asks the tailmox there, if one runs. */
  readonly ask: Beacon["ask"];
  /** Looks at a peer through root's shell there; undefined where there is none. */
  readonly lookByShell: (address: string) => Promise<ShellProbe | undefined>;
  /** The other members of this host's cluster by their address; none where it is in none. */
  readonly members: ReadonlyMap<string, FellowMember>;
}

/** Tries everything to one peer, bounded to 15 s; all peers are tried at once. Throws E_TOOL_MISSING. */
export async function tryPeer(prober: Prober, peer: VisiblePeer): Promise<ProbeResult> {
  const { host } = prober;
  const { address, online } = peer;
  const pongs = await wakePath(host, address, online ? WAKING_PINGS : 1);
  const path = pongs.at(-1)?.path;
  // The control server may be late: a peer counts as off only if it is silent, too, and still listed as offline.
  if (!path && !online && (await isOnlineNow(host, address)))
    return tryPeer(prober, { ...peer, online: true });
  // If the two daemons cannot reach each other, nothing else can: one finding instead of five that follow from it.
  if (!path) return { ...NOTHING, kind: online ? "no pong" : "offline" };
  await wakeTunnel(host, address);
  const ports = new Map(PORTS.map((port) => [port, tryTcp(address, port, SILENCE_MS)]));
  const fellow = prober.members.get(address);
  const knet = fellow?.knet;
  const [echoes, packets, { beacon, byShell }, clock, pve] = await Promise.all([
    pingHost(host, address, ECHOES, 100),
    tryPacketSizes(host, address, LADDER),
    tryUdp(prober, address, knet),
    ports.get(8006)?.then(({ kind }) => (kind === "open" ? askWebClock(address, 8006) : undefined)),
    fellow && readNodeVersion(host, fellow.node, 5_000),
  ]);
  const { facts } = beacon;
  return {
    kind: "tried",
    path,
    echoes,
    packets,
    beacon,
    clock,
    knet,
    ports: new Map(
      await Promise.all([...ports].map(async ([port, answer]) => [port, await answer] as const)),
    ),
    udp: judgeUdp({ beacon, knet, byShell: byShell?.udp }),
    node: facts?.node ?? byShell?.node ?? fellow?.node,
    pve: facts?.pve ?? byShell?.pve ?? pve,
  };
}

/**
 * UDP: answered by the tailmox there; otherwise by an echo service started there over ssh. One after the other: the
 * echo service would answer the first try, and look like a tailmox.
 */
async function tryUdp(
  { ask, lookByShell }: Prober,
  address: string,
  knet: KnetStats | undefined,
): Promise<{ readonly beacon: BeaconAnswer; readonly byShell: ShellProbe | undefined }> {
  const beacon = await ask(address);
  const isOpen = judgeUdp({ beacon, knet }).kind === "unproven";
  return { beacon, byShell: isOpen ? await lookByShell(address) : undefined };
}

async function isOnlineNow(host: Host, address: string): Promise<boolean> {
  const { stdout } = await host.run(["tailscale", "status", "--json"], { timeoutMs: 10_000 });
  return parseStatus(stdout)?.peers.some((peer) => peer.address === address && peer.online) ?? false;
}

/** Two of TCP's own repetitions fit in. */
const SILENCE_MS = 4_000;
const PORTS = [...NEEDED_PORTS, WEB_PORT] as const;

const NOTHING: Omit<ProbeResult, "kind"> = {
  path: { kind: "unknown" },
  echoes: { sent: 0, rttMs: [] },
  packets: { tried: [], largest: undefined, ownMtu: undefined },
  ports: new Map(),
  beacon: { echoes: new Map() },
  udp: { kind: "unproven" },
  knet: undefined,
  clock: undefined,
  node: undefined,
  pve: undefined,
};

/** What follows from what was measured. */
interface Findings {
  /** Does not work. */
  readonly obstacles: readonly Obstacle[];
  /** Could not be tested. */
  readonly unproven: readonly Obstacle[];
  readonly warnings: readonly Finding[];
}

interface Against {
  readonly tag: string;
  readonly peer: Named;
  /** This host and the other peers. */
  readonly others: readonly Named[];
  /** Version of Proxmox VE on this host. */
  readonly ownPve: string;
}

/** Compares what was measured with what a cluster needs. Pure. */
export function judge(probe: ProbeResult, { tag, peer, others, ownPve }: Against): Findings {
  if (probe.kind === "offline") return { obstacles: [offline()], unproven: [], warnings: [] };
  if (probe.kind === "no pong") return { obstacles: [noPong(peer.name)], unproven: [], warnings: [] };
  const { echoes, ports, packets, udp, path, clock, pve, knet } = probe;
  const tcpFine = NEEDED_PORTS.every((port) => ports.get(port)?.kind === "open");
  const pingsRefused = echoes.rttMs.length === 0 && echoes.refusal !== undefined;
  return {
    obstacles: [
      ...icmpObstacles(echoes),
      ...tcpObstacles(ports, pingsRefused),
      ...udpObstacles(udp, { tcpFine, pingsRefused, tag }),
      ...mtuObstacles(packets, echoes.rttMs.length > 0),
      ...nameObstacles(peer, others),
    ],
    unproven: udpUnproven(udp),
    warnings: [
      ...pathWarnings(peer.name, path),
      ...icmpWarnings(echoes),
      ...mtuWarnings(packets),
      ...linkWarnings(knet),
      ...clockWarnings(clock),
      ...versionWarnings(ownPve, pve),
    ],
  };
}

/** What root's shell on a peer shows where no tailmox runs. */
interface ShellProbe {
  /** The answers of an echo service, run there for some seconds; none where it did not start. */
  readonly udp: ReadonlyMap<number, Echo>;
  readonly node: string | undefined;
  readonly pve: string | undefined;
}

/** Looks at a peer through root's shell there, 10 s at most; undefined where there is none. Changes nothing. */
export async function probeBySsh(
  { shell, verdict }: Pick<Contact, "shell" | "verdict">,
  ends: Ends,
  answering: Responder | undefined,
): Promise<ShellProbe | undefined> {
  if (!shell) return undefined;
  // On a member corosync has the port of link 0: no echo service can answer there.
  const ports = BEACON_PORTS.slice(verdict.kind === "member" ? 1 : 0);
  const [udp, name, version] = await Promise.all([
    echoByShell(shell, ends, { from: answering, timeoutMs: 3_000, ports }),
    shell.run(["uname", "-n"], { timeoutMs: 5_000 }),
    shell.run(["pveversion"], { timeoutMs: 10_000 }),
  ]);
  return {
    udp,
    node: name.stdout.trim().split(".")[0] || undefined,
    pve: parsePveVersion(version.stdout)?.version,
  };
}
