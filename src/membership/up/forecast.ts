import type { RingPosition } from "../../cluster/peers.ts";
import { awayIn, withoutAway } from "../../cluster/planned-absence.ts";
import { formatMayFail, type Spare, spareOf } from "../../cluster/votes.ts";
import { UserError } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import type { Reader } from "../../host/host.ts";
import {
  fullMesh,
  gentlePace,
  type HostProbe,
  type JoinForecast,
  joinForecast,
  type LatencyMatrix,
  type MeasuredLink,
  type Mesh,
  matrixFile,
  measuredLink,
  PAUSE_TRANSFERS,
  parseLatencyMatrix,
  parseSettingsFile,
  probeFrom,
  ringPosition,
} from "../../links/index.ts";
import { MASTER_CONF } from "../../pve/corosync/files.ts";
import { usesHa } from "../../pve/ha/resources.ts";
import type { ClusterStatus } from "../../pve/types.ts";
import { withoutPrimary } from "../qdevice/second-vote.ts";
import { type KnownPeer, selfIn, type UpContext, type UpOptions, type UpUi } from "./types.ts";

/** The position in the ring and the forecast for a planned join. */
export interface JoinPreview {
  readonly ringPosition: RingPosition;
  /** Which nodes may then fail while all others are online. */
  readonly spare: Spare;
  /** Undefined if a link could not be measured. */
  readonly mesh: Mesh | undefined;
  /** The forecast, or the reason why there is none. */
  readonly forecast: JoinForecast | string;
}

/** Phase 6: returns a function that forecasts the join. It measures only at its first call, and changes nothing. */
export function previewOnce(
  context: UpContext,
  cluster: ClusterStatus,
  known: readonly KnownPeer[],
): () => Promise<JoinPreview> {
  let preview: Promise<JoinPreview> | undefined;
  return () => {
    preview ??= previewJoin(cluster, selfIn(context), known, context.ui);
    return preview;
  };
}

/**
 * Measures the links, chooses this host's position in the ring, and forecasts the stability with the cluster's
 * current timeouts. Throws E_DEAD_PAIR if two nodes cannot reach each other, because corosync needs a full mesh.
 */
export async function previewJoin(
  cluster: ClusterStatus,
  self: Joiner,
  known: readonly KnownPeer[],
  ui: Pick<UpUi, "progress" | "journal">,
): Promise<JoinPreview> {
  const [matrix, timers] = await Promise.all([
    measureJoinLinks(withoutAway(cluster), self, known, ui),
    readTimers(memberShell(cluster, known)),
  ]);
  const measured = meshOrReason(matrix);
  const position = ringPosition(cluster.members, self.name, rttIn(matrix));
  // Proxmox gives a new node one vote. Existing nodes may have been given more.
  const spare = spareOf([...withoutPrimary(cluster), { name: self.name, votes: 1 }]);
  if (typeof measured === "string") {
    return { ringPosition: position, spare, mesh: undefined, forecast: measured };
  }
  const [away] = awayIn(cluster);
  // With a node offline, the measured links can prove that the result is bad, but not that it is good.
  if (away) {
    const forecast = forecastOf(measured, timers);
    const isRed = typeof forecast !== "string" && forecast.verdict.colour === "red";
    const unknown = `The links to ${away.name} cannot be measured while it is offline.`;
    return { ringPosition: position, spare, mesh: undefined, forecast: isRed ? forecast : unknown };
  }
  const hosts = measured.hosts.map((host) =>
    host.name === self.name ? { ...host, nodeid: position.nodeid } : host,
  );
  const mesh = { ...measured, hosts };
  const forecast = forecastOf(mesh, timers);
  ui.journal.write({ event: "forecast", ...(typeof forecast === "string" ? { forecast } : forecast) });
  return { ringPosition: position, spare, mesh, forecast };
}

function meshOrReason(matrix: LatencyMatrix): Mesh | string {
  try {
    return fullMesh(matrix);
  } catch (error) {
    if (!(error instanceof UserError)) throw error;
    if (error.code !== "E_DEAD_PAIR") return `Not every link was measured. ${error.message}`;
    throw new UserError("E_DEAD_PAIR", error.message, {
      likely: "a firewall, the tailnet policy or a router blocks traffic between them",
      fix: `run tailmox check OTHER-HOST on one of the two, fix what it reports, then run ${advised("up")} here again`,
    });
  }
}

function rttIn({ hosts, links }: LatencyMatrix) {
  const indexOf = (name: string) => hosts.findIndex((host) => host.name === name);
  return (a: string, b: string) => links[indexOf(a)]?.[indexOf(b)]?.rttMs;
}

