import { findJob, kindOfJob } from "../../../pve/replication/jobs.ts";
import { byKind, isThin } from "../../../storage/volume-names.ts";
import type { Removal, ReplicaDriver } from "../replicas.ts";
import { type ReplicatedGuest, readReplicatedGuest } from "../replicated-guest.ts";
import { thinReplicas } from "../thin/replicas.ts";
import { otherKind } from "../thin/run.ts";
import { zfsReplicas } from "../zfs/replicas.ts";

const DRIVERS = { zfs: zfsReplicas, thin: thinReplicas };

/** The replicated disks of a guest are all of one kind. */
export const routedReplicas: ReplicaDriver = {
  sync: zfsReplicas.sync,
  syncSoon: zfsReplicas.syncSoon,
  async readReplica(cluster, config, id) {
    const kind = kindOfGuest(await readReplicatedGuest(config, id));
    if ((findJob(config, id)?.kind ?? kind) !== kind) throw otherKind(id);
    return DRIVERS[kind].readReplica(cluster, config, id);
  },
  replicaReader(cluster, source, volumes) {
    const { zfs, thin } = byKind(volumes);
    const readers = {
      zfs: zfsReplicas.replicaReader(cluster, source, zfs),
      thin: thinReplicas.replicaReader(cluster, source, thin),
    };
    return (guest, target) => readers[kindOfGuest(guest)](guest, target);
  },
  async advanceSync(cluster, sync, control) {
    if (sync.datasets.length > 0) return DRIVERS[kindOf(sync.datasets)].advanceSync(cluster, sync, control);
    // All of its disks have been replaced, perhaps with disks on another kind of storage.
    const replica = await routedReplicas.readReplica(cluster, await cluster.config(), sync);
    if (replica.jobKind === "thin" && !sync.isThin) throw otherKind(sync);
    return DRIVERS[replica.jobKind].advanceSync(cluster, sync, control);
  },
  discardSync: (cluster, sync, extent) =>
    DRIVERS[sync.isThin ? "thin" : kindOf(sync.datasets)].discardSync(cluster, sync, extent),
  settingsSteps: (cluster, replica, settings) =>
    DRIVERS[kindOfGuest(replica.guest)].settingsSteps(cluster, replica, settings),
  stopSyncing: (cluster, removal, job) => driverOf(removal).stopSyncing(cluster, onZfs(removal), job),
  planRemoval: (cluster, removal, target, all) =>
    driverOf(removal).planRemoval(cluster, onZfs(removal), target, all),
  renumber: (home, nodes, old, renamed) => DRIVERS[kindOf([old])].renumber(home, nodes, old, renamed),
};

function kindOf(volumes: readonly string[]) {
  return volumes.some(isThin) ? "thin" : "zfs";
}

function kindOfGuest({ volumes }: ReplicatedGuest) {
  return kindOf(volumes.map(({ dataset }) => dataset));
}

/** The job decides, because the disks may have been moved since it was created. */
function driverOf({ job, datasets }: Removal) {
  return DRIVERS[job === undefined ? kindOf(datasets) : kindOfJob(job)];
}

/** On LVM-thin the versions are found by their VMID, so only ZFS needs the names. */
function onZfs(removal: Removal): Removal {
  return { ...removal, datasets: byKind(removal.datasets).zfs };
}
