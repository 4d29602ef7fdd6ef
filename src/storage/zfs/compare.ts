import { dirname } from "node:path/posix";
import type { Cluster } from "../../cluster/cluster.ts";
import { clock } from "../../host/clock.ts";
import { readAttachedDatasets } from "../../pve/guests/attached.ts";
import { type GuestSetup, readSetup } from "../../pve/guests/guest.ts";
import { datasetsIn } from "../../pve/guests/storage.ts";
import { type ListedTask, REPLACING, readListedTasks } from "../../pve/guests/task-lists.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import { findJob, type ReplicaId } from "../../pve/replication/jobs.ts";
import { isCloudInitName } from "../../storage-tools/volume-names.ts";
import {
  commonSnapshot,
  extraSnapshots,
  sharedSnapshots,
  writtenSince,
} from "../../storage-tools/zfs/compare.ts";
import type { Dataset, Datasets, Snapshot } from "../../storage-tools/zfs/datasets.ts";
import { isOfJob, jobPrefix, jobSnapshot, lastSyncMs, runTime } from "../../storage-tools/zfs/names.ts";
import {
  type Difference,
  type Sides,
  type Stranded,
  stuckReplicas,
  whyStranded,
  withoutLeftDisks,
} from "../unreplicated.ts";
import type { Scope, Volume } from "../volume.ts";
import { asVolume, hasChangedFiles, isFirstStream, readVolumes, type ZfsVolume } from "./volumes.ts";

export async function compareVolumes(
  sides: Sides,
  scope: Scope,
  setup: GuestSetup | undefined,
): Promise<Difference | Stranded | string> {
  const { cluster, config, failed, home } = sides;
  const { guest } = scope;
  const volumes = await withoutLeftDisks(config, guest, failed.name, await readVolumes(failed, scope));
  const live = home ? await readVolumes(home, scope) : new Map<string, ZfsVolume>();
  const stranded = setup && whyStranded(setup, volumes, live);
  if (stranded) return { stranded };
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
 * (docs/dev/facts/zfs.md#a-lost-host). The source still has the data, provided that it is the node that made the last good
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
 * without a snapshot until the next run (docs/dev/facts/zfs.md#a-lost-host).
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

/*
 * A replica also differs from its guest after the owner has removed a disk or rolled back a snapshot in Proxmox. That is
 * no unreplicated data, provided that the guest's present node has sent the replica itself, and so has had all of it.
 */

interface OwnerChange {
  readonly replica: Dataset;
  /**
   * The next run deals with the first two. A disk that was moved, reassigned or made a template's counts as removed. It
   * is "replaced" if a new disk has taken its name, and "stuck" if it is among `stuckReplicas`. Every run fails at those.
   */
  readonly kind: "rolled back" | "removed" | "replaced" | "stuck";
  /** The snapshot of the last good run. Nothing explains what was written to the replica after it. */
  readonly sent: Snapshot;
}

const ROLLBACKS = ["qmrollback", "vzrollback"];
const MOVES = ["qmmove", "move_volume"];

/** `replicas` are all the guest's volumes on the target. Throws if the guest's node does not answer. */
async function readOwnerChanges(
  cluster: Cluster,
  id: ReplicaId,
  replicas: readonly Dataset[],
): Promise<OwnerChange[]> {
  const { guest } = id;
  const config = await cluster.config();
  const job = findJob(config, id);
  if (!job || !config.homes.has(guest)) return [];
  const setup = await readSetup(config, guest);
  const home = await cluster.node(setup.home);
  const lastSync = (await cluster.replication.state(home, job))?.last_sync ?? 0;
  const received = replicas.flatMap((replica) => {
    const sent = replica.snapshots.find(({ name }) => name === jobSnapshot(job.id, lastSync));
    return sent ? { replica, sent } : [];
  });
  if (lastSync === 0 || received.length === 0) return [];

  const pools = [...new Set(received.map(({ replica }) => dirname(replica.name)))];
  const imported = await home.zfs.names(pools);
  const live = await readVolumes(home, { guest, otherPools: pools });
  const tasks = await readListedTasks(home, guest, [...REPLACING, ...ROLLBACKS, ...MOVES]);
  const since = (types: readonly string[]) =>
    tasks.filter(({ type, end = Infinity }) => types.includes(type) && end >= lastSync);
  const hasDone = (types: readonly string[]) =>
    since(types).some(({ end, hasSucceeded }) => hasSucceeded || end === undefined);
  // src/failover/unreplicated/deleted/ keeps the replica of a guest that was restored or deleted.
  if (since(REPLACING).length > 0) return [];
  // Removing a disk is no task. A guest that has none of its former disks may instead have lost its pool.
  const isDeliberate =
    hasDone(MOVES) ||
    replicas.some((replica) => [...live.values()].some((one) => commonSnapshot(one, replica)));
  const named = datasetsIn(config, setup);

  const kindOf = (replica: Dataset): OwnerChange["kind"] | undefined => {
    const disk = live.get(replica.name);
    const isExplained = isDeliberate && imported.includes(dirname(replica.name));
    if (isExplained && stuckReplicas(config, setup, [asVolume(replica)]).length > 0) return "stuck";
    if (commonSnapshot(replica, disk)) return hasDone(ROLLBACKS) ? "rolled back" : undefined;
    if (!isExplained) return undefined;
    if (disk) return "replaced";
    return named.includes(replica.name) ? undefined : "removed";
  };
  return received.flatMap((one) => {
    const kind = kindOf(one.replica);
    return kind ? { ...one, kind } : [];
  });
}

export async function hasReplacedDisk(
  cluster: Cluster,
  node: PveNode,
  guest: string,
  replicas: readonly Volume[],
): Promise<boolean> {
  const names = replicas.map(({ name }) => name);
  const datasets = [...(await node.zfs.selected(names)).values()];
  const changes = await readOwnerChanges(cluster, { guest, target: node.name }, datasets);
  // A later run may be one that this node has made of its own changes.
  return changes.some(
    ({ kind, replica, sent }) =>
      (kind === "replaced" || kind === "stuck") && replica.snapshots.findLast(isOfJob) === sent,
  );
}
