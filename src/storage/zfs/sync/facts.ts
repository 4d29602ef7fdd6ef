import { dirname } from "node:path/posix";
import type { Cluster } from "../../../cluster/cluster.ts";
import { throwAll, UserError } from "../../../errors.ts";
import { type ClusterConfig, ownerOf } from "../../../pve/nodes.ts";
import { findJob, type ReplicaId } from "../../../pve/replication/jobs.ts";
import { unsentBytes } from "../../../storage-tools/zfs/compare.ts";
import type { Dataset, Datasets } from "../../../storage-tools/zfs/datasets.ts";
import { jobSnapshot } from "../../../storage-tools/zfs/names.ts";
import type { ReplicaFacts, UnsyncedDisk } from "../../replicas.ts";
import { noStorage, type ReplicatedGuest, readReplicatedGuest } from "../../replicated-guest.ts";

export interface ZfsReplica extends ReplicaFacts {
  readonly disks: readonly Disk[];
  readonly onSource: Datasets;
  readonly onTarget: Datasets;
}

export interface Disk extends UnsyncedDisk {
  /** The dataset on the guest's node. */
  readonly volume: Dataset;
  /** The dataset of the same name on the target, which has yet to be shown to be a replica. */
  readonly replica: Dataset | undefined;
}

export async function readZfsReplica(
  cluster: Cluster,
  config: ClusterConfig,
  id: ReplicaId,
): Promise<ZfsReplica> {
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
export function withDisks(facts: Omit<ZfsReplica, "disks">): ZfsReplica {
  const { guest, source, target, job, lastSync, onSource, onTarget } = facts;
  const errors: UserError[] = [];
  const disks = guest.volumes.flatMap(({ storage, dataset }): Disk[] => {
    const [volume, replica] = [onSource.get(dataset), onTarget.get(dataset)];
    if (!onTarget.has(dirname(dataset))) errors.push(noStorage(target.name, storage, dirname(dataset)));
    if (!volume) errors.push(noVolume(guest, source.name, dataset));
    const isSynced =
      job && lastSync > 0 && isOnBoth({ onSource, onTarget }, `${dataset}@${jobSnapshot(job.id, lastSync)}`);
    if (isSynced || !volume) return [];
    const arrived = replica?.snapshots.length === 0 ? replica.written : 0;
    const missingBytes = Math.max(0, unsentBytes(volume, replica) - arrived);
    return [{ storage, dataset, volume, replica, missingBytes, isEncrypted: volume.key !== undefined }];
  });
  throwAll(errors);
  return { ...facts, disks };
}

/** Whether both nodes have the snapshot "DATASET@NAME", with the same GUID. */
export function isOnBoth(
  { onSource, onTarget }: Pick<ZfsReplica, "onSource" | "onTarget">,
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
