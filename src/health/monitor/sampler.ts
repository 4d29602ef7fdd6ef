import { rttFigures } from "../../host/ping.ts";
import { workedRotationMs } from "../../links/forecast/delays.ts";
import { parseCmap } from "../../pve/corosync/cmap.ts";
import type { ConfNode } from "../../pve/corosync/conf.ts";
import { parseCorosyncConf } from "../../pve/corosync/conf.ts";
import { type ClusterFacts, factsOf, type NodeFacts, type PingCount } from "../../pve/probes.ts";
import { spareSentence } from "../../pve/quorum.ts";
import { formatTestFailover } from "../../pve/state/failovers.ts";
import { sameName } from "../../pve/types.ts";
import { formatPlannedAbsence, plannedOffline, votesOf, whoMayFail } from "../checks/votes.ts";
import type { Finding, FindingReport } from "../finding.ts";
import { reportOf } from "../finding.ts";
import { replicasOf } from "./guests.ts";
import type { Report } from "./peers.ts";
import type { ClusterView } from "./view.ts";

/** What is known of the members: their names and addresses by corosync.conf, and what each monitor told. */
interface Heard {
  readonly cluster: string;
  /** By node id, ascending: the order of the ring. */
  readonly nodes: readonly ConfNode[];
  readonly here: string;
  /** By name; a member whose monitor did not answer is absent. */
  readonly answers: ReadonlyMap<string, Report>;
}

/** The members as this host's corosync.conf lists them; undefined in no cluster. */
export function readNodes(conf: string): Pick<Heard, "cluster" | "nodes"> | undefined {
  const parsed = parseCorosyncConf(conf);
  return parsed && { cluster: parsed.clusterName, nodes: [...parsed.nodes].sort((a, b) => a.id - b.id) };
}

/** For the checks of `doctor`: each member as it describes itself. */
export function factsOfAll({ cluster, nodes, here, answers }: Heard, loss: LossMeter): ClusterFacts {
  const members = nodes.map(({ name, id, links }): NodeFacts => {
    const member = { name, id, address: links.get(0) ?? "", here: sameName(name, here) };
    const answered = answers.get(name);
    if (!answered) return { ...factsOf(member, undefined), silent: "no monitor" };
    const { oldestMs, nowMs } = answered;
    // How long something waits or is late is counted until it was read, and not until now.
    const facts = factsOf(member, { ...answered, clockMs: oldestMs });
    return { ...facts, ageMs: Math.max(0, nowMs - oldestMs), pings: loss.pings(name), silent: undefined };
  });
  return { name: cluster, members };
}

type Link = ClusterView["links"][number];

/** Counts corosync's own pings on each link, from how its counters grew in the last minutes. */
interface LossMeter {
  /** Takes the counters that a member has now. */
  add(from: string, stats: string, nowMs: number): void;
  /** By node id; without links of which too few were counted. */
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
      for (const [key, value] of cmap) {
        const id = Number(/^stats\.knet\.node(\d+)\.link0\.tx_ping_packets$/.exec(key)?.[1]);
        if (Number.isNaN(id)) continue;
        const back = Number(cmap.get(`stats.knet.node${id}.link0.rx_pong_packets`));
        links.set(id, withSample(links.get(id) ?? [], { ms: nowMs, sent: Number(value), back }));
      }
    },
    pings: (from) =>
      new Map(
        [...(counted.get(from) ?? [])].flatMap(([id, samples]) => {
          const [first, last] = [samples[0], samples.at(-1)];
          if (!first || !last || last.sent - first.sent < LEAST_PINGS) return [];
          const sent = last.sent - first.sent;
          // One may still be on its way.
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
  // A restart of corosync begins at 0.
  const isAnew = sent < 0 || back < 0 || sample.ms < last.ms;
  // Where most is lost the other end was off or cut off: that is an outage, and says nothing of how good the line is.
  const isOutage = sent - back > Math.max(MOST_ON_THE_WAY, sent / 2);
  if (isAnew || isOutage) return [sample];
  return [...before.filter(({ ms }) => sample.ms - ms <= LOSS_MS), sample];
}

const LOSS_MS = 5 * 60_000;
const LEAST_PINGS = 10;
const MOST_ON_THE_WAY = 3;

/** Everything of the page that follows from the facts of this moment. */
export function viewOf(
  facts: ClusterFacts,
  findings: readonly Finding[],
  answers: Heard["answers"],
): Omit<ClusterView, "time" | "heartbeat" | "events" | "verdict"> & {
  readonly verdict: Omit<ClusterView["verdict"], "since">;
} {
  const votes = votesOf(facts);
  const links = linksOf(facts);
  const ring = facts.members.filter(({ id }) => votes?.presentIds.includes(id));
  // Without a quorum nothing can be changed, however long one waits.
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
        ? sentence(worst.what, facts)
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
    links,
    ring: { order: ring.map(({ name }) => name), writeSeconds },
    findings: findings
      .map((finding): FindingReport => reportOf(finding))
      .map((finding) => ({ ...finding, members: [...finding.members] })),
    ...replicasOf(answers),
    rehearsals: (facts.members.find(({ here }) => here)?.takeovers?.rehearsals ?? []).map((one) => ({
      node: one.node,
      time: Math.round(one.atMs / 1000),
      words: formatTestFailover(one),
      ok: one.guests.every(({ ok }) => ok),
    })),
    firstCopies: facts.members.flatMap(({ name: node, firstCopies = [] }) =>
      firstCopies.map(({ guest, target, words, fix }) => ({ guest, node, target, words, ok: fix === null })),
    ),
  };
}

/** A member's name stays as it is written. */
function sentence(words: string, { members }: ClusterFacts): string {
  if (members.some(({ name }) => words.startsWith(name))) return `${words}.`;
  return `${words.charAt(0).toUpperCase()}${words.slice(1)}.`;
}

function linksOf({ members }: ClusterFacts): Link[] {
  return members.flatMap((from) =>
    members
      .filter((to) => to !== from)
      .map((to): Link => {
        const rttMs = rttFigures(from.echoes.get(to.id)?.rttMs ?? [])?.median;
        const up = from.links?.get(to.id)?.connected ?? null;
        // What is lost while it is down is the outage's.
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
 * A small change in /etc/pve: two turns of corosync's token (docs/facts/proxmox.md#delays-and-stale-names), from the
 * round trips between neighbours in the ring. null where one of them is not known.
 */
function writeTime(ring: readonly string[], links: readonly Link[]): number | null {
  if (ring.length === 0) return null;
  let turn = 0;
  for (const [place, from] of ring.entries()) {
    const to = ring[(place + 1) % ring.length];
    if (to === undefined || to === from) continue;
    const known = links.filter(
      (link) => [link.from, link.to].includes(from) && [link.from, link.to].includes(to),
    );
    const rtt = known.find(({ rttSeconds }) => rttSeconds !== null)?.rttSeconds;
    if (rtt === undefined || rtt === null) return null;
    turn += rtt / 2;
  }
  return (2 * workedRotationMs(turn * 1000, ring.length)) / 1000;
}
