/** Deletes replicas and unfinished initial syncs, but never a dataset that may have data of its own. */

import { dirname } from "node:path/posix";
import type { Cluster } from "../../../cluster/cluster.ts";
import { UserError } from "../../../errors.ts";
import { readAttachedDatasets } from "../../../pve/guests/attached.ts";
import { readSetup } from "../../../pve/guests/guest.ts";
import { datasetsIn, otherPoolsOf } from "../../../pve/guests/storage.ts";
import type { ClusterConfig, PveNode } from "../../../pve/nodes.ts";
import { findJob, jobsOf, type ReplicaId } from "../../../pve/replication/jobs.ts";
import type { InitialSync } from "../../../state/records/initial-syncs.ts";
import { isSaved } from "../../../storage-tools/volume-names.ts";
import { commonSnapshot, isUnchangedReplica } from "../../../storage-tools/zfs/compare.ts";
import type { Dataset, Datasets, Snapshot } from "../../../storage-tools/zfs/datasets.ts";
import { initialSyncPrefix, jobPrefix, parseJobSnapshot } from "../../../storage-tools/zfs/names.ts";
import type { Discarded, Removal, RemovalPlan } from "../../replicas.ts";
import { clonesOf } from "../lineage.ts";
import { isHeldBarrier, readVolumes } from "../volumes.ts";
import { dropSnapshots, renameToBase } from "./snapshots.ts";

export async function planReplicaRemoval(
  cluster: Cluster,
  removal: Removal,
  target: PveNode,
  all: readonly string[],
): Promise<RemovalPlan> {
  const config = await cluster.config();
  const { replicas, others, onSource, onTarget } = await classify(config, removal, target);
  assertNoClones(removal, replicas, onTarget, all);
  const isOurs = ({ name }: Snapshot) => name.startsWith(initialSyncPrefix(removal.target));
  const hasSnapshots = removal.datasets.some((name) => onSource.get(name)?.snapshots.some(isOurs));
  const isGone = replicas.length === 0 && !removal.queued && !removal.job;
  const orphans = isGone ? await orphanPrefixes(cluster, config, removal, onSource) : [];
  const isEmpty = isGone && !hasSnapshots && orphans.length === 0;
  return {
    replicas,
    others,
    isEmpty,
    apply: () => deleteReplicas(cluster, removal, target, orphans, others),
  };
}

/**
 * Separates the replicas on the target, which may be deleted, from datasets that may have data of their own. The
 * datasets in `spared` are never deleted, because the plan has told the owner that they stay.
 */
async function classify(
  { homes }: ClusterConfig,
  { guest, source, queued, datasets }: Removal,
  target: PveNode,
  spared: readonly string[] = [],
) {
  const [onSource, onTarget] = await Promise.all([
    source.zfs.datasets(datasets),
    target.zfs.datasets(datasets),
  ]);
  const wasSent = ({ guid }: Snapshot) => queued?.sent.includes(guid) ?? false;
  const isReplica = (dataset: Dataset) =>
    !spared.includes(dataset.name) &&
    // If the guest has moved to the target, any dataset with a complete snapshot may be its disk.
    (homes.get(guest) !== target.name || dataset.snapshots.length === 0) &&
    isUnchangedReplica(onSource.get(dataset.name), dataset, wasSent);
  const found = datasets.flatMap((name) => onTarget.get(name) ?? []);
  return {
    replicas: found.filter(isReplica),
    others: found.filter((one) => !isReplica(one)).map(({ name }) => name),
    onSource,
    onTarget,
  };
}

/**
 * Finds the snapshots of deleted jobs that no other node has, as a removal leaves them if it is interrupted after it has
 * destroyed the replica. A replica that was left with --keep still needs its snapshot, so every node has to answer.
 */
