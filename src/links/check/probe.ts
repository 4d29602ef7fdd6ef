import type { Finding, Obstacle } from "../../cluster/peers.ts";
import { askWebClock, type ClockSkew } from "../../host/clock-skew.ts";
import type { Host, TcpAnswer } from "../../host/host.ts";
import { type Echoes, type PacketSizes, pingHost, tryPacketSizes } from "../../host/ping.ts";
import type { KnetStats } from "../../pve/corosync/cmap.ts";
import { readLinkStats } from "../../pve/corosync/runtime.ts";
import { parsePveVersion, readNodeVersion } from "../../pve/node.ts";
import type { Membership } from "../../pve/types.ts";
import { wakePath, wakeTunnel } from "../../tailnet/cli/ping.ts";
import { type Path, parseStatus } from "../../tailnet/cli/tailnet.ts";
import type { AskedPeer } from "../discovery/ask.ts";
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
  saturation,
  tcpObstacles,
  versionWarnings,
  WAKING_PINGS,
  WEB_PORT,
} from "./checks.ts";
import { judgeUdp, linkWarnings, type UdpResult, udpObstacles, udpUnproven } from "./udp.ts";

/** The measurements between this host and one peer, and the findings that follow from them. */
export type Reach = ProbeResult & Findings;

export interface ReachedPeer {
  readonly node: Pick<VisiblePeer, "name" | "address">;
  readonly reach: Reach;
}

/** The facts about this host that are compared with those of the peers. */
export interface LocalEnd {
  readonly node: string;
  readonly pve: string;
  readonly address: string;
  readonly membership: Membership;
  readonly tag: string;
  /** Equal node names are no obstacle, because a host is renamed when it joins. */
  readonly canRename?: boolean;
}

/**
 * Tests all peers concurrently, which takes about 3 s, or up to 15 s if many probes time out. It changes nothing.
 * Throws E_TOOL_MISSING.
 */
export async function preflight(
  host: Host,
  own: LocalEnd,
  peers: readonly VisiblePeer[],
  beacon: Beacon | undefined,
  asked: readonly AskedPeer[],
): Promise<ReachedPeer[]> {
  const ask = beacon?.ask ?? ((address: string) => askBeacon(own.address, address));
  const probeByShell = async (peer: string) => {
    const contact = asked.find(({ address }) => address === peer)?.contact;
    return contact && probeBySsh(contact, { own: own.address, peer }, beacon?.answering);
  };
  const prober: Prober = { host, ask, members: await otherNodes(host, own), probeByShell };
  const tried = await Promise.all(peers.map(async (node) => ({ node, probe: await tryPeer(prober, node) })));
  return judged(own, tried);
}

/** The peers are judged together, because two of them may have the same name. */
function judged(
  own: LocalEnd,
  seen: readonly { readonly node: ReachedPeer["node"]; readonly probe: ProbeResult }[],
): ReachedPeer[] {
  const here: Named = { name: "this host", address: own.address, node: own.node };
  const named = seen.map(({ node, probe }) => ({ ...node, node: probe.node }));
  return seen.map(({ node, probe }, index) => {
    const peer = { ...node, node: own.canRename ? undefined : probe.node };
    const others = [here, ...named.filter((_, other) => other !== index)];
    return { node, reach: { ...probe, ...judge(probe, { tag: own.tag, ownPve: own.pve, peer, others }) } };
  });
}

/** Lists the other nodes of this host's cluster, if any, with the local corosync's statistics for each link. */
async function otherNodes(host: Host, { membership, node }: LocalEnd): Promise<Prober["members"]> {
  if (membership.kind !== "member") return new Map();
  const stats = await readLinkStats(host);
  const others = membership.cluster.members.filter(({ name }) => name !== node);
  return new Map(others.map(({ id, name, link0 }) => [link0, { node: name, knet: stats.get(id) }]));
}

/** The raw measurements between this host and one peer. */
export interface ProbeResult {
  /** A peer that is offline, or whose tailscaled does not respond, gets no further tests. */
  readonly kind: "offline" | "no pong" | "tried";
  readonly path: Path;
  readonly echoes: Echoes;
  readonly packets: PacketSizes;
  readonly ports: ReadonlyMap<number, TcpAnswer>;
  readonly beacon: BeaconAnswer;
  readonly udp: UdpResult;
  readonly knet: KnetStats | undefined;
  readonly clock: ClockSkew | undefined;
  /** The peer's node name and its version of Proxmox VE, if known. */
  readonly node: string | undefined;
  readonly pve: string | undefined;
}

interface OtherNode {
  readonly node: string;
  /** The local corosync's statistics for link 0 to that node. */
  readonly knet: KnetStats | undefined;
}

export interface Prober {
  readonly host: Host;
  /** Tests UDP to a peer, and queries tailmox if it is running there. */
  readonly ask: Beacon["ask"];
  /** Probes a peer over SSH. Returns undefined if root cannot log in. */
  readonly probeByShell: (address: string) => Promise<ShellProbe | undefined>;
  /** The other nodes of this host's cluster, by address. */
  readonly members: ReadonlyMap<string, OtherNode>;
}

