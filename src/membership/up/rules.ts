import { findPeer, type Peer } from "../../cluster/peers.ts";
import { awayIn, cannotDoWithout, isWhole, withoutAway } from "../../cluster/planned-absence.ts";
import type { UserError } from "../../errors.ts";
import { compareAddresses, inTailnetRange } from "../../ip.ts";
import { isConfirmed } from "../../links/index.ts";
import { majorityOf } from "../../pve/quorum.ts";
import {
  type ClusterNode,
  type ClusterStatus,
  isSameCluster,
  type Membership,
  sameName,
} from "../../pve/types.ts";

interface DecideOptions {
  /** Creates the cluster on this host, even if another host would be elected. */
  readonly create?: boolean;
  /** The name or address of the peer to join through. */
  readonly join?: string | undefined;
  /** The names or addresses of peers that may be unknown or unreachable when the cluster is created. */
  readonly without?: readonly string[];
  /** Nobody reviews the plan, so a node that no other host confirms must be named with `join`. */
  readonly unattended?: boolean;
}

/** What this host should do, or why it must do nothing. */
export type Decision =
  | { readonly kind: "already member"; readonly cluster: ClusterStatus }
  | {
      readonly kind: "create";
      readonly why: string;
      readonly alone: boolean;
      /** The peers that are ignored, as --without requested. */
      readonly without: readonly Peer[];
    }
  | {
      readonly kind: "join";
      readonly cluster: ClusterStatus;
      readonly through: Peer;
      /** Whether the user or another host confirms that `through` is in this cluster. */
      readonly confirmed: boolean;
      /** This host's own provisional cluster, which is dissolved first. */
      readonly leaves?: ClusterStatus;
    }
  /** The cluster lists this standalone host, because an earlier join was rolled back only here. */
  | { readonly kind: "own entry"; readonly cluster: ClusterStatus; readonly through: Peer }
  | {
      readonly kind: "not founder";
      readonly founder: Founder;
      readonly why: string;
      /** The peers that elect a different founder. */
      readonly dissent: readonly Peer[];
    }
  | {
      readonly kind: "refused";
      readonly refusal: Refusal;
      /** The further reasons against a join. */
      readonly more?: readonly Refusal[];
      /** The join that is refused, if a node could be asked what else stands in its way. */
      readonly join?: Extract<Decision, { kind: "join" }>;
    };

interface Founder {
  readonly name: string;
  readonly address: string;
}

export type Refusal =
  | { readonly why: "other cluster"; readonly own: ClusterStatus; readonly other: ClusterStatus }
  | {
      readonly why: "address changed";
      readonly cluster: ClusterStatus;
      readonly listed: string;
      readonly now: string;
    }
  | { readonly why: "own lan cluster"; readonly cluster: ClusterStatus; readonly listed: string }
  | { readonly why: "peer not found"; readonly wanted: string }
  | { readonly why: "peer standalone"; readonly peer: Peer }
  | { readonly why: "peers unknown"; readonly peers: readonly Peer[] }
  | { readonly why: "several clusters"; readonly clusters: readonly ClusterStatus[] }
  | { readonly why: "other founder"; readonly founder: Founder; readonly dissent: readonly Peer[] }
  | { readonly why: "ceph"; readonly cluster: ClusterStatus }
  | { readonly why: "name taken"; readonly cluster: ClusterStatus; readonly listed: ClusterNode }
  | { readonly why: "qdevice"; readonly cluster: ClusterStatus; readonly node?: string }
  | { readonly why: "cluster not whole"; readonly cluster: ClusterStatus }
  | { readonly why: "member away"; readonly error: UserError }
  | { readonly why: "half moved"; readonly cluster: ClusterStatus }
  | { readonly why: "more links"; readonly cluster: ClusterStatus; readonly links: number }
  | { readonly why: "lan cluster"; readonly cluster: ClusterStatus; readonly links: readonly string[] }
  | { readonly why: "link0 elsewhere"; readonly cluster: ClusterStatus; readonly links: readonly string[] }
  | { readonly why: "no shell"; readonly peer: Peer }
  | { readonly why: "unconfirmed"; readonly peer: Peer; readonly cluster: ClusterStatus }
  | { readonly why: "peers unreachable"; readonly peers: readonly Peer[] };

/** Decides what `up` does, as a pure function of the facts. A peer that did not respond never counts as standalone. */
export function decide(own: LocalHost, peers: readonly Peer[], options: DecideOptions): Decision {
  if (own.place.kind === "member") return asMember(own, own.place.cluster, peers, options);
  if (options.join !== undefined) return joinNamed(own, peers, options.join);
  // A cluster that only one host claims to have does not block a cluster that several hosts confirm.
  const confirmed = survivingClusters(clustersOf(peers.filter((peer) => isConfirmed(peer, peers))));
  const clusters = confirmed.length > 0 ? confirmed : survivingClusters(clustersOf(peers));
  if (clusters.length > 1) return refuse({ why: "several clusters", clusters });
  const [cluster] = clusters;
  return cluster ? joinOrRefuse(own, peers, cluster, options) : electFounder(own, own.place, peers, options);
}