async function orphanPrefixes(
  cluster: Cluster,
  config: ClusterConfig,
  { source, datasets }: Removal,
  onSource: Datasets,
): Promise<string[]> {
  const jobsIn = (all: Datasets) =>
    datasets
      .flatMap((name) => all.get(name)?.snapshots ?? [])
      .flatMap(({ name }) => parseJobSnapshot(name)?.job ?? []);
  const deleted = jobsIn(onSource).filter((job) => !jobsOf(config).some(({ id }) => id === job));
  if (deleted.length === 0) return [];
  const needed = new Set<string>();
  const others = await cluster.tryNodes([...config.members.keys()].filter((name) => name !== source.name));
  for (const reached of others.values()) {
    if (reached.kind !== "host") return [];
    for (const job of jobsIn(await reached.host.zfs.datasets(datasets))) needed.add(job);
  }
  return deleted.filter((job) => !needed.has(job)).map(jobPrefix);
}

function assertNoClones(
  { guest, target }: ReplicaId,
  replicas: readonly Dataset[],
  onTarget: Datasets,
  removed: readonly string[],
): void {
  for (const { name, origin } of onTarget.values()) {
    if (removed.includes(name) || !replicas.some((replica) => origin?.startsWith(`${replica.name}@`)))
      continue;
    const isSavedData = isSaved(name);
    throw new UserError(
      "E_COPY_IN_THE_WAY",
      `${name} on ${target} depends on the replica of guest ${guest}`,
      {
        likely: isSavedData
          ? "it contains unreplicated changes that were saved after a failover"
          : "it is a linked clone of that guest",
        fix: `add --keep; or ${isSavedData ? `permanently delete those unreplicated changes, which exist nowhere else: tailmox failover --unreplicated ${guest} --delete` : "remove the clone's replication too, which deletes its replica"}`,
      },
    );
  }
}

async function deleteReplicas(
  cluster: Cluster,
  removal: Removal,
  target: PveNode,
  orphans: readonly string[],
  spared: readonly string[],
): Promise<string[]> {
  const { source, datasets } = removal;
  for (const dataset of datasets) await target.zfs.endReceiver(dataset);
  const config = await cluster.config();
  const { replicas, others, onSource } = await classify(config, removal, target, spared);
  const prefixes = [
    initialSyncPrefix(target.name),
    ...orphans,
    ...(removal.job ? [jobPrefix(removal.job)] : []),
  ];
  for (const dataset of replicas) {
    // After an earlier --keep, only the common snapshot's name still says which job there was.
    const volume = onSource.get(dataset.name);
    const job = parseJobSnapshot((volume && commonSnapshot(volume, dataset)?.name) ?? "")?.job;
    if (job && !jobsOf(config).some(({ id }) => id === job)) prefixes.push(jobPrefix(job));
    await target.zfs.discardPartial(dataset);
    if (dataset.snapshots.length > 0) await destroyReplica(target, dataset);
  }
  await dropUnlessBase(cluster, removal, source, datasets, prefixes);
  return others;
}

/**
 * Deletes the snapshots with these prefixes, except a base that is still needed. If the guest has moved to the target
 * before its job had a snapshot, only the initial sync's snapshot is on both nodes. The comparison and the reversed job
 * need it, so it gets a name under which that job deletes it later. Returns false while the guest's node is offline.
 */
async function dropUnlessBase(
  cluster: Cluster,
  { guest, target }: ReplicaId,
  source: PveNode,
  datasets: readonly string[],
  prefixes: readonly string[],
): Promise<boolean> {
  const config = await cluster.config();
  const job = findJob(config, { guest, target: source.name });
  if (job?.source === undefined || job.source === source.name)
    return dropSnapshots(source, datasets, prefixes).then(() => true);
  if (!(await cluster.isOnline(job.source))) return false;
  const home = await cluster.node(job.source);
  const [old, live] = await Promise.all([source.zfs.selected(datasets), home.zfs.selected(datasets)]);
  const prefix = initialSyncPrefix(target);
  for (const volume of datasets.flatMap((name) => old.get(name) ?? [])) {
    const disk = live.get(volume.name);
    const base = commonSnapshot(volume, disk);
    if (disk && base?.name.startsWith(prefix)) {
      await renameToBase(home, disk, base.guid, job.id);
      await renameToBase(source, volume, base.guid, job.id);
    }
    if (base) await dropSnapshots(home, [volume.name], [prefix]);
    // The guest's node may only lack its pool at the moment.
    if (base || volume.snapshots.some(({ name }) => parseJobSnapshot(name)))
      await dropSnapshots(source, [volume.name], prefixes);
  }
  return true;
}

