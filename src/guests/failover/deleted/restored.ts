/**
 * A backup that is restored over a guest gives it new disks, so its replica has nothing in common with it. The owner has
 * chosen that, so the replica becomes a saved state, which raises no alert, and not unreplicated data. The same goes
 * for the replica of a disk whose name a new disk has taken.
 */

import type { Cluster } from "../../../model/cluster.ts";
import { readVolumes } from "../../../model/disks/zfs/barriers.ts";
import { isOfJob } from "../../../model/disks/zfs/compare.ts";
import { readOwnerChanges } from "../../../model/disks/zfs/owner-changes.ts";
import { type ListedTask, REPLACING, readListedTasks } from "../../../pve/guests/task-lists.ts";
import type { PveNode } from "../../../pve/nodes.ts";
import { findJob } from "../../../pve/replication/jobs.ts";
import { writtenSince } from "../../../storage/zfs/compare.ts";
import type { Dataset } from "../../../storage/zfs/datasets.ts";
import { hasChangedFiles, type Pending } from "../reconcile.ts";
import { addFormer } from "./copies.ts";
import { timeOfData } from "./set-aside.ts";
import { isReceived } from "./volumes.ts";

/** Whether the guest was restored, and not deleted, since the last sync. A restore that fails may have freed its disks too. */
export function wasRestored(tasks: readonly ListedTask[], replicas: readonly Dataset[]): boolean {
  const syncMs = timeOfData(replicas);
  if (syncMs === undefined) return false;
  const later = tasks.filter(({ end }) => end === undefined || 1000 * end >= syncMs);
  return (
    later.some(({ type }) => type.endsWith("restore")) && !later.some(({ type }) => type.endsWith("destroy"))
  );
}

/** `replicas` are all the guest's volumes on `node`. */
export async function hasReplacedDisk(
  cluster: Cluster,
  node: PveNode,
  guest: string,
  replicas: readonly Dataset[],
): Promise<boolean> {
  const changes = await readOwnerChanges(cluster, { guest, target: node.name }, replicas);
  // A later run may be one that this node has made of its own changes.
  return changes.some(
    ({ kind, replica, sent }) => kind === "replaced" && replica.snapshots.findLast(isOfJob) === sent,
  );
}

/** The guest may have run on this node, and the owner did not know of that data when choosing the backup. */
export async function hasOwnChanges(node: PveNode, replicas: readonly Dataset[]): Promise<boolean> {
  for (const replica of replicas) {
    const lastSync = replica.snapshots.findLast(isOfJob);
    if (lastSync && writtenSince(replica, lastSync) > 0 && (await hasChangedFiles(node, replica, lastSync)))
      return true;
  }
  return false;
}

/** For a replica that differs from its guest. After a restore or a replaced disk, this hands the guest to `handleDeleted`. */
export async function noticeRestore(
  cluster: Cluster,
  node: PveNode,
  guest: string,
  pools: readonly string[],
): Promise<Pending | undefined> {
  const home = (await cluster.config()).homes.get(guest);
  if (home === undefined) return undefined;
  const tasks = await readListedTasks(await cluster.node(home), guest, REPLACING);
  const volumes = await readVolumes(node, { guest, pools: [], otherPools: [...pools] });
  const replicas = [...volumes.values()].filter(isReceived);
  const isExplained = wasRestored(tasks, replicas) || (await hasReplacedDisk(cluster, node, guest, replicas));
  if (!isExplained || (await hasOwnChanges(node, replicas))) return undefined;
  const reason = "the guest has new disks, and its former replica is being set aside";
  return (await addFormer(node, guest)) ? { state: "waiting", reason } : undefined;
}

/** The guest has no replica on that node until its job runs, which may otherwise be a day later. */
export async function replicateSoon(cluster: Cluster, guest: string, target: string): Promise<void> {
  const config = await cluster.config();
  const [home, job] = [config.homes.get(guest), findJob(config, { guest, target })];
  if (home !== undefined && job?.isEnabled)
    await cluster.replication.scheduleNow(await cluster.node(home), job.id);
}
