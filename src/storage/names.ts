import { basename, dirname } from "node:path/posix";
import { isReplicated, volumesOf } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { datasetIn, ownerOfVolume } from "../pve/guests/storage.ts";
import type { ClusterConfig } from "../pve/nodes.ts";
import { type FailoverRecord, nameOf } from "../state/records/failovers.ts";
import { isFileSystem, parseVolume, SAVED_PREFIX, THIN_PREFIX } from "../storage-tools/volume-names.ts";
import { propertiesOn } from "./properties.ts";

/** Saved data is a sibling of its volume, so that it has the same encryption. Proxmox ignores a name of this form. */
export function savedName(
  record: Pick<FailoverRecord, "guest" | "takenMs"> | string,
  volume: string,
): string {
  return `${dirname(volume)}/${SAVED_PREFIX}${typeof record === "string" ? record : nameOf(record)}-${basename(volume)}`;
}

/** The name that a saved disk had as a volume. It is the inverse of `savedName`. */
export function volumeOf(saved: string): string {
  return parseVolume(saved)?.original ?? saved;
}

/** The command that removes a clone that is not saved data. */
export function removalOf(clone: string): string {
  const { kind, guest: id } = parseVolume(clone) ?? {};
  if (kind !== "disk" && kind !== "mounted") return "use the tool that made it, because tailmox did not";
  const tool = isFileSystem(clone) ? "pct" : "qm";
  return kind === "mounted" ? `tailmox restore ${id} --unmount` : `${tool} stop ${id}; ${tool} destroy ${id}`;
}

/** The volumes that may have points of the guest. A disk keeps its points when it is detached. */
export function ownVolumes({ storages }: ClusterConfig, guest: GuestSetup): string[] {
  return volumesOf(guest)
    .filter(({ volid, isCdrom }) => !isCdrom && ownerOfVolume(volid) === guest.id)
    .flatMap(({ volid }) => datasetIn(storages, volid) ?? []);
}

/** The guest's volumes that its jobs send. */
export function replicatedVolumes(guest: GuestSetup): string[] {
  const slots = volumesOf(guest).flatMap((volume) =>
    isReplicated(volume) && ownerOfVolume(volume.volid) === guest.id ? volume.slot : [],
  );
  return guest.disks.flatMap(({ slot, dataset = "" }) =>
    slots.includes(slot) && guest.pools.includes(dirname(dataset)) ? dataset : [],
  );
}

/** The name by which to count a replica's space, which on LVM-thin it may take in another storage than its own. */
export function nameOnTarget(volume: {
  readonly dataset: string;
  readonly targetStorage?: string | undefined;
}): string {
  const { dataset, targetStorage } = volume;
  return targetStorage === undefined ? dataset : `${THIN_PREFIX}${targetStorage}/${basename(dataset)}`;
}

/** Whether a volume has the memory that a snapshot has saved. */
export function isMemory(volume: string): boolean {
  return /vm-\d+-state-[^/]+$/.test(volume);
}

/** Whether this volume's snapshots depend on nothing. They then block no rollback, and stay when the guest goes back. */
export function hasIndependentSnapshots(volume: string): boolean {
  return propertiesOn([volume]).hasIndependentSnapshots;
}
