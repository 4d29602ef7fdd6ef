import { UserError } from "../../errors.ts";
import { size } from "../../format.ts";
import type { Plan, Step } from "../../host/step.ts";
import type { Cluster } from "../../model/cluster.ts";
import { readReplicatedGuest } from "../../model/disks/zfs/sync/facts.ts";
import { dropSnapshots } from "../../model/disks/zfs/sync/snapshots.ts";
import type { InitialSync } from "../../model/records/initial-syncs.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import { addressOf, ownerOf, readClusterConfig } from "../../pve/nodes.ts";
import type { ReplicaId } from "../../pve/replication/jobs.ts";
import { findJob, isSameReplica, jobsOf } from "../../pve/replication/jobs.ts";
import { commonSnapshot, isUnchangedReplica } from "../../storage/zfs/compare.ts";
import type { Dataset, Datasets, Snapshot } from "../../storage/zfs/datasets.ts";
import { initialSyncPrefix, jobPrefix, parseJobSnapshot } from "../../storage/zfs/names.ts";
import { acceptLoss, acceptSteps } from "./auto/accept.ts";
import { editQueue, readQueue, union, writeQueue } from "./queue.ts";

export interface RemoveRequest {
  readonly guests: readonly string[] | "all";
  readonly target: string;
  /** Leaves the replicas where they are, so that the target does not have to be reachable. */
  readonly keep: boolean;
}

/** Everything that exists for the replication of one guest to one node. */
interface Removal extends ReplicaId {
  readonly source: PveNode;
  readonly queued: InitialSync | undefined;
  readonly job: string | undefined;
  readonly keep: boolean;
  readonly datasets: readonly string[];
}

/** Plans to end initial syncs and jobs, and to delete those datasets on the target that are provably replicas. */
export async function planRemoval(cluster: Cluster, request: RemoveRequest): Promise<Plan> {
  const config = await cluster.config();
  const accepting = await acceptSteps(config, request.guests, request.target);
  if (accepting.length > 0 && !config.members.has(request.target))
    return { title: "Plan", steps: accepting, losses: [] };
  addressOf(config, request.target);
  const plan = await planStops(cluster, config, request);
  return { ...plan, steps: [...accepting, ...plan.steps] };
}

async function planStops(
  cluster: Cluster,
  config: ClusterConfig,
  { guests, target, keep }: RemoveRequest,
): Promise<Plan> {
  const removals = await findRemovals(cluster, config, { guests, target, keep });
  const running = removals.filter(({ queued, job }) => queued || job);
  if (keep) {
    const note =
      `The replica stays on ${target}, but is no longer updated. ` +
      "The guest keeps the snapshot from which replication could resume; " +
      "that snapshot grows over time and blocks a rollback. --remove without --keep deletes both.";
    return {
      title: "Plan",
      steps: running.map((one) => stopStep(cluster, one, "", () => releaseAll(one))),
      losses: running.length > 0 ? [note] : [],
    };
  }
  const targetNode = await cluster.node(target);
  const steps: Step[] = [];
  const losses: string[] = [];
  const all = removals.flatMap(({ datasets }) => datasets);
  for (const removal of removals) {
    const { replicas, others, onSource, onTarget } = await classify(config, removal, targetNode);
    assertNoClones(removal, replicas, onTarget, all);
    losses.push(
      ...others.map(
        ({ name }) => `!! ${name} stays on ${target}: it may contain data that exists only there.`,
      ),
    );
    const isOurs = ({ name }: Snapshot) => name.startsWith(initialSyncPrefix(target));
    const hasSnapshots = removal.datasets.some((name) => onSource.get(name)?.snapshots.some(isOurs));
    const isGone = replicas.length === 0 && !running.includes(removal);
    const orphans = isGone ? await orphanPrefixes(cluster, config, removal, onSource) : [];
    if (isGone && !hasSnapshots && orphans.length === 0) continue;
    const names = replicas.map(({ name, used }) => `${name} (${size(used)})`).join(", ");
    const step = stopStep(cluster, removal, `, and delete its replica there${names && `: ${names}`}`, () =>
      deleteReplicas(cluster, removal, targetNode, orphans),
    );
    // Clones are deleted before their templates.
    if (replicas.some(({ origin }) => origin !== undefined)) steps.unshift(step);
    else steps.push(step);
  }
  if (steps.length > 0)
    losses.push("Replicating again would need a new initial sync. Add --keep to keep the replica.");
  return { title: "Plan", steps, losses };
}

