/**
 * The snapshot on which a job builds grows for as long as the job cannot run, and guests come before a current replica. So
 * an almost full pool gives it up. Proxmox sends nothing without a common snapshot, so the comparison then sets the replica aside.
 */

import { dirname } from "node:path/posix";
import type { Cluster } from "../../../cluster/cluster.ts";
import { clock } from "../../../host/clock.ts";
import { because } from "../../../host/unattended.ts";
import { lacksQuorum } from "../../../pve/membership.ts";
import { isSameReplica, jobsOf, type ReplicationJob } from "../../../pve/replication/jobs.ts";
import { isPostponed, parseReplicationState, REPLICATION_STATE } from "../../../pve/replication/state.ts";
import { isLarge } from "../../../space/churn.ts";
import { decideSpace, type Holding, shortageOf } from "../../../space/decide.ts";
import { isSending } from "../../../state/records/initial-syncs.ts";
import type { PoolSpace } from "../../../storage-tools/pool.ts";
import { poolOf } from "../../../storage-tools/volume-names.ts";
import type { Dataset, Snapshot } from "../../../storage-tools/zfs/datasets.ts";
import { readSnapshotUses } from "../../../storage-tools/zfs/dependents.ts";
import { freedIn, untilFreed } from "../../../storage-tools/zfs/freed.ts";
import { BARRIER_PREFIX, isBarrier, isOfJob, pointName } from "../../../storage-tools/zfs/names.ts";
import { isNegligible } from "../../admission/decide.ts";
import { updateKept } from "../kept.ts";
import { readPoolsOf } from "../list.ts";
import { POSTPONED_MS } from "./postpone.ts";
import type { ZfsGuest } from "./unusual.ts";

interface Base extends Holding {
  readonly bytes: number;
  readonly pool: string;
  readonly jobs: readonly ReplicationJob[];
  readonly parts: readonly { readonly volume: Dataset; readonly doomed: readonly Snapshot[] }[];
}

/** It only reads, and measures nothing unless a pool is almost full. */
export async function planBases(cluster: Cluster, guests: readonly ZfsGuest[]): Promise<Base[]> {
  const names = guests.flatMap(({ datasets }) => datasets.map(({ name }) => dirname(name)));
  const pools = [...(await readPoolsOf(cluster.here, names)).values()];
  const claim = { purpose: "emergency" } as const;
  const bases: Base[] = [];
  for (const pool of new Map(pools.map((one) => [one.name, one])).values()) {
    if (!shortageOf(pool, claim)) continue;
    const found = [];
    for (const guest of guests) found.push(...(await measure(cluster, guest, pool)));
    // A full transfer is too much for a little room in a pool that the guests have filled by themselves.
    if (!isLarge({ bytes: found.reduce((sum, { bytes }) => sum + bytes, 0) }, pool)) continue;
    const decision = decideSpace(pool, claim, found, clock.now());
    if (decision.verdict === "free") bases.push(...decision.first);
  }
  return bases;
}

async function measure(cluster: Cluster, guest: ZfsGuest, pool: PoolSpace): Promise<Base[]> {
  const { here } = cluster;
  const jobs = jobsOf(await cluster.config(), guest.id).filter(({ kind }) => kind === "zfs");
  const volumes = guest.datasets.filter(({ name }) => name.startsWith(`${pool.name}/`));
  if (volumes.length === 0 || !(await isStuck(cluster, jobs)) || (await isSending(here, guest.id))) return [];
  const uses = await readSnapshotUses(
    here,
    volumes.map(({ name }) => name),
  );
  // A clone or any other hold means saved data, which never gives way.
  const isFree = (one: Snapshot) => {
    const use = uses.find(({ guid }) => guid === one.guid);
    return use?.clones.length === 0 && use.holds === Number(isBarrier(one) && one.isHeld);
  };
  const isOurs = (one: Snapshot) => isOfJob(one) || isBarrier(one) || pointName(one) !== undefined;
  const parts = volumes.map((volume) => ({ volume, doomed: volume.snapshots.filter(isOurs).filter(isFree) }));
  let bytes = 0;
  for (const { volume, doomed } of parts) bytes += await freedIn(here, volume)(new Set(doomed));
  if (isNegligible(bytes, pool.totalBytes)) return [];
  return [{ kind: "base", guest: guest.id, timeMs: 0, bytes, pool: pool.name, jobs, parts }];
}

/** A job that runs lets its old snapshot go by itself. */
async function isStuck(cluster: Cluster, jobs: readonly ReplicationJob[]): Promise<boolean> {
  const states = parseReplicationState((await cluster.here.text(REPLICATION_STATE)) ?? "");
  for (const { guest, target, isEnabled } of jobs) {
    const state = states.find((one) => one.guest === guest && one.target === target);
    if (!isEnabled || isPostponed(state) || state?.fail_count) return true;
    if ((await lacksQuorum(cluster.here)) || !(await cluster.isOnline(target))) return true;
  }
  return false;
}

export async function giveUpBases(cluster: Cluster, guests: readonly ZfsGuest[]): Promise<void> {
  const { here, replication } = cluster;
  for (const { guest, pool, jobs, parts } of await planBases(cluster, guests)) {
    if (!(await replication.isIdle(here, guest, 0))) continue;
    await because(`the ZFS pool ${pool} is almost full`, async () => {
      // The owner may enable a job again. One that a failover has disabled has never run here, and gets a new state.
      const states = parseReplicationState((await here.text(REPLICATION_STATE)) ?? "");
      const hasRun = (job: ReplicationJob) =>
        states.some((one) => isSameReplica(one, job) && one.last_sync > 0);
      for (const job of jobs.filter((one) => one.isEnabled || hasRun(one)))
        await replication.postpone(here, job, clock.now() + POSTPONED_MS, "without base");
      // A job that can build on an older snapshot would delete the kept point on the replica too.
      if (!(await lacksQuorum(here)))
        await updateKept(cluster, guest, (kept) => kept && { ...kept, isGivenUp: true });
      for (const { volume, doomed } of parts) {
        const held = doomed.filter(({ isHeld }) => isHeld);
        // A node that has failed may still try to roll the volume back to a snapshot of the guest.
        if (held.length > 0)
          await here.zfs.snapshotAndHold([`${volume.name}@${BARRIER_PREFIX}${clock.now()}`]);
        await here.zfs.destroySnapshots(
          volume.name,
          doomed.map(({ name }) => name),
        );
        await here.zfs.releaseHeld(volume.name, held);
      }
    });
    await untilFreed(here, poolOf(pool));
    console.log(
      `Deleted the snapshots on which the replication of guest ${guest} builds, because ${pool} is almost full.`,
    );
  }
}