/** Returns the tailnet address of the founder that this decision elects, if any. */
export function electedBy(own: Pick<LocalHost, "address">, decision: Decision): string | undefined {
  if (decision.kind === "create") return own.address;
  return decision.kind === "not founder" ? decision.founder.address : undefined;
}

function asMember(
  own: LocalHost,
  cluster: ClusterStatus,
  peers: readonly Peer[],
  options: DecideOptions,
): Decision {
  const elsewhere = linkElsewhere(own, cluster);
  if (elsewhere) return refuse(elsewhere);
  const settled = { kind: "already member", cluster } as const;
  if (options.join !== undefined) {
    const named = findPeer(peers, options.join);
    if (named?.verdict.kind !== "member" || isSameCluster(named.verdict.cluster, cluster)) return settled;
    const other = named.verdict.cluster;
    if (!cluster.provisional) return refuse({ why: "other cluster", own: cluster, other });
    return leaving(cluster, joinOrRefuse(own, peers, other, { named }));
  }
  if (!cluster.provisional) return settled;
  // This host does not give up its own cluster for one that only a single host reports.
  const believed = peers.filter((peer) => isConfirmed(peer, peers));
  const others = clustersOf(believed).filter((other) => !isSameCluster(other, cluster));
  const clusters = survivingClusters([cluster, ...others]);
  const [other] = clusters;
  if (!other || clusters.includes(cluster)) return settled;
  if (clusters.length > 1) return refuse({ why: "several clusters", clusters });
  return leaving(cluster, joinOrRefuse(own, peers, other));
}

function leaving(leaves: ClusterStatus, decision: Decision): Decision {
  return decision.kind === "join" ? { ...decision, leaves } : decision;
}

function joinNamed(own: LocalHost, peers: readonly Peer[], wanted: string): Decision {
  const peer = findPeer(peers, wanted);
  if (!peer) return refuse({ why: "peer not found", wanted });
  if (peer.verdict.kind === "unknown") return refuse({ why: "peers unknown", peers: [peer] });
  if (peer.verdict.kind === "standalone") return refuse({ why: "peer standalone", peer });
  return joinOrRefuse(own, peers, peer.verdict.cluster, { named: peer });
}

function refuse(refusal: Refusal): Decision {
  return { kind: "refused", refusal };
}

/**
 * Sorts the host with the most to lose first. The founder's guests are unaffected, whereas those of a joining host may
 * have to be stopped and renumbered.
 */
export function byGuests(a: Standalone, b: Standalone): number {
  return (b.running ?? 0) - (a.running ?? 0) || b.guests - a.guests;
}

/**
 * Elects the host that creates the cluster. Every peer must be known to be standalone, and must elect the same host.
 */
function electFounder(
  own: LocalHost,
  membership: Standalone,
  peers: readonly Peer[],
  { create: isForced = false, without: names = [] }: DecideOptions,
): Decision {
  const stray = names.find((name) => findPeer(peers, name) === undefined);
  if (stray !== undefined) return refuse({ why: "peer not found", wanted: stray });
  const named = names.map((name) => findPeer(peers, name));
  // A peer that responds takes part despite --without, because it holds an election of its own.
  const without = peers.filter((peer) => named.includes(peer) && !(isKnown(peer) && isReached(peer)));
  const voters = peers.filter((peer) => !without.includes(peer));
  const unknown = voters.filter((peer) => !isKnown(peer));
  if (unknown.length > 0) return refuse({ why: "peers unknown", peers: unknown });
  const self = { name: own.node, address: own.address, membership };
  const [founder = self] = [self, ...voters.map(candidate)].sort(
    (a, b) => byGuests(a.membership, b.membership) || compareAddresses(a.address, b.address),
  );
  const isOwn = founder.address === own.address;
  const why = founder.membership.running
    ? "it has the most running guests"
    : founder.membership.guests
      ? "it has the most guests"
      : "it has the lowest tailnet address";
  const elected: Founder = { name: founder.name, address: founder.address };
  const dissent = voters.filter(({ elects }) => elects !== undefined && elects !== elected.address);
  const waits = !isOwn && !isForced;
  // A host that waits for the founder does not need to reach the other hosts yet.
  const matter = waits ? voters.filter(({ address }) => address === elected.address) : voters;
  const unreachable = matter.filter((peer) => !isReached(peer));
  if (unreachable.length > 0) return refuse({ why: "peers unreachable", peers: unreachable });
  if (waits) return { kind: "not founder", founder: elected, why, dissent };
  if (dissent.length > 0 && !isForced) return refuse({ why: "other founder", founder: elected, dissent });
  const create = { kind: "create", alone: peers.length === 0, without } as const;
  if (!isOwn) return { ...create, why: "--create was given" };
  return { ...create, why: create.alone ? "no other host is visible" : why };
}