function memberShell({ members }: ClusterStatus, known: readonly KnownPeer[]): Reader | undefined {
  const isMember = (address: string) => members.some(({ link0 }) => link0 === address);
  return known.find(({ peer, contact }) => contact.shell && isMember(peer.address))?.contact.shell;
}

interface Timers {
  /** The text of corosync.conf. */
  readonly text: string;
  readonly ha: boolean;
}

/** Returns undefined if no node can be read. */
async function readTimers(member: Reader | undefined): Promise<Timers | undefined> {
  try {
    if (!member) return undefined;
    const [text, ha] = await Promise.all([member.text(MASTER_CONF), usesHa(member)]);
    return text === undefined ? undefined : { text, ha };
  } catch {
    return undefined;
  }
}

function forecastOf(mesh: Mesh, timers: Timers | undefined): JoinForecast | string {
  const unread = "corosync.conf could not be read from any node.";
  if (!timers) return unread;
  try {
    return joinForecast(mesh, parseSettingsFile(timers.text, MASTER_CONF), { ha: timers.ha });
  } catch (error) {
    return error instanceof UserError ? error.message : unread;
  }
}

interface Joiner {
  readonly name: string;
  readonly address: string;
}

/**
 * Combines this host's links from the network test with those between the nodes, which all nodes measure at once over
 * SSH. The joining host comes last and has no node ID yet. Unmeasured links are omitted, and a pair without any reply
 * has a loss of 1. With two or more nodes this takes about 3 s, or less if `startMemberProbe` has already begun.
 */
async function measureJoinLinks(
  cluster: ClusterStatus,
  self: Joiner,
  known: readonly KnownPeer[],
  { progress }: Pick<UpUi, "progress">,
): Promise<LatencyMatrix> {
  const { members } = cluster;
  let links = ownLinks(cluster, self, known);
  if (members.length > 1) {
    const phase = progress.phase("Latency", "measuring the links between the existing nodes (usually 3 s)");
    const theirs = await membersLinks(cluster, known);
    phase.ok(`measured between the ${members.length} existing nodes`);
    links = [...links, ...theirs];
  }
  const hosts = [
    ...members.map(({ name, id }) => ({ name, nodeid: id })),
    { name: self.name, nodeid: undefined },
  ];
  // The data passes through the file format, so that incomplete measurements are handled in one place.
  return mtuBothWays(parseLatencyMatrix(JSON.stringify(matrixFile({ hosts, links })), "the measurement"));
}

/** A ping's reply is as large as the request, so one measurement gives the MTU of both directions. */
function mtuBothWays({ hosts, links }: LatencyMatrix): LatencyMatrix {
  const sized = links.map((row, from) =>
    row.map((link, to) => {
      const mtu = link?.mtu ?? links[to]?.[from]?.mtu;
      return link && { ...link, ...(mtu !== undefined && { mtu }) };
    }),
  );
  return { hosts, links: sized };
}

function ownLinks({ members }: ClusterStatus, self: Joiner, known: readonly KnownPeer[]): MeasuredLink[] {
  return members.flatMap(({ name, link0 }) => {
    const reach = known.find(({ peer }) => peer.address === link0)?.reach;
    if (!reach) return [];
    const { sent, rttMs } = reach.echoes;
    // Without a reply nothing is known. The network test decides whether that prevents the join.
    if (rttMs.length === 0) return [];
    return [measuredLink(self.name, name, { sent, rttMs, mtu: reach.packets.largest })];
  });
}

async function membersLinks(
  { members }: ClusterStatus,
  known: readonly KnownPeer[],
): Promise<MeasuredLink[]> {
  const rows = await Promise.all(
    members.map(async (from): Promise<MeasuredLink[]> => {
      const one = known.find(({ peer }) => peer.address === from.link0);
      const others = members.filter((other) => other !== from);
      const earlierProbe = await one?.peerLinks;
      const isComplete = others.every(({ link0 }) => earlierProbe?.byAddress.has(link0));
      const probe = isComplete ? earlierProbe : await (one && probeMembers(one, others));
      return probe ? others.flatMap((to) => linkIn(probe, from.name, to)) : [];
    }),
  );
  return rows.flat();
}

/** Starts measuring a node's links to the rest of its cluster, because a join will need them shortly. */
export function startMemberProbe(one: KnownPeer): KnownPeer {
  const { address, verdict } = one.peer;
  if (verdict.kind !== "member") return one;
  const others = withoutAway(verdict.cluster).members.filter(({ link0 }) => link0 !== address);
  return others.length === 0 ? one : { ...one, peerLinks: probeMembers(one, others) };
}

/**
 * Returns undefined if the node cannot be asked. That does not prevent a join, because its peers measure the same
 * links.
 */
