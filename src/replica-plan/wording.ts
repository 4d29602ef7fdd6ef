/** Makes the sentences for the codes of a protection plan. No other code reads them. */

import { MERGE_ADVICE } from "../cluster/storages/renamed-storage.ts";
import { listed, size } from "../format.ts";
import { quote } from "../host/ssh.ts";
import { isOn } from "../pve/files/section-file.ts";
import { isThinStorage } from "../pve/files/thin-storages.ts";
import { type GuestVolume, isReplicated, sizeOf, withProperty } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { contentWith, ownerOfVolume, volumeName } from "../pve/guests/storage.ts";
import { snapshotsOf } from "../pve/guests/storage-on-node.ts";
import { GUEST_DISKS } from "../pve/traits/content-types.ts";
import { moveAdvice, moveToThinAdvice } from "./move-advice.ts";
import { blockingDisks, leftOutDisks } from "./plan.ts";
import type { ReplicaPlan, UnreplicatedDisk } from "./types.ts";

/** Such as "scsi1 is on hdd, which is neither ZFS nor LVM-thin". It names no figure that varies. */
export function whyOf(plan: ReplicaPlan, disk: UnreplicatedDisk): string {
  const why = reasonText(plan, disk);
  if (disk.fate !== "blocks" || disk.use !== "former") return why;
  const snapshots = snapshotsOf(plan.guest, disk.volume.volid);
  return `in ${snapshots.length > 0 ? `the snapshot ${listed(snapshots)}` : "a pending change"}, ${why}`;
}

function reasonText({ guest, target }: ReplicaPlan, { volume, reason, remedy }: UnreplicatedDisk): string {
  const { slot, volid, storageId: id } = volume;
  switch (reason) {
    case "bind-mount":
      return `${slot} is a bind mount of ${volid}`;
    case "passed-through":
      return `${slot} is the disk ${volid} of ${guest.home}`;
    case "image":
      return `${slot} is the image ${volid}, which belongs to no guest`;
    case "other-owner":
      return `${slot} is a volume of guest ${ownerOfVolume(volid)}`;
    case "shared-storage":
      return `${slot} is on the shared storage ${id}`;
    case "skipped":
      return `${slot} has "Skip replication" set (replicate=0)`;
    case "unknown-storage":
      return `the storage ${id} of ${slot} is not defined`;
    case "unsupported-storage":
      return `${slot} is on ${id}, which is neither ZFS nor LVM-thin`;
    case "disabled-storage":
      return `the storage ${id} of ${slot} is disabled`;
    case "other-kind":
      return `${slot} is on ${id}, but ZFS and LVM-thin disks cannot be replicated together`;
    case "duplicate-storage":
      return `${slot} is on ${id}, which is not the first storage of its thin pool on ${guest.home}`;
    case "no-thin-on-target":
      return `${slot} is on LVM-thin (${id}), but ${target} has no such storage for it`;
    case "renamed-storage":
    case "no-zfs-on-target":
      return `${slot} is on the ZFS storage ${id}, which ${target} does not have`;
    case "name-clash":
      return `${slot} and another disk would both be the volume ${volumeName(volid)} on ${target}`;
    case "no-room":
      return `${remedy.code === "free-space" ? remedy.storage : id} on ${target} has no room for ${slot}`;
  }
}

/** Whether the fix only names a command of ours that looks closer. The room for a volume without a size cannot be checked. */
export function refersOn({ volume, remedy }: UnreplicatedDisk): boolean {
  return (
    remedy.code === "convert-to-zfs" || (remedy.code === "move" && !remedy.isMeasured && sizeOf(volume) > 0)
  );
}