/**
 * A replica's snapshot may be held as the base of data that is saved on another node. That hold is released, because
 * that node has the base too. With a held barrier nothing is released, so ZFS refuses to destroy the replica.
 */
async function destroyReplica(target: PveNode, { name, snapshots }: Dataset): Promise<void> {
  if (!snapshots.some(isHeldBarrier)) await target.zfs.releaseHeld(name, snapshots);
  await target.zfs.destroy(name);
}

export async function discardSync(cluster: Cluster, sync: InitialSync, extent: Discarded): Promise<boolean> {
  const { here } = cluster;
  const prefixes = [initialSyncPrefix(sync.target)];
  if ("only" in extent) {
    await dropSnapshots(here, extent.only, prefixes);
    return deleteSent(cluster, sync, extent.only);
  }
  const config = await cluster.config();
  // The volumes are found by their VMID, because those of a template have other names.
  const volumes = await readVolumes(here, { guest: sync.guest, otherPools: otherPoolsOf(config, []) });
  const hasDropped = await dropUnlessBase(cluster, sync, here, [...volumes.keys()], prefixes);
  if (!hasDropped) return false;
  if (extent.movedTo !== undefined && sync.sent.length > 0) {
    if (!(await cluster.isOnline(extent.movedTo))) return false;
    // An offline migration takes all snapshots along.
    const disks = datasetsIn(config, await readSetup(config, sync.guest));
    await dropSnapshots(await cluster.node(extent.movedTo), disks, prefixes);
  }
  if (!config.members.has(sync.target)) return true;
  return deleteSent(cluster, sync, sync.datasets);
}

/** Deletes those of the datasets on the target that have nothing but what this sync has sent. Returns whether it is done. */
async function deleteSent(
  cluster: Cluster,
  sync: InitialSync,
  datasets: readonly string[],
): Promise<boolean> {
  if (sync.sent.length === 0 || datasets.length === 0) return true;
  if (!(await cluster.isOnline(sync.target))) return false;
  const target = await cluster.node(sync.target);
  for (const dataset of datasets) await target.zfs.endReceiver(dataset);
  const found = await target.zfs.datasets(datasets);
  const absent = datasets.map(dirname).find((pool) => !found.has(pool));
  if (absent !== undefined) throw noPool(absent, sync);
  const onSource = await cluster.here.zfs.selected(datasets);
  const inUse = await readAttachedDatasets(await cluster.config(), sync.guest, target.name);
  for (const replica of datasets.flatMap((name) => found.get(name) ?? [])) {
    // If the source has lost its pool, this may be all that is left of the disk.
    if (inUse.has(replica.name) || !onSource.has(dirname(replica.name))) continue;
    await target.zfs.discardPartial(replica);
    const { name, snapshots } = replica;
    // What a job can build on is a complete replica, which is kept like any other.
    if (snapshots.length === 0 || snapshots.some((one) => parseJobSnapshot(one.name))) continue;
    if (
      clonesOf(found, name).length > 0 ||
      !isUnchangedReplica(undefined, replica, ({ guid }) => sync.sent.includes(guid))
    )
      continue;
    // The target's own comparison releases the barrier, or sets the volume aside.
    if (snapshots.some(isHeldBarrier)) return false;
    await destroyReplica(target, replica);
  }
  return true;
}

function noPool(pool: string, { guest, target }: InitialSync): UserError {
  return new UserError(
    "E_COPY_STORAGE",
    `what it has sent cannot be deleted, because ${target} lacks ${pool}`,
    {
      likely: "the pool is not imported",
      fix: `on ${target}: zpool import. If that pool is gone, end the sync without deleting anything: tailmox replicate --remove --keep ${guest} ${target}`,
    },
  );
}
