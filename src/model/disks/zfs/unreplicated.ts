import { isBarrier } from "../../../storage/zfs/names.ts";
import { openZfs } from "../../../storage/zfs/zfs.ts";
import { savedName } from "../names.ts";
import type { UnreplicatedDriver } from "../unreplicated.ts";
import { addBarriers, deleteBarriers, hideSnapshots, holdOrigins, restoreSnapshotNames } from "./barriers.ts";
import { compareVolumes, hasReplacedDisk } from "./compare.ts";
import { readWaiting, renameVolume } from "./in-place.ts";
import { saveChanges, turnIntoReplica } from "./save.ts";
import { abortReceive } from "./send.ts";
import { readSaved } from "./volumes.ts";

export const zfsUnreplicated: Omit<UnreplicatedDriver, "findLeftOver"> = {
  protect: addBarriers,
  release: deleteBarriers,
  async endTransfers({ replication }, node, guests, volumes = []) {
    await replication.endImports(node, guests);
    for (const name of volumes) await abortReceive(openZfs(node), name);
  },
  compare: compareVolumes,
  hasReplacedDisk,
  saveChanges,
  readWaiting,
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
  keepBases: holdOrigins,
  leave: hideSnapshots,
  reattach: restoreSnapshotNames,
};