export function fixOf(plan: ReplicaPlan, disk: UnreplicatedDisk): string {
  const { guest, target } = plan;
  const { volume, remedy } = disk;
  const { slot } = volume;
  switch (remedy.code) {
    case "move": {
      const { id } = remedy.storage;
      const include = isReplicated(volume) ? "" : `; then clear "Skip replication" in the options of ${slot}`;
      if (refersOn(disk))
        return `move ${slot} to ${id} if both sites have room for it. To check that and get the command: tailmox replicate`;
      const move = isThinStorage(remedy.storage)
        ? moveToThinAdvice(guest, volume, id)
        : moveAdvice(guest, [volume], id);
      return `${remedy.isMeasured ? "" : `if ${id} has room for ${slot} at both sites, `}${move}${include}`;
    }
    case "back-up":
      return backUpAdvice(plan, disk, remedy.tooLargeFor);
    case "include":
      return `${remedy.isMeasured ? "" : `if ${target} has room for ${slot}, `}${setReplicate(guest, volume, undefined)}`;
    case "enable-storage": {
      const { storage } = remedy;
      const isOnlyOff = storage.id === volume.storageId && isOn(storage, "disable");
      return `pvesm set ${storage.id} --disable 0${isOnlyOff ? "" : ` --content ${contentWith(storage, GUEST_DISKS)}`}`;
    }
    case "merge-storages":
      return MERGE_ADVICE;
    case "convert-to-zfs":
      return `if the thin pool of ${target} is empty, ZFS can take its place. To check that and convert it: tailmox setup`;
    case "share-zfs":
    case "rename-volume":
      return remedy.advice;
    case "free-space": {
      const free = `free up space on ${target} (to see what uses it, run there: tailmox doctor --space; lvs)`;
      const { without } = remedy;
      return without ? `${free}. Or leave ${without.slot} out, ${setReplicate(guest, without, "0")}` : free;
    }
    case "remove":
      return `if you no longer need ${volume.volid}, remove ${slot} in the guest's ${guest.tool === "qm" ? "Hardware" : "Resources"} panel`;
    case "copy":
      return `copy ${volume.volid} from ${guest.home} to ${target}`;
  }
}

/** The command also switches the mirrors on. */
export function mirrorAdvice(path: string): string {
  return `mirror it to another site: tailmox replicate ${quote(path)}`;
}

const BACK_UP_DISKS =
  'set "Backup" on the disks that are left out, and back them up to a storage at another site (tailmox help backups)';

function backUpAdvice(
  { target }: ReplicaPlan,
  { volume, use, reason }: UnreplicatedDisk,
  tooLargeFor: { readonly storage: string; readonly node: string } | undefined,
): string {
  if (reason === "bind-mount") return mirrorAdvice(volume.volid);
  if (use !== "system") return BACK_UP_DISKS;
  const backUp = "back up the guest to another site, which tailmox setup offers (tailmox help backups)";
  if (tooLargeFor)
    return `${volume.slot} may not fit into ${tooLargeFor.storage} on ${tooLargeFor.node}, so ${backUp}`;
  if (reason === "no-thin-on-target")
    return `${backUp}. Or create a thin pool on a spare disk of ${target} (Disks > LVM-Thin)`;
  return reason === "no-zfs-on-target"
    ? `${backUp}. Or create the pool of ${volume.storageId} on a spare disk of ${target}, and add ${target} to that storage's nodes`
    : backUp;
}

function setReplicate(
  { id, tool, home, settings }: GuestSetup,
  { slot }: GuestVolume,
  value: "0" | undefined,
): string {
  const rest = withProperty(settings.get(slot) ?? "", "replicate", undefined);
  const when = tool === "pct" ? " (a running container needs a restart afterwards)" : "";
  return `on ${home}${when}: ${tool} set ${id} --${slot} ${quote(value ? `${rest},replicate=${value}` : rest)}`;
}

export const MAY_HANG = "it has the feature FUSE, and could hang when a replication run freezes it";

/** Why the guest gets no replica, and what to do. It is undefined if nothing is in the way. */
export function describeObstacles(plan: ReplicaPlan): { why: string; fix: string } | undefined {
  const disks = blockingDisks(plan);
  if (disks.length === 0) return undefined;
  return {
    why: disks.map((disk) => whyOf(plan, disk)).join("; "),
    fix: [...new Set(disks.map((disk) => fixOf(plan, disk)))].join(". Also, "),
  };
}

/**
 * Such as "/srv/films (a bind mount) and scsi1 (4.0 TB on hdd)". `measured` has the sizes of paths, which the
 * configuration does not state.
 */
export function formatLeftOut(
  plan: ReplicaPlan,
  disks: readonly UnreplicatedDisk[] = leftOutDisks(plan),
  measured?: ReadonlyMap<string, string>,
): string {
  return listed(
    disks.map(({ volume, reason }) => {
      const { slot, volid, storageId } = volume;
      const amount = sizeOf(volume) > 0 ? size(sizeOf(volume)) : measured?.get(volid);
      const ofPath = amount ? `, ${amount}` : "";
      if (reason === "bind-mount") return `${volid} (a bind mount${ofPath})`;
      if (reason === "passed-through") return `${volid} (a passed-through disk${ofPath})`;
      const note = {
        skipped: ', with "Skip replication"',
        "other-owner": `, of guest ${ownerOfVolume(volid)}`,
      };
      return `${volume.options.get("mp") ?? slot} (${amount ? `${amount} ` : ""}on ${storageId}${reason === "skipped" || reason === "other-owner" ? note[reason] : ""})`;
    }),
  );
}
