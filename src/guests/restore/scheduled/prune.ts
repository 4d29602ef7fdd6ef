/** Deletes the scheduled points that the retention no longer keeps, unless something depends on them. */

import { clock } from "../../../host/clock.ts";
import type { Cluster } from "../../../pve/cluster.ts";
import { deleteSnapshot } from "../../../pve/guests/snapshot-tasks.ts";
import { jobsOf, type ReplicationJob } from "../../../pve/replication/jobs.ts";
import type { Retention } from "../../../pve/settings/retention.ts";
import { isOpen } from "../../../pve/state/failovers.ts";
import { isInUse, readSnapshotUses, type SnapshotUse } from "../../../pve/zfs/dependents.ts";
import { jobPrefix } from "../../../pve/zfs/names.ts";
import { readFailovers } from "../../failover/records.ts";
import { datasetsIn, lineageOf, type PointGuest, readAgain } from "./guests.ts";
import { guestObstacle, nodeObstacle, replicatedDatasets } from "./obstacles.ts";
import { surplusOf } from "./retention.ts";

/** What has to wait is deleted after the guest's next point. A failure may leave the guest locked (repair.ts). */
export async function prune(cluster: Cluster, taken: PointGuest, retention: Retention): Promise<void> {
  const surplus = (guest: PointGuest) => surplusOf(retention, guest.snapshots, lineageOf(guest), clock.now());
  // Everything is read again for each point, because a deletion can take minutes.
  for (let left = surplus(taken).length; left > 0; left--) {
    if ((await guestObstacle(cluster, taken)) ?? (await nodeObstacle(cluster))) return;
    const guest = await readAgain(cluster, taken);
    if (!guest || guest.settings.has("lock")) return;
    const names = surplus(guest).map(({ name }) => name);
    const needed = await findNeeded(cluster, guest, names);
    const name = names.find((one) => !needed.includes(one));
    if (name === undefined || (await deleteSnapshot(cluster.here, guest, name)) === "backup") return;
    console.log(`Deleted the restore point ${name} of ${guest.title}.`);
  }
}

/** Returns the names of the snapshots that must stay, at least those among `names`. */
async function findNeeded(cluster: Cluster, guest: PointGuest, names: readonly string[]) {
  const records = await readFailovers(cluster.here);
  // Any point may be the last one that the guest shares with what the failed node has.
  if (records.some((one) => one.guest === guest.id && isOpen(one))) return names;
  const config = await cluster.config();
  const datasets = [...new Set(names.flatMap((name) => datasetsIn(config, guest, name)))];
  const own = await readSnapshotUses(cluster.here, datasets);
  const origins = records.flatMap(({ kept }) => kept.map(({ origin }) => origin));
  const needed = own.filter((one) => isInUse(one) || origins.includes(one.guid));
  for (const job of jobsOf(config, guest.id)) {
    const isOnline = await cluster.isOnline(job.target);
    const there = isOnline ? await readSnapshotUses(await cluster.node(job.target), datasets) : undefined;
    for (const dataset of datasets) {
      const ofDisk = (one: SnapshotUse) => one.dataset === dataset;
      const isReplicated = replicatedDatasets(guest).includes(dataset);
      needed.push(...neededBy(job, isReplicated, own.filter(ofDisk), there?.filter(ofDisk)));
    }
  }
  return needed.map(({ name }) => name);
}

/** The snapshots of one disk that a replica depends on. `there` is undefined if its node is offline. */
function neededBy(
  job: ReplicationJob,
  isReplicated: boolean,
  own: readonly SnapshotUse[],
  there: readonly SnapshotUse[] | undefined,
): readonly SnapshotUse[] {
  const lastRun = own.findLastIndex(({ name }) => name.startsWith(jobPrefix(job.id)));
  // Proxmox refuses to delete any snapshot then, because the job's next run may build on it.
  if (isReplicated && lastRun < 0) return own;
  // Whatever has reached that node may have a clone there. The later points have not, so they do not pile up.
  if (!there) return own.slice(0, lastRun + 1);
  const copyOf = ({ guid }: SnapshotUse) => there.find((one) => one.guid === guid);
  const base = own.findLast(copyOf);
  // A run fails if it cannot destroy on the replica what is gone here.
  return own.filter((one) => one === base || [copyOf(one) ?? []].flat().some(isInUse));
}