async function findRemovals(
  cluster: Cluster,
  config: ClusterConfig,
  { guests, target, keep }: RemoveRequest,
): Promise<Removal[]> {
  // All queues are searched, because an initial sync stays in its node's queue when the guest is migrated or deleted.
  const queues = [...config.members.keys()]
    .filter((name) => name !== target)
    .map(async (name) => {
      const source = await cluster.node(name).catch(() => undefined);
      return source ? (await readQueue(source)).map((queued) => ({ source, queued })) : [];
    });
  const queue = (await Promise.all(queues)).flat().filter(({ queued }) => queued.target === target);
  const withJobs = [...config.homes.keys()].filter((guest) => findJob(config, { guest, target }));
  const removals: Removal[] = [];
  for (const guest of guests === "all"
    ? union(
        withJobs,
        queue.map(({ queued }) => queued.guest),
      )
    : new Set(guests)) {
    const id = { guest, target };
    const { queued, source = await cluster.node(ownerOf(config, guest)) } =
      queue.find((one) => isSameReplica(one.queued, id)) ?? {};
    const job = findJob(config, id)?.id;
    const volumes = (queued || keep) && !job ? [] : (await readReplicatedGuest(config, id)).volumes;
    const datasets = union(
      queued?.datasets ?? [],
      volumes.map(({ dataset }) => dataset),
    );
    removals.push({ ...id, source, queued, job, keep, datasets });
  }
  return removals;
}

/** Separates the replicas on the target, which may be deleted, from datasets that may have data of their own. */
async function classify(
  { homes }: ClusterConfig,
  { guest, source, queued, datasets }: Removal,
  target: PveNode,
) {
  const [onSource, onTarget] = await Promise.all([
    source.zfs.datasets(datasets),
    target.zfs.datasets(datasets),
  ]);
  const wasSent = ({ guid }: Snapshot) => queued?.sent.includes(guid) ?? false;
  const isReplica = (dataset: Dataset) =>
    // If the guest has moved to the target, any dataset with a complete snapshot may be its disk.
    (homes.get(guest) !== target.name || dataset.snapshots.length === 0) &&
    isUnchangedReplica(onSource.get(dataset.name), dataset, wasSent);
  const found = datasets.flatMap((name) => onTarget.get(name) ?? []);
  return {
    replicas: found.filter(isReplica),
    others: found.filter((one) => !isReplica(one)),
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
    const isSavedData = name.includes("/kept-");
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

function stopStep(
  cluster: Cluster,
  removal: Removal,
  titleSuffix: string,
  cleanUp: () => Promise<string>,
): Step {
  const { guest, target, source, queued, job, keep } = removal;
  const end = async () => {
    // The job is looked up again, because the service on the source may have created it since the plan was made.
    const config = await readClusterConfig(source);
    const current = findJob(config, removal);
    // Cleaning up after a guest that has moved on says nothing about whether it should have a replica.
    if (current || (queued && config.homes.get(guest) === source.name))
      await acceptLoss(config, [guest], target);
    if (queued && !keep) await markCancelled(removal);
    if (current) await cluster.replication.deleteEntry(source, current);
    return cleanUp();
  };
  return {
    name: `guest ${guest}`,
    title: `stop replicating guest ${guest} to ${target}${job ? ` (job ${job})` : ""}${titleSuffix}`,
    usually: "usually 10 s",
    do: async () => {
      if (!queued) return end();
      let result = "";
      await editQueue(source, async (queue) => {
        result = await end();
        return queue.filter((one) => !isSameReplica(one, removal));
      });
      return result;
    },
  };
}

/** If the removal is interrupted, the service then deletes what it has sent, instead of creating the job again. */
async function markCancelled(removal: Removal): Promise<void> {
  const cancelled = "its replication was removed";
  const queue = await readQueue(removal.source);
  await writeQueue(
    removal.source,
    queue.map((one) => (isSameReplica(one, removal) ? { ...one, cancelled } : one)),
  );
}

async function releaseAll({ source, target, datasets }: Removal): Promise<string> {
  const found = await source.zfs.datasets(datasets);
  for (const dataset of datasets) {
    const own =
      found.get(dataset)?.snapshots.filter(({ name }) => name.startsWith(initialSyncPrefix(target))) ?? [];
    await source.zfs.releaseHeld(dataset, own);
  }
  return `stopped; the replica stays on ${target}`;
}

async function deleteReplicas(
  cluster: Cluster,
  removal: Removal,
  target: PveNode,
  orphans: readonly string[],
): Promise<string> {
  const { source, datasets } = removal;
  for (const dataset of datasets) await target.zfs.endReceiver(dataset);
  const config = await cluster.config();
  const { replicas, others, onSource } = await classify(config, removal, target);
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
    if (dataset.snapshots.length > 0) await target.zfs.destroy(dataset.name);
  }
  await dropSnapshots(source, datasets, prefixes);
  const left = others.map(({ name }) => name).join(", ");
  return left === "" ? `deleted the replica on ${target.name}` : `stopped; ${left} stays on ${target.name}`;
}
