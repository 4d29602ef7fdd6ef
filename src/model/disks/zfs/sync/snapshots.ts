import { clock } from "../../../../host/clock.ts";
import type { PveNode } from "../../../../pve/nodes.ts";
import { missingStreams, type Stream } from "../../../../storage/zfs/compare.ts";
import type { Dataset, Snapshot } from "../../../../storage/zfs/datasets.ts";
import {
  initialSyncPrefix,
  isOfRestore,
  jobSnapshot,
  parseJobSnapshot,
} from "../../../../storage/zfs/names.ts";
import type { InitialSync } from "../../../records/initial-syncs.ts";
import type { Disk, ZfsReplica } from "./facts.ts";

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

/** It gets no hold, which would keep Proxmox from freeing the disk. The sync recovers from the loss of any snapshot. */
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

/** Earlier releases held the snapshots of an initial sync, which keeps a migration from freeing the disks. */
export function releaseSyncHolds(
  { zfs }: PveNode,
  { name, snapshots }: Dataset,
  target: string,
): Promise<void> {
  const own = snapshots.filter((one) => one.name.startsWith(initialSyncPrefix(target)));
  return zfs.releaseHeld(name, own);
}
