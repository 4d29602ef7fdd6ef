/** Which guests and disks get scheduled restore points. */

import { hasNoReplicaTag } from "../../cluster/replicas/remembered.ts";
import { hasTag, isImage, isReplicated, isSet, systemDiskOf, volumesOf } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { type GuestSnapshot, NO_POINTS_TAG } from "../../pve/guests/snapshots.ts";
import { ownerOfVolume } from "../../pve/guests/storage.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { hasIndependentSnapshots } from "../../storage/names.ts";
import { isThin } from "../../storage-tools/volume-names.ts";
import { hasCloneTag } from "../../versions/clone-config.ts";

/** The spare guests of restores from backups and the clones of test failovers usually have the VMIDs from here on. */
const FIRST_TEMPORARY_VMID = 999_998_000;

/** Whether the owner expects points of this guest. `whyNoPoints` says whether it can have them. */
export function wantsPoints(guest: GuestSetup): boolean {
  return (
    Number(guest.id) < FIRST_TEMPORARY_VMID &&
    !hasCloneTag(guest) &&
    !isSet(guest, "template") &&
    !hasTag(guest, NO_POINTS_TAG) &&
    attachedTo(guest).length > 0
  );
}

/** Unlike `disks`, this includes the devices that are marked as shared. A bind mount has the node's files, and is left out. */
function attachedTo(guest: GuestSetup) {
  return volumesOf(guest)
    .filter(({ role, isCdrom }) => role !== "unused" && role !== "memory" && !isCdrom)
    .filter(({ slot, volid }) => !(slot.startsWith("mp") && /^\/(?!dev\/)/.test(volid)));
}

export function systemVolume(guest: GuestSetup): string | undefined {
  const system = systemDiskOf(guest);
  return guest.disks.find(({ slot }) => slot === system?.slot)?.dataset;
}

/** The owner's newest snapshot, with the volumes on which a later point would block the rollback to it. */
interface Blocker {
  readonly snapshot: string;
  readonly volumes: readonly string[];
  readonly hasJob: boolean;
}

/** Proxmox clears the way for a rollback only on volumes that it replicates (docs/dev/facts/zfs.md#restore-points). */
function blockerOf(
  config: ClusterConfig,
  guest: GuestSetup,
  snapshots: readonly GuestSnapshot[],
): Blocker | undefined {
  const owners = snapshots.filter(({ name }) => name !== "vzdump");
  const hasJob = owners.length > 0 && jobsOf(config, guest.id).some(({ isBeingRemoved }) => !isBeingRemoved);
  const blocked = owners.flatMap(({ name }) =>
    volumesOf({ settings: guest.sections.get(name) ?? new Map() })
      .filter((volume) => !hasJob || !isReplicated(volume))
      .flatMap(({ volid }) => guest.disks.find((disk) => disk.volid === volid)?.dataset ?? [])
      .filter((dataset) => !hasIndependentSnapshots(dataset))
      .map((dataset) => ({ name, dataset })),
  );
  const snapshot = blocked.at(-1)?.name;
  return snapshot === undefined
    ? undefined
    : { snapshot, hasJob, volumes: blocked.map(({ dataset }) => dataset) };
}

const BACKUP = "give the guest a backup job (Datacenter > Backup)";

/** Why a guest cannot have restore points, and what its owner can do instead. Each is a clause without a full stop. */
export function whyNoPoints(guest: GuestSetup & Partial<Circumstances>): Unfit | undefined {
  const { blocker } = guest;
  const isBlocked = blocker?.volumes.includes(systemVolume(guest) ?? "");
  return (
    whyNoDriver(guest) ??
    whyUnwatched(guest) ??
    (blocker && isBlocked ? whyBlocked(guest, blocker) : undefined)
  );
}

/** Whether only a replica, or a disk that could have one, would give points to a guest whose tag declines a replica. */
export function doesWithoutPoints(guest: GuestSetup & Partial<Circumstances>): boolean {
  return hasNoReplicaTag(guest) && (whyNoDriver(guest) ?? whyUnwatched(guest)) !== undefined;
}

export interface Circumstances {
  readonly blocker: Blocker | undefined;
  /** Its disks are in a thin pool, which a snapshot could fill, and no job of the guest makes tailmox watch that pool. */
  readonly isUnwatched: boolean;
}

export function circumstancesOf(
  config: ClusterConfig,
  guest: GuestSetup,
  snapshots: readonly GuestSnapshot[],
): Circumstances {
  return {
    blocker: blockerOf(config, guest, snapshots),
    isUnwatched: guest.pools.some(isThin) && !jobsOf(config, guest.id).some(({ kind }) => kind === "thin"),
  };
}

function whyUnwatched({ id, isUnwatched }: GuestSetup & Partial<Circumstances>): Unfit | undefined {
  if (!isUnwatched) return undefined;
  return {
    why: "disks are on LVM-thin, where only a replicated guest gets restore points",
    instead: `replicate the guest (tailmox replicate ${id} NODE), or ${BACKUP}`,
  };
}

interface Unfit {
  readonly why: string;
  readonly instead: string;
}

export function whyBlocked(guest: GuestSetup, { snapshot, hasJob }: Blocker): Unfit {
  const { id } = guest;
  const deletion = `delete that snapshot once you no longer need it: tailmox restore ${id} ${snapshot} --delete`;
  return {
    why: `snapshot ${snapshot} is on a disk that is not replicated, where Proxmox cannot roll back past a restore point`,
    instead:
      hasJob || hasNoReplicaTag(guest)
        ? deletion
        : `replicate the guest (tailmox replicate ${id} NODE), or ${deletion}`,
  };
}

/** The other guest's points and rollbacks decide about such a disk. */
function whyNotOwn(guest: GuestSetup): Unfit | undefined {
  const system = systemDiskOf(guest);
  if (system && ownerOfVolume(system.volid) === guest.id) return undefined;
  return { why: "system disk is missing, or belongs to another guest", instead: BACKUP };
}

/** On LVM-thin, a point has the same disks as the replica, so only the system disk can be an obstacle. */
export function whyNoDriver(guest: GuestSetup): Unfit | undefined {
  const isOnThin = guest.pools.some(isThin);
  const own = guest.disks.flatMap(({ slot, dataset }) =>
    dataset && isThin(dataset) === isOnThin ? slot : [],
  );
  const needed = attachedTo(guest).filter(({ slot }) => !isOnThin || slot === systemDiskOf(guest)?.slot);
  const others = needed.filter(({ slot }) => !own.includes(slot));
  const [article, kind] = isOnThin ? ["an", "LVM-thin"] : ["a", "ZFS"];
  // Moving a disk would not help as long as there is a path.
  const system = others.find(({ slot }) => slot === systemDiskOf(guest)?.slot);
  const volume = others.find(({ storageId }) => storageId === undefined) ?? system ?? others[0];
  if (!volume) return whyNotOwn(guest);
  const { slot, volid, storageId } = volume;
  if (storageId === undefined)
    return {
      why: `${slot} is the passed-through disk ${volid}, which ${article} ${kind} snapshot cannot include`,
      instead: `copy its data to a disk on ${kind} and remove ${slot}, or ${BACKUP}`,
    };
  if (isImage(volume))
    return {
      why: `${slot} is the image ${volid}, which is attached as a disk`,
      instead: `remove ${slot}, or attach the image as a CD drive`,
    };
  return {
    why: `${slot} is on the storage ${storageId}, which is not the node's own ${volume === system ? "ZFS or LVM-thin" : kind}`,
    instead: `${BACKUP}, or move that disk if there is room for it. To check that and get the command: tailmox replicate`,
  };
}
