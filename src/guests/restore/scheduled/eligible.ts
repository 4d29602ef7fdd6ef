/** Which guests get scheduled restore points. */

import { isImage, isSet, tagsOf, volumesOf } from "../../../pve/guests/config.ts";
import { type GuestSetup, moveVolumeCommand } from "../../../pve/guests/guest.ts";
import { NO_POINTS_TAG } from "../../../pve/guests/snapshots.ts";

/** The spare guests of restores from backups and the clones of test failovers have the VMIDs from here on. */
const FIRST_TEMPORARY_VMID = 999_998_000;

/** Whether the owner expects points of this guest. `whyNoPoints` says whether it can have them. */
export function wantsPoints(guest: GuestSetup): boolean {
  return (
    Number(guest.id) < FIRST_TEMPORARY_VMID &&
    !isSet(guest, "template") &&
    !tagsOf(guest).some((tag) => tag.toLowerCase() === NO_POINTS_TAG) &&
    attachedTo(guest).length > 0
  );
}

/** Unlike `disks`, this includes the paths that are marked as shared, which Proxmox cannot snapshot either. */
function attachedTo(guest: GuestSetup) {
  return volumesOf(guest).filter(({ role, isCdrom }) => role !== "unused" && role !== "memory" && !isCdrom);
}

const BACKUP = "give the guest a backup job (Datacenter > Backup)";

/** Why a guest cannot have restore points, and what its owner can do instead. Each is a clause without a full stop. */
export function whyNoPoints(guest: GuestSetup): { why: string; instead: string } | undefined {
  const onZfs = guest.disks.flatMap(({ slot, dataset }) => (dataset === undefined ? [] : slot));
  const others = attachedTo(guest).filter(({ slot }) => !onZfs.includes(slot));
  // Moving a disk would not help as long as there is a path.
  const volume = others.find(({ storageId }) => storageId === undefined) ?? others[0];
  if (!volume) return undefined;
  const { slot, volid, storageId } = volume;
  if (guest.tool === "pct" && storageId === undefined && !volid.startsWith("/dev/"))
    return {
      why: `${slot} is a bind mount of ${volid}, and Proxmox cannot snapshot a container that has one`,
      instead: `copy those files into a mount point on ZFS and remove ${slot}, or ${BACKUP}, which leaves the bind mount out`,
    };
  if (storageId === undefined)
    return {
      why: `${slot} is the passed-through disk ${volid}, and Proxmox cannot snapshot a guest that has one`,
      instead: `copy its data to a disk on ZFS and remove ${slot}, or ${BACKUP}`,
    };
  if (isImage(volume))
    return {
      why: `${slot} is the image ${volid}, which is attached as a disk`,
      instead: `remove ${slot}, or attach the image as a CD drive`,
    };
  return {
    why: `${slot} is on the storage ${storageId}, which is not the node's own ZFS`,
    instead: `${BACKUP}, or move that disk to a ZFS storage, which deletes the old copy: ${moveVolumeCommand(guest, volume)}`,
  };
}
