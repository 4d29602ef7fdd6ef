/** The commands with which the owner moves a guest's volumes to another storage. */

import { quote } from "../host/ssh.ts";
import { type GuestVolume, volumesOf } from "../pve/guests/config.ts";
import { type GuestSetup, moveVolumeCommand } from "../pve/guests/guest.ts";
import { snapshotsOf } from "../pve/guests/storage-on-node.ts";

/**
 * Proxmox moves no snapshots, and refuses to delete
 * a source that has some. `first` are the commands that prepare the storage.
 */
export function moveAdvice(
  guest: GuestSetup,
  volumes: readonly GuestVolume[],
  storage: string,
  first: readonly string[] = [],
): string {
  const { id, tool, home } = guest;
  const snapshots = [...new Set(volumes.flatMap(({ volid }) => snapshotsOf(guest, volid)))];
  const current = volumes.filter(({ volid }) => volumesOf(guest).some((one) => one.volid === volid));
  const staying = current.filter(({ volid }) => snapshotsOf(guest, volid).length > 0);
  const removals = snapshots.map((name) => `${tool} delsnapshot ${id} ${name}`);
  const loss = snapshots.length > 0 ? ["this deletes snapshots for good, because they cannot move"] : [];
  const commands = [
    ...first,
    ...current.map((one) => moveVolumeCommand(guest, one, storage, { keepsSource: staying.includes(one) })),
    ...removals,
  ];
  const notes = [
    ...loss,
    ...(current.some((one) => movesOnlyWhileOff(guest, one)) ? ["the guest must be stopped"] : []),
  ];
  const warning = notes.length > 0 ? ` (${notes.join(", and ")})` : "";
  const old = staying.map(({ volid }) => volid).join(", ");
  const rest = old && ` (afterwards, remove ${old} from the guest's unused disks)`;
  return `on ${home}${warning}: ${commands.join(" && ")}${rest}`;
}

/** A container's subvolume may have no size, and `pct move-volume` then asks LVM for a volume of 0 bytes. */
export function moveToThinAdvice(guest: GuestSetup, volume: GuestVolume, storage: string): string {
  if (guest.tool === "qm" || !/^0[KMGT]?$/.test(volume.options.get("size") ?? ""))
    return moveAdvice(guest, [volume], storage);
  const sizes = volumesOf(guest)
    .filter(({ storageId, role }) => storageId !== undefined && role !== "unused")
    .map(({ slot, options }) => {
      const path = options.get("mp");
      return `--${slot} ${quote(`${storage}:SIZE_IN_GIB${path ? `,mp=${path},backup=1` : ""}`)}`;
    });
  const note = `${volume.slot} has no size and cannot move, so first back up all of the container's volumes`;
  return `on ${guest.home} (${note}): pct restore NEW_VMID BACKUP ${sizes.join(" ")}`;
}

export function movesOnlyWhileOff({ tool }: GuestSetup, { slot }: GuestVolume): boolean {
  return tool === "pct" || slot.startsWith("tpm");
}
