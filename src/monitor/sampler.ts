import type { ClusterFacts } from "../cluster/guests/cluster-facts.ts";
import type { InspectedCluster, InspectedNode, PingCount } from "../cluster/inspection/inspected.ts";
import { factsOf } from "../cluster/inspection/node-facts.ts";
import { inspectedSites } from "../cluster/inspection/sites.ts";
import { plannedOffline, votesOf, whoMayFail } from "../cluster/inspection/votes.ts";
import { spareSentence } from "../cluster/votes.ts";
import { formatPlannedAbsence } from "../health/checks/votes.ts";
import { type Finding, reportOf, sentenceOf } from "../health/finding.ts";
import { rttFigures } from "../host/ping.ts";
import { workedRotationMs } from "../links/index.ts";
import { linksWithStats, parseCmap } from "../pve/corosync/cmap.ts";
import { type ConfNode, linkAddress, parseCorosyncConf } from "../pve/corosync/conf.ts";
import { sameName } from "../pve/types.ts";
import { replicasOf } from "./guests.ts";
import type { Report } from "./peers.ts";
import type { ClusterView } from "./view.ts";

/** The nodes from corosync.conf, and the report of each one's monitor. */
interface Heard {
  readonly cluster: string;
  /** The nodes are sorted by ID, which is the order of the ring. */
  readonly nodes: readonly ConfNode[];
  readonly here: string;
  /** The reports by node name. A node whose monitor did not respond has none. */
  readonly answers: ReadonlyMap<string, Report>;
}

/** The nodes in this host's corosync.conf, or undefined if it is in no cluster. */
export function readNodes(conf: string): Pick<Heard, "cluster" | "nodes"> | undefined {
  const parsed = parseCorosyncConf(conf);
  return parsed && { cluster: parsed.clusterName, nodes: [...parsed.nodes].sort((a, b) => a.id - b.id) };
}

/** Builds the input of doctor's checks from each node's own report. */
export function factsOfAll({ cluster, nodes, here, answers }: Heard, loss: LossMeter): InspectedCluster {
  const members = nodes.map(({ name, id, links }): InspectedNode => {
    const member = { name, id, address: linkAddress({ links }), here: sameName(name, here) };
    const answered = answers.get(name);
    if (!answered) return { ...factsOf(member, undefined), silent: "no monitor" };
    const { oldestMs, nowMs } = answered;
    // Durations are measured up to the time of reading, because nothing is known about the time since.
    const facts = factsOf(member, { ...answered, clockMs: oldestMs });
    return { ...facts, ageMs: Math.max(0, nowMs - oldestMs), pings: loss.pings(name), silent: undefined };
  });
  return { name: cluster, members };
}

type Link = ClusterView["links"][number];

/** Measures the packet loss on each link from the growth of corosync's ping counters in the last minutes. */
interface LossMeter {
  /** Records a node's current counters. */
  add(from: string, stats: string, nowMs: number): void;
  /** Returns the counts by node ID, without links that have too few pings. */
  pings(from: string): ReadonlyMap<number, PingCount>;
}

interface Sample {
  readonly ms: number;
  readonly sent: number;
  readonly back: number;
}

export function lossMeter(): LossMeter {
  const counted = new Map<string, Map<number, readonly Sample[]>>();
  return {
    add(from, stats, nowMs) {
      const links = counted.get(from) ?? new Map<number, readonly Sample[]>();
      counted.set(from, links);
      const cmap = parseCmap(stats);
      for (const [id, [link]] of linksWithStats(cmap)) {
        const sent = Number(cmap.get(`stats.knet.node${id}.link${link}.tx_ping_packets`));
        if (Number.isNaN(sent)) continue;
        const back = Number(cmap.get(`stats.knet.node${id}.link${link}.rx_pong_packets`));
        links.set(id, withSample(links.get(id) ?? [], { ms: nowMs, sent, back }));
      }
    },
    pings: (from) =>
      new Map(
        [...(counted.get(from) ?? [])].flatMap(([id, samples]) => {
          const [first, last] = [samples[0], samples.at(-1)];
          if (!first || !last || last.sent - first.sent < LEAST_PINGS) return [];
          const sent = last.sent - first.sent;
          // One ping may still be in flight.
          return [[id, { sent, lost: Math.max(0, sent - (last.back - first.back) - 1) }]];
        }),
      ),
  };
}

function withSample(before: readonly Sample[], sample: Sample): readonly Sample[] {
  const last = before.at(-1);
  if (!last) return [sample];
  const [sent, back] = [sample.sent - last.sent, sample.back - last.back];
  if (sent === 0 && back === 0) return before;
  // The counters start from 0 when corosync restarts.
  const isRestart = sent < 0 || back < 0 || sample.ms < last.ms;
  // If most pings were lost, the other node was unreachable. An outage says nothing about the quality of the link.
  const isOutage = sent - back > Math.max(MOST_ON_THE_WAY, sent / 2);
  if (isRestart || isOutage) return [sample];
  return [...before.filter(({ ms }) => sample.ms - ms <= LOSS_MS), sample];
}

