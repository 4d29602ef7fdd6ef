import { UserError } from "../errors.ts";
import { majorityOf, sumVotes } from "../pve/quorum.ts";
import type { ClusterNode, ClusterStatus } from "../pve/types.ts";

/** Returns the nodes that are offline on purpose right now (`tailmox away`). */
export function awayIn({ members }: Pick<ClusterStatus, "members">): ClusterNode[] {
  return members.filter(({ away }) => away !== undefined);
}

/** Returns the cluster with only the nodes that are expected to be online. */
export function withoutAway(cluster: ClusterStatus): ClusterStatus {
  return { ...cluster, members: cluster.members.filter(({ away }) => away === undefined) };
}

/** Counts the missing votes, apart from those of nodes that are offline on purpose. */
export function missingVotes(cluster: ClusterStatus): number {
  return cluster.expectedVotes - sumVotes(awayIn(cluster)) - cluster.presentVotes;
}

/** Whether the cluster is quorate and has all the votes that are expected to be present. */
export function isWhole(cluster: ClusterStatus): boolean {
  return cluster.quorate && missingVotes(cluster) <= 0;
}

/** Returns the error if this change of corosync.conf needs a node that is offline on purpose. */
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
  // The vote of a joining host is expected before it arrives, and stays expected if the join fails.
  const needed = majorityOf(cluster.expectedVotes + 1);
  if (work !== "join" || cluster.presentVotes >= needed) return undefined;
  const votes = `${needed} votes are needed as soon as the join begins, and only ${cluster.presentVotes} ${cluster.presentVotes === 1 ? "is" : "are"} present`;
  return refusal(first, `${votes}: a failed join would leave the cluster read-only`);
}

/** Source: docs/dev/facts/proxmox.md#after-a-split. */
export const STAYS_BEHIND =
  "tailmox has not confirmed that it fetches the latest corosync.conf at boot, and an outdated one can freeze /etc/pve on all nodes";

export function catchUpFix(name: string): string {
  return `while ${name} is online, run tailmox up on it, then tailmox away ${name}`;
}

/** Returns the notes below a plan that changes corosync.conf while these nodes are offline. */
export function formatAway(away: readonly { readonly name: string }[]): string[] {
  return away.map(
    ({ name }) =>
      `${name} is marked as away, and will fetch this change when it boots. If it is only suspended, or boots without internet access, ` +
      "run tailmox doctor once it is online.",
  );
}
