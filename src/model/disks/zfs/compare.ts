import type { ListedTask } from "../../../pve/guests/task-lists.ts";
import { commonSnapshot, extraSnapshots, writtenSince } from "../../../storage/zfs/compare.ts";
import type { Dataset, Snapshot } from "../../../storage/zfs/datasets.ts";
import { isOfRestore, jobPrefix, jobSnapshot, runTime } from "../../../storage/zfs/names.ts";

/** What a node's volume has that the guest's current node lacks. */
type Unreplicated = "nothing" | "changes" | "whole disk";

/** What is known from sources other than ZFS. Times are in seconds since 1970. */
export interface Evidence {
  /** The replication job that leads to this node, and the start of its last good run from the guest's current node. */
  readonly job: { readonly id: string; readonly lastSync: number } | undefined;
  /** The migration with which the VM left this node, unless it was started here again afterwards. */
  readonly migration: { readonly start: number; readonly end: number } | undefined;
  /** The datasets that some guest's configuration names. */
  readonly attached: ReadonlySet<string>;
}

/**
 * Compares a volume with the one of the same name on the guest's current node (`live`). A difference counts as
 * unreplicated data unless there is evidence that the current node has that data as well.
 */
export function unreplicatedIn(volume: Dataset, live: Dataset | undefined, evidence: Evidence): Unreplicated {
  const base = live && commonSnapshot(live, volume);
  if (!base) {
    // An initial sync is still arriving.
    if (volume.token !== undefined && volume.snapshots.length === 0) return "nothing";
    // Without a job nothing overwrites it. An old replica that the owner chose to keep is left alone.
    const lastSync = volume.snapshots.findLast(isOfJob);
    if (!evidence.job && (!lastSync || writtenSince(volume, lastSync) === 0)) return "nothing";
    return mustSetAside(volume, live, evidence.attached) ? "whole disk" : "nothing";
  }
  if (writtenSince(volume, base) === 0) return "nothing";
  const extra = extraSnapshots(live, volume);
  return isLeftByFailedRun(volume, live, extra, evidence) || isLeftByMigration(volume, extra, evidence)
    ? "nothing"
    : "changes";
}

/**
 * Decides whether to rename a volume that shares no snapshot with the guest's current node. A job would delete such a
 * volume as stale or fail at it, and one that no configuration names would be forgotten.
 */
export function mustSetAside(
  volume: Dataset,
  live: Dataset | undefined,
  attached: ReadonlySet<string>,
): boolean {
  if (volume.snapshots.some(isOfJob)) return true;
  return !isCloudInitName(volume.name) && (live !== undefined || !attached.has(volume.name));
}

/**
 * A run that breaks off between two disks leaves its snapshot on the target and deletes it on the source
 * (docs/facts/zfs.md#a-lost-host). The source still has the data, provided that it is the node that made the last good
 * run.
 */
function isLeftByFailedRun(
  volume: Dataset,
  live: Dataset,
  extra: readonly Snapshot[],
  { job }: Evidence,
): boolean {
  if (!job || job.lastSync === 0) return false;
  const lastGood = live.snapshots.find(({ name }) => name === jobSnapshot(job.id, job.lastSync));
  const received = extra.findLast(({ name }) => name.startsWith(jobPrefix(job.id)));
  return (
    volume.snapshots.some(({ guid }) => guid === lastGood?.guid) &&
    received !== undefined &&
    writtenSince(volume, received) === 0
  );
}

/**
 * A live migration takes a replication snapshot and sends all later writes through QEMU, so they remain on the old node
 * without a snapshot until the next run (docs/facts/zfs.md#a-lost-host).
 */
function isLeftByMigration(volume: Dataset, extra: readonly Snapshot[], { migration }: Evidence): boolean {
  const lastSync = volume.snapshots.findLast(isOfJob);
  if (!migration || !lastSync || extra.includes(lastSync)) return false;
  return runTime(lastSync) >= migration.start && runTime(lastSync) <= migration.end;
}

/** Reads `Evidence.migration` from the migrations and starts of one VM on a node. */
export function lastMigration(tasks: readonly ListedTask[]): Evidence["migration"] {
  const { start = 0, end } = tasks.findLast((one) => one.type === "qmigrate" && one.hasSucceeded) ?? {};
  if (end === undefined || tasks.some((one) => one.type === "qmstart" && one.start > start)) return undefined;
  return { start, end };
}

/** Whether a replication run or an initial sync has taken the snapshot. */
export function isOfJob({ name }: Snapshot): boolean {
  return name.startsWith("__replicate_") && !isOfRestore({ name });
}

/** Proxmox generates a cloud-init drive at each start, and refuses to migrate a guest to a node that has an old one. */
export function isCloudInitName(datasetOrVolume: string): boolean {
  return /[:/]vm-\d+-cloudinit(?:\.\w+)?$/.test(datasetOrVolume);
}