const LOSS_MS = 5 * 60_000;
const LEAST_PINGS = 10;
const MOST_ON_THE_WAY = 3;

/** The part of the dashboard that follows from the current facts. */
export function viewOf(
  facts: InspectedCluster,
  findings: readonly Finding[],
  answers: Heard["answers"],
  cluster?: ClusterFacts,
): Omit<ClusterView, "time" | "heartbeat" | "events" | "protection" | "verdict"> & {
  readonly verdict: Omit<ClusterView["verdict"], "since">;
} {
  const votes = votesOf(facts);
  const links = linksOf(facts);
  const ring = facts.members.filter(({ id }) => votes?.presentIds.includes(id));
  // Without quorum a write never completes.
  const writeSeconds = votes?.quorate
    ? writeTime(
        ring.map(({ name }) => name),
        links,
      )
    : null;
  const spare = votes?.quorate ? whoMayFail(facts, votes) : undefined;
  const [worst] = findings;
  const onPurpose = plannedOffline(facts);
  return {
    asked: facts.members.find(({ here }) => here)?.name ?? "",
    cluster: facts.name,
    verdict: {
      level: worst?.level ?? "healthy",
      text: worst
        ? sentenceOf(worst, facts)
        : votes
          ? `${votes.totalVotes} of ${votes.expectedVotes} votes are present${formatPlannedAbsence(facts)}.`
          : "The quorum status is unknown.",
      mayFail: spare?.count ?? null,
      ...(spare && { spare: spareSentence(spare) }),
    },
    members: facts.members.map((member) => ({
      name: member.name,
      here: member.here,
      online: votes ? votes.presentIds.includes(member.id) : null,
      offOnPurpose: onPurpose.includes(member),
      monitor: member.silent === undefined,
      address: member.address,
      pve: member.packages.get("pve-manager") ?? null,
      tailscale: member.tailnet?.version.split("-")[0] ?? null,
      writeSeconds: ring.includes(member) ? writeSeconds : null,
    })),
    sites: inspectedSites(facts).all.map(({ name, nodes, hasQdevice }) => ({
      name,
      nodes: [...nodes],
      hasQdevice,
    })),
    links,
    ring: { order: ring.map(({ name }) => name), writeSeconds },
    findings: findings.map((finding) => ({ ...reportOf(finding), members: [...finding.members] })),
    ...replicasOf(answers, cluster),
    firstCopies: facts.members.flatMap(({ name: node, initialSyncs = [] }) =>
      initialSyncs.map(({ guest, target, words, fix }) => ({ guest, node, target, words, ok: fix === null })),
    ),
  };
}

function linksOf({ members }: InspectedCluster): Link[] {
  return members.flatMap((from) =>
    members
      .filter((to) => to !== from)
      .map((to): Link => {
        const rttMs = rttFigures(from.echoes.get(to.id)?.rttMs ?? [])?.median;
        const up = from.links?.get(to.id)?.connected ?? null;
        // Pings that are lost while the link is down do not count as packet loss.
        const pings = up === false ? undefined : from.pings.get(to.id);
        const path = from.tailnet?.peers.find(({ address }) => address === to.address)?.path.kind;
        return {
          from: from.name,
          to: to.name,
          rttSeconds: rttMs === undefined ? null : rttMs / 1000,
          lossRatio: pings ? pings.lost / pings.sent : null,
          path: path === undefined || path === "unknown" ? "unknown" : path === "direct" ? "direct" : "relay",
          up,
        };
      }),
  );
}

/**
 * Estimates the time of a small write to /etc/pve, which takes two rotations of corosync's token
 * (docs/dev/facts/proxmox.md#delays-and-stale-names). Returns null if the round-trip time between any two neighbours in the
 * ring is unknown.
 */
function writeTime(ring: readonly string[], links: readonly Link[]): number | null {
  if (ring.length === 0) return null;
  let rotationS = 0;
  for (const [index, from] of ring.entries()) {
    const to = ring[(index + 1) % ring.length];
    if (to === undefined || to === from) continue;
    const known = links.filter(
      (link) => [link.from, link.to].includes(from) && [link.from, link.to].includes(to),
    );
    const rtt = known.find(({ rttSeconds }) => rttSeconds !== null)?.rttSeconds;
    if (rtt === undefined || rtt === null) return null;
    rotationS += rtt / 2;
  }
  return (2 * workedRotationMs(rotationS * 1000, ring.length)) / 1000;
}
