import { formatSpare, majorityOf, spareOf } from "../pve/quorum.ts";
import type { ClusterNode, ClusterStatus } from "../pve/types.ts";

/** `--json` prints these fields. */
export interface Votes {
  readonly expected: number;
  readonly present: number;
  /** The number of votes that quorum needs. */
  readonly quorum: number;
}

/** A node or the QDevice. */
type Voter = Pick<ClusterNode, "name" | "votes" | "online">;

export function votesNow({ expectedVotes, presentVotes }: ClusterStatus): Votes {
  return { expected: expectedVotes, present: presentVotes, quorum: majorityOf(expectedVotes) };
}

export function votesOfVoters(voters: readonly Voter[]): Votes {
  const expected = sum(voters);
  return { expected, present: sum(voters.filter(({ online }) => online)), quorum: majorityOf(expected) };
}

export function currentVoters({ members, qdevice, presentVotes }: ClusterStatus): readonly Voter[] {
  if (!qdevice) return members;
  const present = sum(members.filter(({ online }) => online));
  // With an even number of nodes, the QDevice has one vote.
  return [...members, { name: "the QDevice", votes: 1, online: presentVotes > present }];
}

/**
 * The voters after a node has been removed. corosync then counts the node list again, even if it was told to expect
 * fewer votes before (`pvecm expected`, `tailmox recover`).
 */
export function votersWithout(status: ClusterStatus, removed: ClusterNode | undefined): readonly Voter[] {
  const voters = losesQdevice(status, removed) ? status.members : currentVoters(status);
  return voters.filter((voter) => voter !== removed);
}

/** A QDevice does not help an odd number of nodes, and its failure would cost a single remaining node its quorum. */
export function losesQdevice({ qdevice, members }: ClusterStatus, removed: ClusterNode | undefined): boolean {
  return qdevice && members.filter((node) => node !== removed).length % 2 === 1;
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

function sum(voters: readonly Voter[]): number {
  return voters.reduce((all, { votes }) => all + votes, 0);
}
