/** Deletes the scheduled points that the retention no longer keeps, unless something depends on them. */

import { clock } from "../../../host/clock.ts";
import { routinely } from "../../../host/unattended.ts";
import type { Cluster } from "../../../model/cluster.ts";
import { readTree } from "../../../model/disks/zfs/lineage.ts";
import { isTwin, twinName } from "../../../model/disks/zfs/twins.ts";
import { nodeObstacle } from "../../../model/parts/runner.ts";
import { readFailovers } from "../../../model/records/failover-file.ts";
import { isOpen } from "../../../model/records/failovers.ts";
import { deleteSavedConfig, listPointConfigs } from "../../../model/records/saved-configs.ts";
import type { Retention } from "../../../model/settings/retention.ts";
import type { GuestSetup } from "../../../pve/guests/guest.ts";
import { deleteSnapshot } from "../../../pve/guests/snapshot-tasks.ts";
import { otherPoolsOf } from "../../../pve/guests/storage.ts";
import { jobsOf, type ReplicationJob } from "../../../pve/replication/jobs.ts";
import { isInUse, readSnapshotUses, type SnapshotUse } from "../../../storage/zfs/dependents.ts";
import { jobPrefix, ORIGIN_PREFIX, pointName } from "../../../storage/zfs/names.ts";
import { replicatedDatasets, wantsPoints } from "./eligible.ts";
import { isSending, type PointGuest, readAgain, type ScheduledPoint } from "./guests.ts";
import { BACKUP_RUNS, guestObstacle, IS_BUSY, isLow } from "./obstacles.ts";
import { surplusOf, totalOf } from "./retention.ts";

/** Returns why the rest has to wait, if it does. */
export async function prune(cluster: Cluster, known: PointGuest, retention: Retention | undefined) {
  // Everything is read again for each point, because a deletion can take minutes.
  for (let left = unwantedOf(known, retention).length; left > 0; left--) {
    const obstacle = (await guestObstacle(cluster, known)) ?? (await nodeObstacle(cluster));
    const guest = await readAgain(cluster, known);
    const [point] = guest ? await findPrunable(cluster, guest, retention) : [];
    if (!guest || !point || guest.settings.get("lock") !== known.settings.get("lock")) break;
    const why = guest.points.includes(point)
      ? "the setting restore-points no longer keeps it"
      : "nothing depends on it any more";
    const reason = obstacle ?? (await routinely(why, () => deletePoint(cluster, guest, point)));
    if (reason !== undefined) return reason;
  }
  return undefined;
}

/** Returns why it has to wait, if it does. If Proxmox lists the point, a failure may leave the guest locked (repair.ts). */
export async function deletePoint(cluster: Cluster, guest: GuestSetup, point: ScheduledPoint) {
  const node = await cluster.node(guest.home);
  if (point.isListed)
    return (await deleteSnapshot(node, guest, point.name)) === "backup" ? BACKUP_RUNS : undefined;
  for (const { dataset, name } of point.parts)
    if (!(await cluster.replication.whileIdle(node, guest.id, "destroy", [`${dataset}@${name}`])))
      return IS_BUSY;
  await deleteSavedConfig(node, { guest: guest.id, point: point.name });
  return undefined;
}

/** The surplus points, and the snapshots that a restore has left for the sake of a clone or of another snapshot. */
function unwantedOf(guest: PointGuest, retention: Retention | undefined): ScheduledPoint[] {
  const isStale = (twin: SnapshotUse) =>
    !guest.snapshots.some(({ name, timeMs }) => twinName(name) === twin.name && timeMs <= twin.createdMs);
  const leftovers = guest.onDisks
    .filter((one) => one.name.startsWith(ORIGIN_PREFIX) || (isTwin(one) && isStale(one)))
    .map((one) => ({ name: one.name, timeMs: one.createdMs, isListed: false, parts: [one] }));
  const surplus = retention && wantsPoints(guest) ? surplusOf(retention, guest.points, clock.now()) : [];
  return [...surplus.filter(({ isListed }) => !isListed || !guest.settings.has("lock")), ...leftovers];
}

/** What can be deleted now. It asks no other node while there is no candidate. */
export async function findPrunable(cluster: Cluster, guest: PointGuest, retention: Retention | undefined) {
  return withoutNeeded(cluster, guest, unwantedOf(guest, retention), retention && totalOf(retention));
}

/**
 * Leaves out the points on which something depends. `count` is how many points a replica usually has, and is undefined if
 * no retention asks for this deletion.
 */
