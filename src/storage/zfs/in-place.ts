/**
 * Saves unreplicated changes on the node that has them, if there is no space to send them. This copies nothing:
 *
 * 1. The volume gets the name of saved data, so that no job can touch it. ZFS allows that on a full pool.
 * 2. A clone of its last replicated snapshot gets the volume's name. This needs a little space.
 * 3. That clone is promoted. It is now the replica, and the saved data is a clone of it, as if it had been sent.
 *
 * ZFS itself shows which step is next. If step 2 has to wait for space, the owner can inspect or discard the changes.
 * See docs/dev/facts/zfs.md#full-pools.
 */

import { freeUpAdvice } from "../../cluster/storages/space.ts";
import { UserError } from "../../errors.ts";
import { size } from "../../format.ts";
import type { PveNode } from "../../pve/nodes.ts";
import type { SavedDisk } from "../../state/records/failovers.ts";
import { SNAPSHOT_BYTES, unlessOutOfSpace } from "../../storage-tools/pool.ts";
import { isFileSystem, poolOf } from "../../storage-tools/volume-names.ts";
import { commonSnapshot, extraSnapshots, writtenSince } from "../../storage-tools/zfs/compare.ts";
import type { Dataset, Datasets, Snapshot } from "../../storage-tools/zfs/datasets.ts";
import type { DiskSnapshot } from "../driver.ts";
import { savedName } from "../names.ts";
import type { SavedScope } from "../volume.ts";
import { unmountSaved } from "./clones.ts";
import { restorableAmong } from "./lineage.ts";
import { readSaved, readVolumes } from "./volumes.ts";

/** Step 1. It also frees the part that was sent to `home`, provided that the volume has all of that. */
export async function setAside(failed: PveNode, home: PveNode, volume: Dataset, name: string): Promise<void> {
  const readPart = async () => (await home.zfs.selected([name])).get(name);
  await home.zfs.discardPartial(await readPart());
  const part = await readPart();
  if (part && part.snapshots.length > 0 && extraSnapshots(volume, part).length === 0)
    await home.zfs.destroy(name);
  await renameVolume(failed, volume.name, name);
}

/** A volume between steps 1 and 3. */
interface SetAside {
  readonly saved: Dataset;
  /** The volume on the guest's current node, whose name it had. */
  readonly running: Dataset;
  /** The newest snapshot that the two share. */
  readonly base: Snapshot;
  /** The result of step 2. */
  readonly clone: Dataset | undefined;
}

/** `live` are the guest's volumes on its current node. */
export async function readSetAside(
  failed: PveNode,
  failover: SavedScope,
  live: Datasets,
): Promise<SetAside[]> {
  const all = await readSaved(failed, failover);
  const found: SetAside[] = [];
  for (const running of live.values()) {
    const saved = all.get(savedName(failover, running.name));
    const base = saved && commonSnapshot(saved, running);
    if (!base) continue;
    const clone = (await failed.zfs.selected([running.name])).get(running.name);
    // A migration may have sent a new replica in full, and the saved data then stays a whole disk.
    if (!clone || clone.origin?.startsWith(`${saved.name}@`)) found.push({ saved, running, base, clone });
  }
  return found;
}

/** Steps 2 and 3. Throws E_COPY_ROOM if the pool has no space at all. */
export async function rebuildReplicas(failed: PveNode, volumes: readonly SetAside[]): Promise<void> {
  // The replica gets its reservation and its other properties with the job's next run.
  for (const { saved } of volumes)
    await failed.zfs.set(saved.name, { refreservation: "none", readonly: "on" });
  for (const { saved, running, base, clone } of volumes) {
    // A container cannot start without these, and may be failed over before that run.
    const properties = isFileSystem(running.name)
      ? { acltype: "posixacl", xattr: "sa", refquota: String(running.size || "none") }
      : {};
    try {
      if (!clone) await failed.zfs.clone(`${saved.name}@${base.name}`, running.name, properties);
    } catch (error) {
      unlessOutOfSpace(error);
      const pool = poolOf(saved.name);
      throw new UserError("E_COPY_ROOM", `${pool} on ${failed.name} has no space left`, {
        likely: `it needs ${size(SNAPSHOT_BYTES)} free to separate the changes from the replica. Both are safe in ${saved.name}`,
        fix: freeUpAdvice(failed.name, pool, SNAPSHOT_BYTES),
      });
    }
    await failed.zfs.promote(running.name);
  }
}

interface WaitingChanges {
  readonly volume: string;
  readonly disk: SavedDisk;
  /** The scheduled points and the owner's snapshots among the changes. */
  readonly snapshots: readonly DiskSnapshot[];
  /** Destroys the changes, and keeps the replica. This needs no space. */
  discard(): Promise<void>;
}

/** The volumes that wait for step 2, at which `saveChanges` has thrown because the failed node has no space at all. */
export async function readWaiting(failed: PveNode, home: PveNode, record: SavedScope) {
  const all = await readSetAside(failed, record, await readVolumes(home, record));
  return all.flatMap((one): WaitingChanges[] => {
    const { saved, running, base, clone } = one;
    const disk = {
      node: failed.name,
      dataset: saved.name,
      origin: base.guid,
      bytes: writtenSince(saved, base),
    };
    const snapshots = restorableAmong(saved.name, extraSnapshots(running, saved));
    return clone
      ? []
      : [{ volume: running.name, disk, snapshots, discard: () => discardChanges(failed, one) }];
  });
}

async function discardChanges(failed: PveNode, { saved, running, base }: SetAside): Promise<void> {
  await unmountSaved(failed, saved.name);
  await failed.zfs.releaseHeld(saved.name, extraSnapshots(running, saved));
  await failed.zfs.rollback(`${saved.name}@${base.name}`, { destroyNewer: true });
  // `rebuildReplicas` and mount-disk.sh have set these.
  const ofContainer = isFileSystem(running.name) ? ["setuid", "devices"] : [];
  for (const property of ["readonly", ...ofContainer])
    await failed.zfs.revertToReceived(saved.name, property);
  // The mount point changes even if the mount then fails, and the job's next run brings the reservation.
  for (const property of ["refreservation", ...(isFileSystem(running.name) ? ["mountpoint"] : [])])
    await failed.zfs.revertToReceived(saved.name, property).catch(unlessOutOfSpace);
  await renameVolume(failed, saved.name, running.name);
}

/** A full pool may rename a file system, and then fail to mount it under its new name. */
export async function renameVolume({ zfs }: PveNode, from: string, to: string): Promise<void> {
  await zfs.rename(from, to).catch(async (error: unknown) => {
    unlessOutOfSpace(error);
    const found = await zfs.selected([from, to]);
    if (found.has(from) || !found.has(to)) throw error;
  });
}