async function probeMembers(
  { contact: { shell } }: KnownPeer,
  others: ClusterStatus["members"],
): Promise<HostProbe | undefined> {
  const addresses = others.map(({ link0 }) => link0);
  const pace = gentlePace(others.length + 1, PROBE_MS);
  // corosync keeps these paths active, so they need no warm-up.
  return shell && probeFrom(shell, addresses, pace, { awake: true }).catch(() => undefined);
}

const PROBE_MS = 1_500;

/** Pings may be blocked where corosync is not, so a link counts as dead only if both fail. */
function linkIn(
  { byAddress, knet }: HostProbe,
  from: string,
  to: { readonly name: string; readonly link0: string; readonly id: number },
): MeasuredLink[] {
  const pings = byAddress.get(to.link0);
  const link = knet.get(to.id);
  if (!pings || (pings.rttMs.length === 0 && !link)) return [];
  return [measuredLink(from, to.name, { ...pings, path: undefined }, link)];
}

/** Formats the forecast that is shown below the plan. It gives detailed figures only if there is a problem. */
export function formatForecast(
  { forecast, spare }: Pick<JoinPreview, "forecast" | "spare">,
  hasQdevice = false,
): string {
  if (typeof forecast === "string") return `Forecast: unknown. ${forecast}`;
  const { hosts, verdict, figures, changes, wanted } = forecast;
  const reasons = verdict.reasons.map(({ text }) => text).join("; ");
  const changeS = (figures.fileChangeMs / 1000).toFixed(1);
  return [
    ...(reasons === "" ? [] : [`Forecast: ${verdict.colour}: ${reasons}.`]),
    // `changes` is missing if no ring can form at all. The votes with a QDevice have a line of their own.
    ...(changes && !hasQdevice ? [formatFaultTolerance(hosts, spare)] : []),
    ...(changes && changeS !== "0.0" ? [`A configuration change takes about ${changeS} s.`] : []),
    ...(reasons !== "" && wanted
      ? [`For a more precise measurement: tailmox latency --duration ${wanted.minutes}m`]
      : []),
  ].join(" ");
}

function formatFaultTolerance(hosts: number, spare: Spare): string {
  if (hosts === 2 && spare.needed.length === 0) {
    return "With 2 nodes, the cluster loses quorum while either is offline, unless it gets a primary site or a QDevice (see tailmox help primary-site).";
  }
  const isOne = spare.count === 1 && spare.needed.length === 0;
  return `With ${hosts} nodes, ${isOne ? "one may fail" : formatMayFail(spare)}.`;
}

/** Throws E_RISK if the forecast is red and that risk was not accepted. A dry run only shows the forecast. */
export function assertNotRed(
  { forecast }: Pick<JoinPreview, "forecast">,
  { acceptRisks, dryRun }: Pick<UpOptions, "acceptRisks" | "dryRun">,
): void {
  if (typeof forecast === "string" || forecast.verdict.colour !== "red" || dryRun) return;
  if (acceptRisks.includes("forecast-red")) return;
  throw new UserError("E_RISK", "the forecast is red: the cluster would be unreliable with this host in it", {
    likely: forecast.verdict.reasons.map(({ text }) => text).join("; "),
    // Twenty pings cannot tell a distant host from a full queue.
    fix: `if a connection is saturated, ${PAUSE_TRANSFERS}, and try again. Otherwise, ${redFix(forecast)}`,
  });
}

/** Returns the forecast in the form that --json prints. */
export function forecastResult({ forecast }: Pick<JoinPreview, "forecast">) {
  if (typeof forecast === "string") return { verdict: "unknown", reasons: [forecast] };
  const { verdict, figures, changes, totem, fewestProbes, tuned } = forecast;
  return {
    verdict: verdict.colour,
    reasons: verdict.reasons.map(({ text }) => text),
    rotationMs: figures.rotationMs,
    fileChangeMs: figures.fileChangeMs,
    outageMs: figures.outageMs,
    membershipChangesPerDay: changes ? { mean: changes.mean, low: changes.low, high: changes.high } : null,
    fewestProbes: fewestProbes ?? null,
    totem,
    tuned,
  };
}

/** A single-node cluster cannot be tuned for two nodes in advance. */
function redFix({ tuned, hosts }: JoinForecast): string {
  const accept = "--accept-risk forecast-red";
  if (tuned === "red") {
    return `use two separate clusters with Proxmox Datacenter Manager instead; or join anyway: ${accept}`;
  }
  return hosts > 2
    ? `run tailmox tune on a cluster node first, which makes the forecast ${tuned}; or join anyway: ${accept}`
    : `join with ${accept}, then run tailmox tune, which makes the forecast ${tuned}`;
}
