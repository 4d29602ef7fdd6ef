import { calledOf, findPeer, type Peer } from "../../cluster/peers.ts";
import { awayIn } from "../../cluster/planned-absence.ts";
import { UserError } from "../../errors.ts";
import { counted } from "../../format.ts";
import type { Host } from "../../host/host.ts";
import { rttFigures } from "../../host/ping.ts";
import { fingerprint } from "../../host/ssh.ts";
import { SILENT_PHASE } from "../../host/ui.ts";
import {
  type AskedPeer,
  type Asking,
  askingFrom,
  askPeers,
  awaitPeers,
  type Beacon,
  claimOf,
  completeMemberships,
  contactPeer,
  formatFinding,
  formatOutsider,
  isOfflineOutsider,
  openFellowMembers,
  openShell,
  outcomeOf,
  outsidersAmong,
  preflight,
  preflightError,
  type Reach,
  readRouteWarnings,
  showOutcome,
  startBeacon,
  type VisiblePeer,
  visiblePeers,
} from "../../links/index.ts";
import type { ClusterStatus } from "../../pve/types.ts";
import { readTailnet, withTag } from "../../tailnet/cli/tailnet.ts";
import type { ReachNode } from "../steps/node-names.ts";
import { startMemberProbe } from "./forecast.ts";
import { clustersOf, type Decision } from "./rules.ts";
import type { KnownPeer, LocalTailnet, UpContext, UpOptions, UpUi } from "./types.ts";

/** Starts the beacon that answers other hosts on which `up` is running. */
export function answerPeers({ host, own, tailnet: { address }, options, ui }: UpContext): Promise<Beacon> {
  const { version, tag } = options;
  const start = ui.startBeacon ?? startBeacon;
  return start(host, { node: own.node.name, pve: own.node.pve.version, version, address, tag });
}

/**
 * Phase 4: finds the other hosts, asks which cluster they are in, and tests the network to them. `before` holds the
 * peers from an earlier round. A node skips this unless --join was given or its cluster is still provisional. It
 * changes nothing.
 */
export async function discoverPeers(
  context: UpContext,
  before: readonly KnownPeer[] = [],
): Promise<readonly KnownPeer[]> {
  const { own, options, ui } = context;
  if (own.membership.kind === "standalone" || options.join !== undefined) return surveyPeers(context, before);
  if (!own.membership.cluster.provisional) return [];
  return surveyPeers(
    { ...context, options: { ...options, peerWaitMs: 0 }, ui: { ...ui, ask: undefined } },
    before,
  );
}

async function surveyPeers(
  { host, own: { node, membership }, tailnet, options, ui }: UpContext,
  before: readonly KnownPeer[],
): Promise<KnownPeer[]> {
  const { progress, beacon } = ui;
  const { address } = tailnet;
  const seen = await findPeers(host, tailnet, options, ui);
  if (seen.length === 0) return [];
  const met = before.map(({ peer, contact }) => ({ name: peer.name, address: peer.address, contact }));
  const all = await askPeers(askingFrom(host, address, options, ui), seen, met, options, ui);
  const joined = options.join === undefined ? undefined : findPeer(seen, options.join);
  const outsiders = outsidersAmong(seen, all, membership).filter((peer) => peer !== joined);
  progress.note(...outsiders.map(formatOutsider));
  const asked = all.filter(
    (one) => !isOffOnPurpose(one, all) && !outsiders.some(({ address }) => address === one.address),
  );
  const there = seen.filter((peer) => asked.some((one) => one.address === peer.address));
  const own = { node: node.name, pve: node.pve.version, address, membership, tag: options.tag };
  const phase = progress.phase(
    "Network",
    `testing ports and MTU to ${counted(there.length, "peer")} (usually 2-4 s)`,
  );
  const reached = await preflight(host, { ...own, canRename: true }, there, beacon, asked);
  showOutcome(phase, outcomeOf(reached));
  const routes = await readRouteWarnings(host, tailnet);
  progress.note(...preflightError(reached), ...routes.flatMap((one) => formatFinding("this host", one)));
  const known = describePeers(
    asked.map((one, index) => ({ ...one, reach: reached[index]?.reach })),
    options,
  );
  for (const { peer } of known) ui.journal.write({ event: "peer", ...peer });
  return known.map(startMemberProbe);
}

/** A silent peer is not tested if a node reports that it is offline on purpose. */
function isOffOnPurpose(peer: AskedPeer, all: readonly AskedPeer[]): boolean {
  const away = all
    .map(claimOf)
    .flatMap(({ verdict }) => (verdict.kind === "member" ? awayIn(verdict.cluster) : []));
  return claimOf(peer).verdict.kind === "unknown" && away.some(({ link0 }) => link0 === peer.address);
}

async function findPeers(
  host: Host,
  tailnet: LocalTailnet,
  { tag, peerWaitMs }: UpOptions,
  { progress }: UpUi,
): Promise<VisiblePeer[]> {
  const phase = progress.phase("Peers", `looking for hosts with ${tag}`);
  const first = visiblePeers(tailnet.status, tag);
  const isThere = (peers: readonly VisiblePeer[]) => peers.length > 0;
  if (!isThere(first)) phase.update(`none found yet; waiting up to ${peerWaitMs / 1000} s`);
  const peers = await awaitPeers(host, { tag, first, waitMs: peerWaitMs }, isThere);
  if (peers.length === 0) phase.warn(`no other host with ${tag} is visible`);
  else phase.ok(`${peers.map(({ name }) => name).join(", ")} (${tag})`);
  return peers;
}