function isKnown({ verdict }: Peer): boolean {
  return verdict.kind !== "unknown";
}

function isReached({ obstacles }: Peer): boolean {
  return obstacles.length === 0;
}

function candidate({ name, address, verdict }: Peer) {
  const membership: Standalone = verdict.kind === "standalone" ? verdict : { kind: "standalone", guests: 0 };
  return { name, address, membership };
}

type Standalone = Extract<Membership, { kind: "standalone" }>;

/** Joins the cluster through the named peer, or else through the nearest node that this host can log in to. */
function joinOrRefuse(
  own: LocalHost,
  peers: readonly Peer[],
  cluster: ClusterStatus,
  { named, unattended = false }: { readonly named?: Peer; readonly unattended?: boolean } = {},
): Decision {
  const there = withoutAway(cluster);
  const members = peers.filter((peer) => there.members.some((member) => member.link0 === peer.address));
  const through = named ?? nearest(members.filter(({ shell, hostKey }) => shell && hostKey !== undefined));
  const listed = cluster.members.find((member) => sameName(member.name, own.node));
  // No other host can have this tailnet address. This is checked before the votes, because the stale entry itself may
  // be the reason why there is no quorum.
  if (listed?.link0 === own.address) {
    return through
      ? { kind: "own entry", cluster, through }
      : refuse({ why: "peers unknown", peers: members });
  }
  // The old node of this name would also be reported as offline and invisible, and its guests as conflicts.
  if (listed) {
    const more = own.ceph ? [{ why: "ceph", cluster } as const] : [];
    return { kind: "refused", refusal: { why: "name taken", cluster, listed }, more };
  }
  const isOffline = (address: string) => cluster.members.some((one) => one.link0 === address && !one.online);
  const online = { ...there, members: there.members.filter(({ link0 }) => !isOffline(link0)) };
  const [refusal, ...more] = [
    ...clusterRefusals(own, cluster, members.length === 0),
    isWhole(cluster) && cluster.qdevice ? withoutQdeviceVote(members) : undefined,
    unattended && !named ? unconfirmed(members, peers, cluster) : undefined,
    // A node that is offline has been reported already.
    ...(isWhole(cluster) || members.length === 0
      ? connectivityRefusals(members, there)
      : connectivityRefusals(
          members.filter(({ address }) => !isOffline(address)),
          online,
        )),
  ].filter((one) => one !== undefined);
  const joinThrough = (node: Peer) =>
    ({
      kind: "join",
      cluster,
      through: node,
      confirmed: node === named || isConfirmed(node, peers),
    }) as const;
  if (!refusal) return through ? joinThrough(through) : refuse({ why: "peers unknown", peers: members });
  // The nodes of a cluster on a LAN are not among `members`.
  const asked = [through, ...peers].find(
    (peer) => peer?.shell && peer.verdict.kind === "member" && isSameCluster(peer.verdict.cluster, cluster),
  );
  return { kind: "refused", refusal, more, ...(asked && { join: joinThrough(asked) }) };
}

/** Returns the properties of the cluster and of this host that prevent a join. The move off a LAN deals with links. */
function clusterRefusals(own: LocalHost, cluster: ClusterStatus, isOnLan: boolean): (Refusal | undefined)[] {
  const { links = 1 } = cluster;
  const error = cannotDoWithout(cluster, "join");
  const areOnline = cluster.quorate && withoutAway(cluster).members.every(({ online }) => online);
  // The QDevice's vote keeps the quorum during a join, and changing it afterwards needs all nodes.
  const isQdeviceUnfit = cluster.qdevice && areOnline && (!isWhole(cluster) || awayIn(cluster).length > 0);
  return [
    own.ceph ? { why: "ceph", cluster } : undefined,
    cluster.halfMoved ? { why: "half moved", cluster } : undefined,
    // The join removes further links, which a node that is away would miss.
    links > 1 && !isOnLan && !cluster.halfMoved && awayIn(cluster).length > 0
      ? { why: "more links", cluster, links }
      : undefined,
    isQdeviceUnfit ? { why: "qdevice", cluster } : undefined,
    isWhole(cluster) || isQdeviceUnfit ? undefined : { why: "cluster not whole", cluster },
    error && { why: "member away", error },
  ];
}