/** Runs all tests against one peer, in at most 15 s. Throws E_TOOL_MISSING. */
export async function tryPeer(prober: Prober, peer: VisiblePeer): Promise<ProbeResult> {
  const { host } = prober;
  const { address, online } = peer;
  const pongs = await wakePath(host, address, online ? WAKING_PINGS : 1);
  const path = pongs.at(-1)?.path;
  // The control server may lag, so a peer counts as offline only if it is silent and is still listed as offline.
  if (!path && !online && (await isOnlineNow(host, address)))
    return tryPeer(prober, { ...peer, online: true });
  // If the two daemons cannot reach each other, nothing else can, so one finding replaces the five that would follow.
  if (!path) return { ...NOTHING, kind: online ? "no pong" : "offline" };
  await wakeTunnel(host, address);
  const ports = new Map(PORTS.map((port) => [port, host.tryTcp(address, port, SILENCE_MS)]));
  const otherNode = prober.members.get(address);
  const knet = otherNode?.knet;
  const [echoes, packets, { beacon, byShell }, clock, pve] = await Promise.all([
    pingHost(host, address, ECHOES, 100),
    tryPacketSizes(host, address, LADDER),
    tryUdp(prober, address, knet),
    ports.get(8006)?.then(({ kind }) => (kind === "open" ? askWebClock(address, 8006) : undefined)),
    otherNode && readNodeVersion(host, otherNode.node, 5_000),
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
    node: facts?.node ?? byShell?.node ?? otherNode?.node,
    pve: facts?.pve ?? byShell?.pve ?? pve,
  };
}

/**
 * Tests UDP against tailmox on the peer, and otherwise against an echo service started over SSH. The tests run in
 * sequence, because the echo service would answer the first one and be mistaken for tailmox.
 */
async function tryUdp(
  { ask, probeByShell }: Prober,
  address: string,
  knet: KnetStats | undefined,
): Promise<{ readonly beacon: BeaconAnswer; readonly byShell: ShellProbe | undefined }> {
  const beacon = await ask(address);
  const isOpen = judgeUdp({ beacon, knet }).kind === "unproven";
  return { beacon, byShell: isOpen ? await probeByShell(address) : undefined };
}

async function isOnlineNow(host: Host, address: string): Promise<boolean> {
  const { stdout } = await host.run(["tailscale", "status", "--json"], { timeoutMs: 10_000 });
  return parseStatus(stdout)?.peers.some((peer) => peer.address === address && peer.online) ?? false;
}

/** This leaves time for two TCP retransmissions. */
const SILENCE_MS = 4_000;
const PORTS = [...NEEDED_PORTS, WEB_PORT] as const;

const NOTHING: Omit<ProbeResult, "kind"> = {
  path: { kind: "unknown" },
  echoes: { sent: 0, rttMs: [] },
  packets: { largest: undefined, ownMtu: undefined },
  ports: new Map(),
  beacon: { echoes: new Map() },
  udp: { kind: "unproven" },
  knet: undefined,
  clock: undefined,
  node: undefined,
  pve: undefined,
};

interface Findings {
  /** The checks that failed. */
  readonly obstacles: readonly Obstacle[];
  /** The checks that could not be completed. */
  readonly unproven: readonly Obstacle[];
  readonly warnings: readonly Finding[];
}

interface Against {
  readonly tag: string;
  readonly peer: Named;
  /** This host and the other peers. */
  readonly others: readonly Named[];
  /** The version of Proxmox VE on this host. */
  readonly ownPve: string;
}

/** Compares the measurements with the requirements of a cluster. */
export function judge(probe: ProbeResult, { tag, peer, others, ownPve }: Against): Findings {
  if (probe.kind === "offline") return { obstacles: [offline()], unproven: [], warnings: [] };
  if (probe.kind === "no pong") return { obstacles: [noPong(peer.name)], unproven: [], warnings: [] };
  const { echoes, ports, packets, udp, path, clock, pve, knet } = probe;
  const tcpFine = NEEDED_PORTS.every((port) => ports.get(port)?.kind === "open");
  const pingsRefused = echoes.rttMs.length === 0 && echoes.refusal !== undefined;
  const tooSmall = mtuObstacles(packets, echoes.rttMs.length > 0, knet !== undefined);
  const failed = [
    ...icmpObstacles(echoes),
    ...tcpObstacles(ports, pingsRefused),
    ...udpObstacles(udp, { tcpFine, pingsRefused, tag }),
    ...tooSmall,
  ];
  const cause = failed.length > 0 && saturation(echoes);
  return {
    obstacles: [...(cause ? [cause] : failed), ...nameObstacles(peer, others)],
    unproven: udpUnproven(udp),
    warnings: [
      ...pathWarnings(peer.name, path),
      ...icmpWarnings(echoes),
      ...(tooSmall.length > 0 ? [] : mtuWarnings(packets)),
      ...linkWarnings(knet),
      ...clockWarnings(clock),
      ...versionWarnings(ownPve, pve),
    ],
  };
}

/** What SSH reveals about a peer on which tailmox is not running. */
interface ShellProbe {
  /** The replies of a temporary echo service on the peer. The map is empty if the service did not start. */
  readonly udp: ReadonlyMap<number, Echo>;
  readonly node: string | undefined;
  readonly pve: string | undefined;
}

/** Probes a peer over SSH, for at most 10 s, without changing anything. Returns undefined if root cannot log in. */
async function probeBySsh(
  { shell, verdict }: Pick<Contact, "shell" | "verdict">,
  ends: Ends,
  answering: Responder | undefined,
): Promise<ShellProbe | undefined> {
  if (!shell) return undefined;
  // On a cluster node, corosync holds the port of link 0, so the echo service cannot use it.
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
