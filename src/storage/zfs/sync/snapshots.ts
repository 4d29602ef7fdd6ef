/** The snapshots of an initial sync, from the first one until Proxmox's job builds on the last. */

import { pauseJobs, resumeJobs } from "../../../activity/pauses.ts";
import type { Cluster } from "../../../cluster/cluster.ts";
import { UserError } from "../../../errors.ts";
import { clock } from "../../../host/clock.ts";
import type { ClusterConfig, PveNode } from "../../../pve/nodes.ts";
import type { InitialSync } from "../../../state/records/initial-syncs.ts";
import { commonSnapshot, missingStreams, type Stream } from "../../../storage-tools/zfs/compare.ts";
import { type Dataset, isChangedByMount, type Snapshot } from "../../../storage-tools/zfs/datasets.ts";
import {
  initialSyncPrefix,
  isOfRestore,
  jobSnapshot,
  parseJobSnapshot,
} from "../../../storage-tools/zfs/names.ts";
import { runJob } from "../../replicas.ts";
import { type Disk, readZfsReplica, type ZfsReplica } from "./facts.ts";

/** The snapshots that the initial sync has taken of a disk, including one that was already renamed for the job. */
export function ownSnapshots({ target, job }: ZfsReplica, { volume }: Disk): Snapshot[] {
  return volume.snapshots.filter(
    ({ name }) => name.startsWith(initialSyncPrefix(target.name)) || (job && name === jobSnapshot(job.id, 0)),
  );
}

/**
 * The streams that a replica lacks. Only the guest's snapshots, its restore points and our own are sent, because those of
 * other programs are short-lived, and might be gone before they have arrived.
 */
export function streamsOf(facts: ZfsReplica, disk: Disk): Stream[] {
  const own = ownSnapshots(facts, disk);
  return missingStreams(
    disk.volume,
    disk.replica,
    (one) => own.includes(one) || isOfRestore(one) || facts.guest.snapshots.includes(one.name),
  );
}

/**
 * The snapshot gets no hold, which would keep Proxmox from freeing the disk. The sync recovers from the loss of any
 * snapshot.
 */
export async function takeSnapshot({ source, target }: ZfsReplica, { dataset }: Disk): Promise<void> {
  await source.zfs.snapshot(`${dataset}@${initialSyncPrefix(target.name)}${clock.now()}__`);
}

/** Releases and destroys those snapshots of the datasets whose names begin with one of the prefixes. */
export async function dropSnapshots(
  { zfs }: PveNode,
  datasets: readonly string[],
  prefixes: readonly string[],
): Promise<void> {
  const found = await zfs.datasets(datasets);
  for (const dataset of datasets) {
    for (const snapshot of found.get(dataset)?.snapshots ?? []) {
      if (!prefixes.some((prefix) => snapshot.name.startsWith(prefix))) continue;
      await zfs.releaseHeld(dataset, [snapshot]);
      await zfs.destroySnapshots(dataset, [snapshot.name]);
    }
  }
}

/**
 * Recognises the snapshots on the target that this initial sync has sent, and those that a run of its job has sent since
 * it was requested. A failed run leaves its snapshot on the target only.
 */
export function wasSent({ job }: ZfsReplica, sync: InitialSync): (snapshot: Snapshot) => boolean {
  return ({ guid, name }) => {
    const run = parseJobSnapshot(name);
    const isOfLaterRun = run !== undefined && run.job === job?.id && run.time * 1000 >= sync.askedMs;
    return sync.sent.includes(guid) || isOfLaterRun;
  };
}

/** Disables the guest's job. A run during an initial sync would fail, and might roll back what has been received. */
export async function pauseJob(cluster: Cluster, { job }: ZfsReplica): Promise<void> {
  if (job?.isEnabled) await pauseJobs(cluster, [{ jobs: [job.id] }]);
}

