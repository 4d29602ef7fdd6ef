import { readSelected } from "../../storage-tools/zfs/datasets.ts";
import { isBarrier } from "../../storage-tools/zfs/names.ts";
import type { Driver } from "../driver.ts";
import { savedName } from "../names.ts";
import { addBarriers, deleteBarriers, hideSnapshots, holdOrigins, restoreSnapshotNames } from "./barriers.ts";
import {
  cloneDataset,
  deleteDatasets,
  deletedWith,
  isClonedDataset,
  mountDataset,
  renameDataset,
} from "./clones.ts";
import { compareVolumes, hasReplacedDisk } from "./compare.ts";
import { exchangeDisks, reserveSpace } from "./exchange.ts";
import { footprint } from "./footprint.ts";
import { freedOnZfs } from "./freed.ts";
import { gatherSaved } from "./gather.ts";
import { readWaiting, renameVolume } from "./in-place.ts";
import { readKeptInForce } from "./kept.ts";
import { listVolumesOf, readPools } from "./list.ts";
import { discardedWith, discardPresent, switchNeeds } from "./plan-exchange.ts";
import { clearSnapshot, obstructs, zfsPoints } from "./points.ts";
import { readReplica, renumber, replicaReader } from "./replicas.ts";
import { saveChanges, turnIntoReplica } from "./save.ts";
import { endTransfers } from "./send.ts";
import { advanceSync } from "./sync/advance.ts";
import { discardSync, planReplicaRemoval } from "./sync/remove.ts";
import { readyTwins, swapTwins } from "./twins.ts";
import { keepUp, planUpkeep } from "./upkeep/upkeep.ts";
import { asVolume, listingOnce, listSaved, readSaved, readVolumes } from "./volumes.ts";
import { makeRoom, planRoom } from "./zfs-space.ts";

export const zfsDriver: Driver = {
  names: (node, pools) => node.zfs.names(pools),
  async read(node, names) {
    return new Map([...(await readSelected(node, names))].map(([name, one]) => [name, asVolume(one)]));
  },
  volumesOf: readVolumes,
  listSaved,
  list: listVolumesOf,
  space: readPools,
  footprint,
  freed: freedOnZfs,
  planRoom,
  makeRoom,
  create: (node, volume, bytes) => node.zfs.createVolume(volume, bytes),
  clone: cloneDataset,
  isCloned: isClonedDataset,
  rename: renameDataset,
  mount: mountDataset,
  delete: deleteDatasets,
  deletedWith,
  switchNeeds,
  gather: gatherSaved,
  discard: discardPresent,
  discardedWith,
  exchange: exchangeDisks,
  ...zfsPoints,
  readReplica,
  replicaReader,
  advanceSync,
  discardSync,
  planRemoval: planReplicaRemoval,
  renumber,
  compare: compareVolumes,
  hasReplacedDisk,
  saveChanges,
  turnIntoReplica,
  async setAside(node, record, volumes) {
    for (const name of volumes) await renameVolume(node, name, savedName(record, name));
    // No job can touch them under these names.
    for (const { name, snapshots } of (await readSaved(node, record)).values()) {
      const barriers = snapshots.filter(isBarrier);
      const empty = barriers.filter(({ written }) => written === 0).map((one) => one.name);
      await node.zfs.destroySnapshots(name, empty);
      await node.zfs.releaseHeld(name, barriers);
    }
  },
};

/**
 * Proxmox's job overwrites and deletes volumes without asking, and this keeps it from those that a failover has left on a
 * node. A sync on LVM-thin never writes to a disk. Each method passes over other storages, so it is called for any guest.
 */
export const zfsGuard = {
  protect: addBarriers,
  release: deleteBarriers,
  keepBases: holdOrigins,
  leave: hideSnapshots,
  reattach: restoreSnapshotNames,
  endTransfers,
  readWaiting,
  listingOnce,
};

/**
 * Snapshots and clones depend on each other, and both nodes have the same points, so restore points need upkeep. On
 * LVM-thin, tailmox-thin.service looks after the pools. These methods pass over other storages too.
 */
export const zfsUpkeep = {
  planUpkeep,
  keepUp,
  readKept: readKeptInForce,
  obstructs,
  clearSnapshot,
  reserve: reserveSpace,
  /** Whether `tidy` has work, which has had to wait for all replicas. */
  isUntidy: async (...args: Parameters<typeof readyTwins>) => (await readyTwins(...args)).length > 0,
  tidy: swapTwins,
};
