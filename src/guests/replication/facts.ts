import { dirname } from "node:path/posix";
import { UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { type Section, setting } from "../../pve/files/section-file.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import { ownerOf, reach } from "../../pve/nodes.ts";
import { parseReplicationState, REPLICATION_STATE } from "../../pve/replication/state.ts";
import type { InitialSync } from "../../pve/state/initial-syncs.ts";
import { type Dataset, type Datasets, readDatasets } from "../../pve/zfs/zfs.ts";
import { type Guest, guestOf, noStorage, type Volume } from "./volumes.ts";

export type Pair = Pick<InitialSync, "guest" | "target">;

export function isSame(one: Pair, other: Pair): boolean {
  return one.guest === other.guest && one.target === other.target;
}

export function jobOf({ jobs }: ClusterConfig, { guest, target }: Pair): Section | undefined {
  return jobs.find((job) => job.id.startsWith(`${guest}-`) && setting(job, "target") === target);
}

/** Throws E_COPY_GUEST or E_COPY_STORAGE. */
export async function readGuest(cluster: ClusterConfig, { guest, target }: Pair): Promise<Guest> {
  const home = ownerOf(cluster, guest);
  if (home === target) {
    throw new UserError("E_COPY_GUEST", `guest ${guest} is already on ${target}`, {
      likely: "NODE must be the node for the replica, not the node that has the guest",
      fix: "name another node",
    });
  }
  const read = (kind: string) => cluster.here.text(`/etc/pve/nodes/${home}/${kind}/${guest}.conf`);
  return guestOf(guest, (await read("qemu-server")) ?? (await read("lxc")) ?? "", cluster.storages, target);
}

export interface Disk extends Volume {
  readonly here: Dataset;
  readonly there: Dataset | undefined;
}

/** A guest, and what another member has of it. */
export interface CopyFacts {
  readonly guest: Guest;
  readonly source: Host;
  readonly target: PveNode;
  readonly job: Section | undefined;
  /** When that job's last good run began, in seconds since 1970; 0 for never. */
  readonly lastSync: number;
  /** Those that still need a first copy: the snapshot of that run is not on both sides with one guid. */
  readonly disks: readonly Disk[];
  readonly onSource: Datasets;
  readonly onTarget: Datasets;
}

/** Throws what `readGuest` and `reach` throw. */
export async function readReplicaFacts(cluster: ClusterConfig, pair: Pair): Promise<CopyFacts> {
  const guest = await readGuest(cluster, pair);
  const [source, target] = await Promise.all([
    reach(cluster, ownerOf(cluster, guest.id)),
    reach(cluster, pair.target),
  ]);
  const names = guest.volumes.map(({ dataset }) => dataset);
  const onSource = await readDatasets(source, names);
  const origins = names.flatMap((name) => onSource.get(name)?.origin?.split("@")[0] ?? []);
  const [onTarget, state = ""] = await Promise.all([
    readDatasets(target, [...names, ...origins]),
    source.text(REPLICATION_STATE),
  ]);
  const job = jobOf(cluster, pair);
  const lastSync = (job && parseReplicationState(state).find((one) => isSame(one, pair))?.last_sync) ?? 0;
  const disks = guest.volumes.flatMap(({ storage, dataset }): Disk[] => {
    const [here, there] = [onSource.get(dataset), onTarget.get(dataset)];
    if (!onTarget.has(dirname(dataset))) throw noStorage(target.name, storage, dirname(dataset));
    if (!here) throw noVolume(guest, source.name, dataset);
    const last = `${dataset}@__replicate_${job?.id}_${lastSync}__`;
    return lastSync > 0 && isOnBoth({ onSource, onTarget }, last) ? [] : [{ storage, dataset, here, there }];
  });
  return { guest, source, target, job, lastSync, disks, onSource, onTarget };
}

/** Of "DATASET@NAME": with one guid. */
export function isOnBoth(
  { onSource, onTarget }: Pick<CopyFacts, "onSource" | "onTarget">,
  snapshot: string,
): boolean {
  const [dataset = "", name] = snapshot.split("@");
  const guidIn = (all: Datasets) => all.get(dataset)?.snapshots.find((one) => one.name === name)?.guid;
  return guidIn(onSource) !== undefined && guidIn(onSource) === guidIn(onTarget);
}

function noVolume({ title }: Guest, host: string, dataset: string): UserError {
  return new UserError("E_COPY_STORAGE", `${dataset}, a disk of ${title}, does not exist on ${host}`, {
    likely: "its pool is not imported, or the guest's configuration refers to a deleted disk",
    fix: `on ${host}: zfs list ${dataset}`,
  });
}
