import { clock } from "../../../host/clock.ts";
import { readAttachedDatasets } from "../../../pve/guests/attached.ts";
import type { GuestSetup } from "../../../pve/guests/guest.ts";
import { type ListedTask, readListedTasks } from "../../../pve/guests/task-lists.ts";
import type { ClusterConfig } from "../../../pve/nodes.ts";
import { findJob } from "../../../pve/replication/jobs.ts";
import { isCloudInitName } from "../../../storage/volume-names.ts";
import {
  commonSnapshot,
  extraSnapshots,
  sharedSnapshots,
  writtenSince,
} from "../../../storage/zfs/compare.ts";
import type { Dataset, Datasets, Snapshot } from "../../../storage/zfs/datasets.ts";
import { isOfJob, jobPrefix, jobSnapshot, lastSyncMs, runTime } from "../../../storage/zfs/names.ts";
import { type Difference, type Sides, whyStranded, withoutLeftDisks } from "../unreplicated.ts";
import type { Scope } from "../volume.ts";
import { readOwnerChanges } from "./owner-changes.ts";
import { hasChangedFiles, isFirstStream, readVolumes, type ZfsVolume } from "./volumes.ts";

export async function compareVolumes(
  sides: Sides,
  scope: Scope,
  setup: GuestSetup | undefined,
): Promise<Difference | string> {
  const { cluster, config, failed, home } = sides;
  const { guest } = scope;
  const volumes = await withoutLeftDisks(config, guest, failed.name, await readVolumes(failed, scope));
  const live = home ? await readVolumes(home, scope) : new Map<string, ZfsVolume>();
  const stranded = setup && whyStranded(setup, volumes, live);
  if (stranded) return stranded;
  const evidence = await readEvidence(sides, guest, volumes, live);
  // Only a record finds out where HA took a VM from. It ends by itself if there is nothing to save.
  const isOfHa = setup?.ha !== undefined && setup.tool === "qm";
  const unlike = new Map<string, ZfsVolume>();
  for (const [name, volume] of volumes) {
    const found = unreplicatedIn(volume, live.get(name), evidence);
    if (found === "nothing") continue;
    const base = commonSnapshot(volume, live.get(name));
    if (found === "whole disk" || isOfHa || (await hasChangedFiles(failed, volume, base)))
      unlike.set(name, volume);
  }
  // The next run may overwrite or delete a replica that has nothing but what the owner has discarded.
  const id = { guest, target: failed.name };
  const changes = unlike.size > 0 ? await readOwnerChanges(cluster, id, [...volumes.values()]) : [];
  for (const { kind, replica, sent } of changes)
    if (kind !== "replaced" && !(await hasChangedFiles(failed, replica, sent))) unlike.delete(replica.name);
  const differing = [...unlike.values()];
  const shared = differing.map((one) => lastSyncMs({ snapshots: sharedSnapshots(one, live.get(one.name)) }));
  const copiedMs = Math.min(clock.now(), ...shared.filter((ms) => ms > 0));
  const receivedMs = Math.max(copiedMs, ...differing.map(lastSyncMs));
  const isReplica = !differing.some(({ wasWritten }) => wasWritten);
  return { hasData: unlike.size > 0, copiedMs, receivedMs: isReplica ? receivedMs : undefined };
}

async function readEvidence(
  sides: Sides,
  guest: string,
  volumes: Datasets,
  live: Datasets,
): Promise<Evidence> {
  const { cluster, config, failed, home } = sides;
  const job = home && findJob(config, { guest, target: failed.name });
  const [state, tasks, attached] = await Promise.all([
    job && cluster.replication.state(home, job),
    // Without these lists there is no evidence of a migration, so the data is saved.
    readListedTasks(failed, guest, ["qmigrate", "qmstart"]).catch(() => []),
    readAttached(config, guest, volumes, live),
  ]);
  const lastSync = state?.last_sync ?? 0;
  return { job: job && { id: job.id, lastSync }, migration: lastMigration(tasks), attached };
}

/** Searching all configurations is slow, so it is done only if some volume has no counterpart in `live`. */
export async function readAttached(
  config: ClusterConfig,
  guest: string,
  volumes: Datasets,
  live: Datasets,
): Promise<Set<string>> {
  const hasOrphans = [...volumes.keys()].some((name) => !live.has(name));
  return hasOrphans ? readAttachedDatasets(config, guest) : new Set();
}

/** What a node's volume has that the guest's current node lacks. */
type Unreplicated = "nothing" | "changes" | "whole disk";

/** What is known from sources other than ZFS. Times are in seconds since 1970. */
interface Evidence {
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
function unreplicatedIn(volume: Dataset, live: Dataset | undefined, evidence: Evidence): Unreplicated {
  const base = live && commonSnapshot(live, volume);
  if (!base) {
    // An initial sync is still arriving.
    if (isFirstStream(volume)) return "nothing";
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
function lastMigration(tasks: readonly ListedTask[]): Evidence["migration"] {
  const { start = 0, end } = tasks.findLast((one) => one.type === "qmigrate" && one.hasSucceeded) ?? {};
  if (end === undefined || tasks.some((one) => one.type === "qmstart" && one.start > start)) return undefined;
  return { start, end };
}