/** Asks the peers at `addresses` again which cluster they are in, without prompting the user. */
async function askAgain(
  asking: Asking,
  known: readonly KnownPeer[],
  addresses: readonly string[],
  options: Pick<UpOptions, "acceptRisks">,
): Promise<KnownPeer[]> {
  const asked = await Promise.all(
    known.map(async ({ peer: described, contact }): Promise<AskedPeer> => {
      const peer = calledOf(described);
      return {
        ...peer,
        contact: addresses.includes(peer.address) ? await contactPeer(asking, peer, contact) : contact,
      };
    }),
  );
  const open = await openFellowMembers(asked);
  return describePeers(
    open.map((one, index) => ({ ...one, reach: known[index]?.reach, peerLinks: known[index]?.peerLinks })),
    options,
  );
}

/**
 * Collects what `decide` needs to know about each peer. An unproven check is an obstacle, unless that risk was
 * accepted.
 */
function describePeers(
  asked: readonly (AskedPeer & {
    readonly reach: Reach | undefined;
    readonly peerLinks?: KnownPeer["peerLinks"];
  })[],
  { acceptRisks }: Pick<UpOptions, "acceptRisks">,
): KnownPeer[] {
  const known = asked.flatMap(({ reach, peerLinks, ...one }) => {
    if (!reach) return [];
    const { shell, hostKey, noShell, password, facts } = one.contact;
    const { unproven, warnings } = reach;
    const isAccepted = acceptRisks.includes("udp-unproven");
    const peer: Peer = {
      ...claimOf(one),
      obstacles: [...reach.obstacles, ...(isAccepted ? [] : unproven)],
      unproven,
      warnings,
      rttMs: rttFigures(reach.echoes.rttMs)?.median,
      shell: shell !== undefined,
      ...(noShell !== undefined && !shell && { noShell }),
      ...(password === "may open" && !shell && { mayOpen: true }),
      ...(hostKey && { hostKey: fingerprint(`${hostKey.type} ${hostKey.key}`) }),
      ...(facts?.elects !== undefined && { elects: facts.elects }),
    };
    return [{ peer, reach, contact: one.contact, ...(peerLinks && { peerLinks }) }];
  });
  const completed = completeMemberships(known.map(({ peer }) => peer));
  return known.map((one, index) => ({ ...one, peer: completed[index] ?? one.peer }));
}

interface RefreshOptions {
  /** Asks only the peers at these addresses, instead of all. */
  readonly only?: readonly string[];
  /** Repeats the network tests for peers that failed them. A new peer is always tested. */
  readonly retry?: boolean;
}

/** Returns the current state of the peers, without any output. */
export async function refreshPeers(
  context: UpContext,
  known: readonly KnownPeer[],
  { only, retry = false }: RefreshOptions = {},
): Promise<KnownPeer[]> {
  const { host, own, tailnet, options, ui } = context;
  const facts = await readTailnet(host);
  if (facts.kind !== "answers") return [...known];
  const good = known.filter(({ peer }) => !retry || peer.obstacles.length === 0);
  const untested = withTag(facts.status.peers, options.tag).filter(
    ({ address }) => address !== undefined && !good.some(({ peer }) => peer.address === address),
  );
  const isComplete = (peers: readonly KnownPeer[]) =>
    untested.every((device) => isOfflineOutsider(device, clustersOf(peers.map(({ peer }) => peer))));
  if (isComplete(known)) {
    const visible = withTag(facts.status.peers, options.tag).flatMap(({ address }) => address ?? []);
    const again = await askAgain(
      askingFrom(host, tailnet.address, options, ui),
      known,
      only ?? visible,
      options,
    );
    // If the cluster has been dissolved meanwhile, every host takes part in the election again.
    if (isComplete(again)) return again;
  }
  const now: LocalTailnet = { ...tailnet, status: facts.status, prefs: facts.prefs };
  const progress = { ...ui.progress, phase: () => SILENT_PHASE, note: () => undefined };
  const silent: UpUi = { ...ui, ask: undefined, progress };
  return surveyPeers({ host, own, tailnet: now, options: { ...options, peerWaitMs: 0 }, ui: silent }, known);
}

/** Returns the connection and test results for a peer that a decision names. */
export function contactOf(peer: Peer, known: readonly KnownPeer[]): KnownPeer {
  const found = known.find((one) => one.peer.address === peer.address);
  if (found) return found;
  throw new UserError("E_INTERNAL", `the decision names ${peer.name}, which is not a known peer`, {
    likely: "a bug in tailmox",
    fix: "please report this with the log",
  });
}

/** The root connection to the node through which this host joins, or undefined for any other decision. */
export function joinShell(decision: Decision, known: readonly KnownPeer[]): Host | undefined {
  return decision.kind === "join" ? contactOf(decision.through, known).contact.shell : undefined;
}

/** Returns the root connections to those peers that are nodes of this cluster. */
export function memberShells({ members }: ClusterStatus, known: readonly KnownPeer[]): Host[] {
  return known.flatMap(({ peer, contact: { shell } }) =>
    shell && members.some(({ link0 }) => link0 === peer.address) ? shell : [],
  );
}

/** Returns the root connections to all peers except `through`. */
export function otherShells(through: Host, known: readonly KnownPeer[]): Host[] {
  return known.flatMap(({ contact: { shell } }) => (shell && shell !== through ? [shell] : []));
}

/** Reuses a connection from before the join, or else logs in with root's key, which the nodes now accept. */
export function shellOn(host: Host, known: readonly KnownPeer[]): ReachNode {
  return async ({ name, link0: address }) => {
    const before = known.find(({ peer }) => peer.address === address)?.contact.shell;
    if (before) return before;
    const opened = await openShell(host, { name, address });
    return opened.kind === "open" ? opened.shell : opened.why;
  };
}