/** Each node counts the QDevice's vote only if its own daemon gets it, so one node's report does not speak for all. */
function withoutQdeviceVote(members: readonly Peer[]): Refusal | undefined {
  const losesQuorum = ({ presentVotes, expectedVotes }: ClusterStatus) =>
    presentVotes < majorityOf(expectedVotes + 1);
  const [found] = members.flatMap(({ name, verdict }) =>
    verdict.kind === "member" && verdict.cluster.qdevice && losesQuorum(verdict.cluster)
      ? [{ why: "qdevice", cluster: verdict.cluster, node: name } as const]
      : [],
  );
  return found;
}

/** This is checked before connectivity, so that the host does not wait to be authorized by an unconfirmed node. */
function unconfirmed(
  members: readonly Peer[],
  peers: readonly Peer[],
  cluster: ClusterStatus,
): Refusal | undefined {
  const [peer] = members;
  if (!peer || members.some((member) => isConfirmed(member, peers))) return undefined;
  return { why: "unconfirmed", peer, cluster };
}

/** Refuses a join if a node is invisible or unreachable. */
function connectivityRefusals(members: readonly Peer[], cluster: ClusterStatus): (Refusal | undefined)[] {
  const foreign = cluster.members.filter(({ link0 }) => !members.some(({ address }) => address === link0));
  const links = foreign.map(({ link0 }) => link0);
  if (foreign.length > 0 && cluster.halfMoved) return [];
  // The peer that reported this cluster is visible, so even its own link 0 is not on the tailnet.
  if (foreign.length > 0 && members.length === 0) return [{ why: "lan cluster", cluster, links }];
  // The cluster lock is on the first node, and both the lock and a rollback need SSH.
  const lockNode = members.find(({ address }) => address === cluster.members[0]?.link0);
  const barred = lockNode && !lockNode.shell ? lockNode : undefined;
  // A check that is merely unproven may pass once this host can log in.
  const unreachable = members.filter(({ obstacles, unproven }) =>
    obstacles.some((one) => !(barred && unproven.includes(one))),
  );
  return [
    foreign.length > 0 ? { why: "link0 elsewhere", cluster, links } : undefined,
    unreachable.length > 0 ? { why: "peers unreachable", peers: unreachable } : undefined,
    barred && !unreachable.includes(barred) ? { why: "no shell", peer: barred } : undefined,
  ];
}

/** Returns the peer with the lowest round-trip time. */
function nearest(peers: readonly Peer[]): Peer | undefined {
  const rtt = ({ rttMs }: Peer) => rttMs ?? Number.MAX_VALUE;
  return [...peers].sort((a, b) => rtt(a) - rtt(b))[0];
}

/**
 * Detects a node whose link 0 is not its tailnet address. Either it has logged in to the tailnet again, or its cluster
 * does not use the tailnet.
 */
function linkElsewhere(
  own: Pick<LocalHost, "node" | "address">,
  cluster: ClusterStatus,
): Refusal | undefined {
  const listed = cluster.members.find((member) => sameName(member.name, own.node))?.link0;
  if (listed === undefined || listed === own.address) return undefined;
  return inTailnetRange(listed) === inTailnetRange(own.address)
    ? { why: "address changed", cluster, listed, now: own.address }
    : { why: "own lan cluster", cluster, listed };
}

/** Returns each cluster that the peers report once. A report from its quorate partition is preferred. */
export function clustersOf(peers: readonly Peer[]): ClusterStatus[] {
  const clusters: ClusterStatus[] = [];
  const reports = peers.flatMap(({ verdict }) => (verdict.kind === "member" ? [verdict.cluster] : []));
  for (const cluster of reports.sort(byReliability)) {
    if (!clusters.some((other) => isSameCluster(cluster, other))) clusters.push(cluster);
  }
  return clusters;
}

/**
 * Returns the clusters that are not to be dissolved. A provisional cluster yields to any established one. If all are
 * provisional, the one with the lowest address stays, so hosts that see the same clusters agree.
 */
function survivingClusters(clusters: readonly ClusterStatus[]): ClusterStatus[] {
  const established = clusters.filter(({ provisional }) => !provisional);
  if (established.length > 0) return established;
  const address = ({ members }: ClusterStatus) => members[0]?.link0 ?? "";
  return [...clusters].sort((a, b) => compareAddresses(address(a), address(b))).slice(0, 1);
}

/** Sorts reports from a quorate partition first, and then those that say whether the cluster is provisional. */
function byReliability(a: ClusterStatus, b: ClusterStatus): number {
  const worth = ({ quorate, provisional }: ClusterStatus) =>
    (quorate ? 2 : 0) + (provisional === undefined ? 0 : 1);
  return worth(b) - worth(a);
}

/** What the decision to create or join a cluster needs to know about this host. */
export interface LocalHost {
  /** Its Proxmox node name. */
  readonly node: string;
  /** Its tailnet address. */
  readonly address: string;
  readonly place: Membership;
  /** Whether Ceph is configured here. A join would replace its configuration. */
  readonly ceph?: boolean;
}
