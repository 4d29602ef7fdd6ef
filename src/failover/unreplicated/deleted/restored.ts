/**
 * A backup that is restored over a guest gives it new disks, so its replica has nothing in common with it. The owner has
 * chosen that, so the replica becomes a saved state, which raises no alert, and not unreplicated data. The same goes
 * for the replica of a disk whose name a new disk has taken, and for one that its job cannot delete.
 */

import type { Cluster } from "../../../cluster/cluster.ts";
import { type ListedTask, REPLACING, readListedTasks } from "../../../pve/guests/task-lists.ts";
import type { PveNode } from "../../../pve/nodes.ts";
import { driver } from "../../../storage/disks.ts";
import type { ComparableVolume } from "../../../storage/volume.ts";
import type { Pending } from "../reconcile.ts";
import { addFormer } from "./copies.ts";
import { timeOfData } from "./set-aside.ts";

/** Whether the guest was restored, and not deleted, since the last sync. A restore that fails may have freed its disks too. */
export function wasRestored(tasks: readonly ListedTask[], replicas: readonly ComparableVolume[]): boolean {
  const syncMs = timeOfData(replicas);
  if (syncMs === undefined) return false;
  const later = tasks.filter(({ end }) => end === undefined || 1000 * end >= syncMs);
  return (
    later.some(({ type }) => type.endsWith("restore")) && !later.some(({ type }) => type.endsWith("destroy"))
  );
}

/** The guest may have run on this node, and the owner did not know of that data when choosing the backup. */
export async function hasOwnChanges(replicas: readonly ComparableVolume[]): Promise<boolean> {
  for (const replica of replicas) if (await replica.hasOwnChanges()) return true;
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
  const volumes = await driver.volumesOf(node, { guest, otherPools: pools });
  const replicas = [...volumes.values()].filter(({ isReceived }) => isReceived);
  const isExplained =
    wasRestored(tasks, replicas) || (await driver.hasReplacedDisk(cluster, node, guest, replicas));
  if (!isExplained || (await hasOwnChanges(replicas))) return undefined;
  const reason = "the guest has new disks, and its former replica is being set aside";
  const isAdded = await addFormer(node, guest);
  return isAdded ? { state: "waiting", reason } : undefined;
}