/**
 * Gives the initial sync's newest snapshot the name that the job looks for first. Otherwise the job would prefer the
 * guest's last own snapshot, and send everything since then again (docs/dev/facts/zfs.md#what-proxmox-can-build-on).
 */
export async function nameBase(facts: ZfsReplica, job: string): Promise<void> {
  const { source, target, disks, lastSync } = facts;
  const base = jobSnapshot(job, 0);
  const lastRun = jobSnapshot(job, lastSync);
  for (const disk of disks) {
    const newest = ownSnapshots(facts, disk).at(-1);
    for (const [node, side] of [
      [target, disk.replica],
      [source, disk.volume],
    ] as const) {
      // Only one side has the snapshot of the job's last run, or this disk would need no initial sync. On that side, the
      // job would take the new base for stale and delete it.
      if (lastRun !== base && side?.snapshots.some(({ name }) => name === lastRun))
        await retire(node, disk.dataset, lastRun, jobSnapshot(job, lastSync - 1));
      const snapshot = side?.snapshots.find(({ guid }) => guid === newest?.guid);
      if (!side || !snapshot || snapshot.name === base) continue;
      await node.zfs.releaseHeld(disk.dataset, [snapshot]);
      await renameToBase(node, side, snapshot.guid, job);
    }
  }
}

/** The snapshot keeps its hold, because it may be the origin of saved data. */
export async function renameToBase(
  node: PveNode,
  { name, snapshots }: Dataset,
  guid: string,
  job: string,
): Promise<void> {
  const base = jobSnapshot(job, 0);
  const snapshot = snapshots.find((one) => one.guid === guid);
  if (!snapshot || snapshot.name === base) return;
  if (snapshots.some((one) => one.name === base)) await dropSnapshots(node, [name], [base]);
  await node.zfs.rename(`${name}@${snapshot.name}`, `${name}@${base}`);
}

/**
 * Destroys a snapshot. ZFS defers that while the snapshot has a clone, such as saved changes, so it is then renamed to
 * `otherName`, under which the job does not look for it.
 */
async function retire({ zfs }: PveNode, dataset: string, name: string, otherName: string): Promise<void> {
  await zfs.destroySnapshots(dataset, [name]);
  if ((await zfs.datasets([dataset])).get(dataset)?.snapshots.some((one) => one.name === name))
    await zfs.rename(`${dataset}@${name}`, `${dataset}@${otherName}`);
}

/** Whether the job can continue from what the target has. */
export function hasBases({ disks }: ZfsReplica): boolean {
  return disks.every(
    ({ volume, replica }) => commonSnapshot(volume, replica) && replica?.token === undefined,
  );
}

/** Enables and runs the job, verifies its result, and only then deletes our snapshots. Throws E_COPY_FAILED. */
export async function handOver(
  cluster: Cluster,
  config: ClusterConfig,
  { source, target, onSource, onTarget }: ZfsReplica,
  job: string,
  sync: InitialSync,
): Promise<void> {
  const { schedule, limitMbit, datasets } = sync;
  await cluster.replication.update(source, job, { schedule, limitMbit });
  await resumeJobs(cluster, [job]);
  await runJob(cluster, source, job);
  const [unsynced] = (await readZfsReplica(cluster, config, sync)).disks;
  if (unsynced) {
    throw new UserError(
      "E_COPY_FAILED",
      `replication job ${job} ran, but its snapshot of ${unsynced.dataset} is missing on ${target.name}`,
      {
        likely: "another replication run interfered, or Proxmox skips this disk",
        fix: `on ${source.name}: pvesr run --id ${job} --verbose`,
      },
    );
  }
  // The replica may be mounted from now on, because the job overwrites whatever a mount changes.
  for (const name of datasets.filter((one) => isChangedByMount(onSource.get(one)) && onTarget.has(one)))
    await target.zfs.revertToReceived(name, "canmount");
  const prefixes = [initialSyncPrefix(target.name), jobSnapshot(job, 0)];
  await Promise.all([source, target].map((node) => dropSnapshots(node, datasets, prefixes)));
}
