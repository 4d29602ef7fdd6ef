import { type HeldLock, type LockHolder, lockNodeOf, takeClusterLock } from "../../cluster/lock.ts";
import { cannotDoWithout, isWhole } from "../../cluster/planned-absence.ts";
import { UserError } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import type { Host } from "../../host/host.ts";
import { pollUntil } from "../../host/run.ts";
import { votesOf } from "../../links/index.ts";
import { armHaAgain, withHaDisarmed } from "../../pve/ha/disarm.ts";
import { type ClusterStatus, isSameCluster, sameName } from "../../pve/types.ts";
import type { JoinLock } from "../steps/join-cluster.ts";
import { nameTaken, noShell } from "./refusal-messages.ts";

type Self = Pick<LockHolder, "name" | "address">;

interface KnownMember {
  readonly name: string;
  readonly address: string;
  readonly shell?: Host;
  readonly ask: () => Promise<ClusterStatus | undefined>;
}

/**
 * Returns the lock that allows one join at a time. It is held on the node with the lowest ID, so a join needs root SSH
 * access to that node. The cluster is checked again under the lock, because another host may have joined or failed to
 * join since the plan was made. No node may have this host's name, because pvecm would replace it
 * (docs/dev/facts/proxmox.md#join).
 */
export function joinLockOn(
  self: Self,
  cluster: ClusterStatus,
  known: readonly KnownMember[],
  { waitMs, settleMs = SETTLE_MS }: { waitMs: number; settleMs?: number },
): JoinLock {
  const first = lockNodeOf(cluster.members);
  const lockNode = known.find(({ address }) => address === first?.link0);
  let lock: HeldLock | undefined;
  let members: ClusterStatus["members"] = [];
  const joinLock: JoinLock = {
    take: async (onProgress) => {
      if (!lockNode?.shell)
        throw noShell(lockNode ?? { name: first?.name ?? "?", address: first?.link0 ?? "?" });
      lock = await takeClusterLock(lockNode.shell, { ...self, work: "is joining" }, { waitMs, onProgress });
      try {
        const now = await completeCluster(cluster, lockNode, settleMs);
        const refusal = cannotDoWithout(now, "join");
        if (refusal) throw refusal;
        assertNameFree(now, self);
        ({ members } = now);
      } catch (error) {
        await joinLock.release();
        throw error;
      }
    },
    members: () => members,
    release: async () => {
      const held = lock;
      lock = undefined;
      await held?.release();
    },
  };
  return joinLock;
}

/**
 * Keeps HA disarmed for as long as the lock is held. During a join, the nodes of a cluster with a QDevice may depend on
 * its vote or on that of the new node, and a single internet outage would take both away and fence them all.
 */
export function disarmingHa(lock: JoinLock, member: Host): JoinLock {
  let isHeld = false;
  const release = async () => {
    // If this fails, the step for the QDevice arms HA, or else the timer on `member` does.
    if (isHeld) await armHaAgain(member, () => undefined).catch(() => undefined);
    isHeld = false;
    await lock.release();
  };
  const take: JoinLock["take"] = async (onProgress) => {
    await lock.take(onProgress);
    isHeld = true;
    try {
      await withHaDisarmed(member, onProgress, async () => undefined, { staysDisarmed: true });
    } catch (error) {
      await release();
      throw error;
    }
  };
  return { ...lock, take, release };
}

/** All nodes need a moment to count the vote of a host that has just joined. */
const SETTLE_MS = 15_000;

async function completeCluster(
  cluster: ClusterStatus,
  lockNode: KnownMember,
  settleMs: number,
): Promise<ClusterStatus> {
  const ask = () => lockNode.ask().catch(() => undefined);
  const now = await pollUntil(settleMs, 1_000, ask, (one) => one !== undefined && isWhole(one));
  if (!now || !isSameCluster(now, cluster)) {
    const state = now ? `is now in "${now.name}"` : "does not respond, or is no longer in a cluster";
    throw new UserError("E_CLUSTER_CHANGED", `${lockNode.name} ${state}`, {
      likely: `"${cluster.name}" was dissolved so that its node could join another cluster`,
      fix: `run ${advised("up")} again`,
    });
  }
  if (isWhole(now)) return now;
  throw new UserError("E_CLUSTER_NOT_WHOLE", `nodes of "${now.name}" are offline: ${votesOf(now)}`, {
    likely: "a node went offline, or another host is joining right now",
    fix: `wait until pvecm status on a cluster node shows all votes, then run ${advised("up")} again`,
  });
}

function assertNameFree(cluster: ClusterStatus, self: Self): void {
  const listed = cluster.members.find(({ name }) => sameName(name, self.name));
  if (!listed) return;
  if (listed.link0 !== self.address) throw nameTaken(cluster, listed);
  throw new UserError("E_CLUSTER_CHANGED", `"${cluster.name}" already lists this host`, {
    likely: "another join of this host was started at the same time",
    fix: `run ${advised("up")} again`,
  });
}
