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
export type Voter = Pick<ClusterNode, "name" | "votes" | "online">;

export function votesNow({ expectedVotes, presentVotes }: ClusterStatus): Votes {
  return { expected: expectedVotes, present: presentVotes, quorum: majorityOf(expectedVotes) };
}

export function votesOfVoters(voters: readonly Voter[]): Votes {
  const expected = sum(voters);
  return { expected, present: sum(voters.filter(({ online }) => online)), quorum: majorityOf(expected) };
}

export function currentVoters({ members, qdevice, presentVotes }: ClusterStatus): readonly Voter[] {
  return votersWith(members, qdevice, presentVotes > sum(members.filter(({ online }) => online)));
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

function sum(voters: readonly Voter[]): number {
  return voters.reduce((all, { votes }) => all + votes, 0);
}
