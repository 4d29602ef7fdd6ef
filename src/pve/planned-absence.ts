import { UserError } from "../errors.ts";
import { majorityOf } from "./quorum.ts";
import type { ClusterNode, ClusterStatus } from "./types.ts";

/** The members that are off on purpose right now (`tailmox away`). */
export function awayIn({ members }: Pick<ClusterStatus, "members">): ClusterNode[] {
  return members.filter(({ away }) => away !== undefined);
}

/** The cluster with those members that should be there. */
export function withoutAway(cluster: ClusterStatus): ClusterStatus {
  return { ...cluster, members: cluster.members.filter(({ away }) => away === undefined) };
}

/** Votes that should be there, and are not. */
export function missingVotes(cluster: ClusterStatus): number {
  const excused = awayIn(cluster).reduce((sum, { votes }) => sum + votes, 0);
  return cluster.expectedVotes - excused - cluster.presentVotes;
}

/** It has a quorum, and nobody is missed. */
export function isWhole(cluster: ClusterStatus): boolean {
  return cluster.quorate && missingVotes(cluster) <= 0;
}

/** Why corosync.conf cannot be changed like that while these members are away; undefined where it can. */
export function cannotDoWithout(cluster: ClusterStatus, work: "join" | "tune"): UserError | undefined {
  const away = awayIn(cluster);
  const [first] = away;
  if (!first) return undefined;
  const refusal = ({ name }: ClusterNode, likely: string, more = "") =>
    new UserError(
      "E_CLUSTER_NOT_WHOLE",
      `${name} is marked as away and is offline, but this change needs it`,
      {
        likely,
        fix: `power on ${name} and run the same command again${more}`,
      },
    );
  const behind = away.find((member) => !member.away?.catchesUp);
  if (behind) return refusal(behind, STAYS_BEHIND, `. To avoid this next time: ${catchUpFix(behind.name)}`);
  if (first === cluster.members[0]) {
    return refusal(first, "the node with the lowest node ID holds the lock for cluster changes");
  }
  // The joiner's vote is expected before it is there, and for good where its join fails.
  const needed = majorityOf(cluster.expectedVotes + 1);
  if (work !== "join" || cluster.presentVotes >= needed) return undefined;
  const votes = `${needed} votes are needed as soon as the join begins, and only ${cluster.presentVotes} ${cluster.presentVotes === 1 ? "is" : "are"} present`;
  return refusal(first, `${votes}: a failed join would leave the cluster read-only`);
}

/** Source: docs/facts/proxmox.md#after-a-split. */
export const STAYS_BEHIND =
  "tailmox has not confirmed that it fetches the latest corosync.conf at boot, and an outdated one can freeze /etc/pve on all nodes";

export function catchUpFix(name: string): string {
  return `while ${name} is online, run tailmox up on it, then tailmox away ${name}`;
}

/** Below the plan of whatever changes corosync.conf without them. */
export function formatAway(away: readonly { readonly name: string }[]): string[] {
  return away.map(
    ({ name }) =>
      `${name} is marked as away, and will fetch this change when it boots. If it is only suspended, or boots without internet access, ` +
      "run tailmox doctor once it is online.",
  );
}