export async function withoutNeeded(
  cluster: Cluster,
  guest: PointGuest,
  points: readonly ScheduledPoint[],
  count?: number,
): Promise<ScheduledPoint[]> {
  if (points.length === 0 || (await isSending(cluster, guest))) return [];
  const records = await readFailovers(cluster.here, guest.id);
  const origins = records.flatMap(({ savedDisks }) => savedDisks.map(({ origin }) => origin));
  // Any point from before a failover may be the last one that the guest shares with what the failed node has.
  const failedMs = Math.max(-1, ...records.filter(isOpen).map(({ takenMs }) => takenMs));
  let free = points.filter(
    ({ timeMs, parts }) =>
      timeMs > failedMs && !parts.some((one) => isInUse(one) || origins.includes(one.guid)),
  );
  for (const job of jobsOf(await cluster.config(), guest.id)) {
    if (free.length === 0) break;
    const needed = await neededBy(cluster, guest, job, count);
    free = free.filter(({ parts }) => !parts.some((one) => needed.includes(one)));
  }
  return free;
}

/** The snapshots that a replica depends on. */
async function neededBy(cluster: Cluster, guest: PointGuest, job: ReplicationJob, count: number | undefined) {
  const byDataset = Map.groupBy(guest.onDisks, ({ dataset }) => dataset);
  const datasets = [...byDataset.keys()];
  const isOnline = await cluster.isOnline(job.target);
  const there = isOnline ? await readSnapshotUses(await cluster.node(job.target), datasets) : undefined;
  const isUrgent = !there && (count === undefined || (await isLow(cluster, guest.home, datasets)));
  const copyOf = ({ guid }: SnapshotUse) => there?.find((one) => one.guid === guid);
  return [...byDataset].flatMap(([dataset, own]) => {
    const lastRun = own.findLastIndex(({ name }) => name.startsWith(jobPrefix(job.id)));
    const lacksRun = lastRun < 0 && replicatedDatasets(guest).includes(dataset);
    // Proxmox then refuses to delete the snapshots that it lists, because the job's next run may build on one.
    const listed = lacksRun ? own.filter(({ name }) => guest.sections.has(name)) : [];
    if (there) {
      const base = own.findLast(copyOf);
      // A run fails if it cannot destroy on the replica what is gone here.
      return [...listed, ...own.filter((one) => one === base || [copyOf(one) ?? []].flat().some(isInUse))];
    }
    // The base is among the oldest points, because the later ones were taken while that node was away.
    const later = own.filter(pointName).slice(count ?? own.length);
    if (lacksRun) return own.filter((one) => !later.includes(one));
    // Whatever has reached that node may have a clone there. That is rare, and matters less than a low pool or
    // the owner's command.
    return isUrgent ? [] : own.slice(0, lastRun + 1);
  });
}

/**
 * Deletes the stored settings of the points that have gone in another way, as with a rollback or with their guest. A
 * replica or saved data may still have such a point, so this waits until every node can be asked.
 */
export async function deleteUnusedConfigs(cluster: Cluster, guests: readonly PointGuest[]): Promise<void> {
  const [config, records] = await Promise.all([cluster.config(), readFailovers(cluster.here)]);
  const unused = (await listPointConfigs(cluster.here)).filter(({ guest, point }) => {
    // A guest without any point may only be waiting for its pool.
    const points = guests.find(({ id }) => id === guest)?.points ?? [];
    const isGone =
      !config.homes.has(guest) || (points.length > 0 && !points.some(({ name }) => name === point));
    return isGone && !records.some((one) => one.guest === guest);
  });
  if (unused.length === 0) return;
  const names = config.members.size > 0 ? [...config.members.keys()] : [await cluster.ownName()];
  const areOnline = await Promise.all(names.map((name) => names.length === 1 || cluster.isOnline(name)));
  if (areOnline.includes(false)) return;
  const ids = [...new Set(unused.map(({ guest }) => guest))];
  const trees = names.map(async (name) => readTree(await cluster.node(name), otherPoolsOf(config, []), ids));
  const datasets = (await Promise.all(trees)).flatMap((tree) => [...tree.values()]);
  for (const one of unused) {
    const own = datasets.filter(({ name }) => name.includes(`-${one.guest}-`));
    if (!own.some(({ snapshots }) => snapshots.map(pointName).includes(one.point)))
      await deleteSavedConfig(cluster.here, one);
  }
}
