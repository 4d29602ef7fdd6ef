import { majorityOf, primaryOf, sumVotes } from "../pve/quorum.ts";
import type { ClusterNode, ClusterStatus } from "../pve/types.ts";

/** `--json` prints these fields. */
export interface Votes {
  readonly expected: number;
  readonly present: number;
  /** The number of votes that quorum needs. */
  readonly quorum: number;
}

/** A node or the QDevice. */
export type Voter = Pick<ClusterNode, "name" | "votes" | "online">;

export function votesNow({ expectedVotes, presentVotes }: ClusterStatus): Votes {
  return { expected: expectedVotes, present: presentVotes, quorum: majorityOf(expectedVotes) };
}

export function votesOfVoters(voters: readonly Voter[]): Votes {
  const expected = sumVotes(voters);
  return { expected, present: sumVotes(voters.filter(({ online }) => online)), quorum: majorityOf(expected) };
}

export function currentVoters({ members, qdevice, presentVotes }: ClusterStatus): readonly Voter[] {
  return votersWith(members, qdevice, presentVotes > sumVotes(members.filter(({ online }) => online)));
}

/** These nodes, with the QDevice if the cluster has one. */
export function votersWith(nodes: readonly Voter[], hasQdevice: boolean, online = true): readonly Voter[] {
  // With an even number of nodes, the QDevice has one vote.
  return hasQdevice ? [...nodes, { name: "the QDevice", votes: 1, online }] : nodes;
}

export function formatVotes({ expected, present, quorum }: Votes): string {
  return `${present} of ${expected} votes, ${quorum} needed`;
}

/** The votes, and how many more nodes may fail. */
export function formatVoters(voters: readonly Voter[]): string {
  const votes = votesOfVoters(voters);
  const present = voters.filter(({ online }) => online);
  return `${formatVotes(votes)}; ${formatSpare(spareOf(present, votes.quorum))}`;
}

/** Which nodes may fail without costing the quorum. Nodes can have different numbers of votes. */
export interface Spare {
  /** How many nodes may fail at once, whichever they are. */
  readonly count: number;
  /** The nodes that must stay online, while any other one may fail. */
  readonly needed: readonly string[];
}

export function spareOf(
  voters: readonly Omit<Voter, "online">[],
  neededVotes = majorityOf(sumVotes(voters)),
): Spare {
  const heaviest = [...voters].sort((a, b) => b.votes - a.votes);
  const total = sumVotes(voters);
  let left = total;
  const enough = heaviest.findIndex(({ votes }) => {
    left -= votes;
    return left < neededVotes;
  });
  const needed = voters.filter(({ votes }) => total - votes < neededVotes).map(({ name }) => name);
  return { count: Math.max(0, enough), needed: needed.length < voters.length ? needed : [] };
}

/** Returns a phrase that follows a vote count, such as "1 may fail". */
export function formatMayFail({ count, needed }: Spare): string {
  return needed.length > 0 ? formatNeeded(needed) : `${count || "none"} may fail`;
}

/** Returns a phrase that stands alone, such as "one more node may fail". */
export function formatSpare({ count, needed }: Spare): string {
  if (needed.length > 0) return formatNeeded(needed);
  if (count === 0) return "no further node may fail";
  return count === 1 ? "one more node may fail" : `${count} more nodes may fail`;
}

/** Returns `formatSpare` as a sentence. A node name at its start keeps its case. */
export function spareSentence(spare: Spare): string {
  const text = formatSpare(spare);
  return `${spare.needed.length > 0 ? text : text.charAt(0).toUpperCase() + text.slice(1)}.`;
}

function formatNeeded(needed: readonly string[]): string {
  return `${needed.join(" and ")} must stay online, any other node may fail`;
}

/**
 * A node that runs HA resources reboots itself about a minute after it loses quorum
 * (docs/dev/facts/proxmox.md#high-availability). In a cluster without a spare vote, such as two nodes without a QDevice, HA
 * therefore turns the failure of one node into an outage of the others.
 */

/** Completes "With HA, ...". It is undefined if any one of the voters that are online can fail safely. */
export function fencingDanger(
  voters: readonly Voter[],
  quorum = majorityOf(sumVotes(voters)),
): string | undefined {
  const online = voters.filter((voter) => voter.online);
  const critical = online.filter(({ votes }) => sumVotes(online) - votes < quorum);
  if (online.length < 2 || critical.length === 0) return undefined;
  const others = online.length === 2 ? "the remaining node" : "the remaining nodes";
  return `losing ${critical.map(({ name }) => name).join(" or ")} reboots ${others}`;
}

export const FENCING_REASON =
  "One failed node or link is enough to lose quorum. About a minute later HA fences every node that runs HA " +
  "resources, and Proxmox starts no guest there until quorum returns.";

const WITHOUT_HA = "take every guest out of HA (ha-manager remove vm:ID or ct:ID; the guest keeps running)";

/** How to get a spare vote. A QDevice helps only an even number of nodes. */
export function fencingFix(voters: readonly Voter[]): string {
  const offline = voters.filter(({ online }) => !online).map(({ name }) => name);
  if (offline.length > 0) return `keep ${offline.join(" and ")} online, or ${WITHOUT_HA}`;
  const isEven = (voters.length % 2 === 0 && voters.every(({ votes }) => votes === 1)) || primaryOf(voters);
  return `${isEven ? "add a QDevice (tailmox qdevice add HOST) or another node" : "give each node one vote"}, or ${WITHOUT_HA}`;
}

/** The warning for a plan after which these voters are left. */
export function fencingWarnings(usesHa: boolean, voters: readonly Voter[]): string[] {
  const danger = usesHa ? fencingDanger(voters) : undefined;
  if (danger === undefined) return [];
  return [`!! HA is in use, and afterwards ${danger}. ${FENCING_REASON} Fix: ${fencingFix(voters)}.`];
}
