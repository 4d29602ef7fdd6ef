import { dirname } from "node:path/posix";
import { throwAll, UserError } from "../../../../errors.ts";
import { readSetup } from "../../../../pve/guests/guest.ts";
import { type ClusterConfig, ownerOf, type PveNode } from "../../../../pve/nodes.ts";
import { findJob, type ReplicaId, type ReplicationJob } from "../../../../pve/replication/jobs.ts";
import type { Dataset, Datasets } from "../../../../storage/zfs/datasets.ts";
import { jobSnapshot } from "../../../../storage/zfs/names.ts";
import type { Cluster } from "../../../cluster.ts";
import { noStorage, type ReplicatedGuest, replicatedGuest, type Volume } from "../../replicated-guest.ts";

/** A guest, and what another node has of it. */
export interface ReplicaFacts {
  readonly guest: ReplicatedGuest;
  readonly source: PveNode;
  readonly target: PveNode;
  readonly job: ReplicationJob | undefined;
  /** When the job's last good run began, in seconds since 1970. It is 0 if there was none. */
  readonly lastSync: number;
  /** The disks that need an initial sync, because the two nodes do not share the snapshot of that run. */
  readonly disks: readonly Disk[];
  readonly onSource: Datasets;
  readonly onTarget: Datasets;
}

export interface Disk extends Volume {
  /** The dataset on the guest's node. */
  readonly volume: Dataset;
  /** The dataset of the same name on the target, which has yet to be shown to be a replica. */
  readonly replica: Dataset | undefined;
}

/** Throws what `readReplicatedGuest` and `cluster.node` throw. */
export async function readReplica(
  cluster: Cluster,
  config: ClusterConfig,
  id: ReplicaId,
): Promise<ReplicaFacts> {
  const guest = await readReplicatedGuest(config, id);
  const [source, target] = await Promise.all([
    cluster.node(ownerOf(config, guest.id)),
    cluster.node(id.target),
  ]);
  const names = guest.volumes.map(({ dataset }) => dataset);
  const onSource = await source.zfs.datasets(names);
  const origins = names.flatMap((name) => onSource.get(name)?.origin?.split("@")[0] ?? []);
  const job = findJob(config, id);
  const [onTarget, state] = await Promise.all([
    target.zfs.datasets([...names, ...origins]),
    job && cluster.replication.state(source, id),
  ]);
  return withDisks({ guest, source, target, job, lastSync: state?.last_sync ?? 0, onSource, onTarget });
}

/** Finds the disks that need an initial sync. Throws E_COPY_STORAGE if a disk or the target's storage is missing. */
export function withDisks(facts: Omit<ReplicaFacts, "disks">): ReplicaFacts {
  const { guest, source, target, job, lastSync, onSource, onTarget } = facts;
  const errors: UserError[] = [];
  const disks = guest.volumes.flatMap(({ storage, dataset }): Disk[] => {
    const [volume, replica] = [onSource.get(dataset), onTarget.get(dataset)];
    if (!onTarget.has(dirname(dataset))) errors.push(noStorage(target.name, storage, dirname(dataset)));
    if (!volume) errors.push(noVolume(guest, source.name, dataset));
    const isSynced =
      job && lastSync > 0 && isOnBoth({ onSource, onTarget }, `${dataset}@${jobSnapshot(job.id, lastSync)}`);
    return isSynced || !volume ? [] : [{ storage, dataset, volume, replica }];
  });
  throwAll(errors);
  return { ...facts, disks };
}

/** Throws E_COPY_GUEST or E_COPY_STORAGE if the guest cannot be replicated to that target. */
export async function readReplicatedGuest(
  config: ClusterConfig,
  { guest, target }: ReplicaId,
): Promise<ReplicatedGuest> {
  if (ownerOf(config, guest) === target) {
    throw new UserError("E_COPY_GUEST", `guest ${guest} is already on ${target}`, {
      likely: "NODE must be the node for the replica, not the node that has the guest",
      fix: "name another node",
    });
  }
  return replicatedGuest(await readSetup(config, guest), config.storages, target);
}

/** Whether both nodes have the snapshot "DATASET@NAME", with the same GUID. */
export function isOnBoth(
  { onSource, onTarget }: Pick<ReplicaFacts, "onSource" | "onTarget">,
  snapshot: string,
): boolean {
  const [dataset = "", name] = snapshot.split("@");
  const guidIn = (all: Datasets) => all.get(dataset)?.snapshots.find((one) => one.name === name)?.guid;
  return guidIn(onSource) !== undefined && guidIn(onSource) === guidIn(onTarget);
}

function noVolume({ title }: ReplicatedGuest, node: string, dataset: string): UserError {
  return new UserError("E_COPY_STORAGE", `${dataset}, a disk of ${title}, does not exist on ${node}`, {
    likely: "its pool is not imported, or the guest's configuration refers to a deleted disk",
    fix: `on ${node}: zfs list ${dataset}`,
  });
}
