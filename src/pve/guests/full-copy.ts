import type { GuestSetup } from "./guest.ts";

/** Whether a disk is local and not on ZFS, as after a restore from a backup. Only Proxmox's own migration moves it. */
export function mustBeCopied({ disks }: GuestSetup): boolean {
  return disks.some(({ storage, isShared, dataset }) => storage && !isShared && dataset === undefined);
}

export function copyCommand({ id, tool, home }: GuestSetup, target: string): string {
  return `on ${home}: ${tool} migrate ${id} ${target} ${tool === "qm" ? "--online --with-local-disks" : "--restart"}`;
}
