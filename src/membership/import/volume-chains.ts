import { isOn, type Section } from "../../pve/files/section-file.ts";
import { type GuestConfig, type Settings, snapshotNames, volumesOf } from "../../pve/guests/config.ts";
import { storageOf } from "../../pve/guests/storage.ts";

/**
 * The snapshots of a VM that are separate volumes on one of these storages. That applies to qcow2 disks on a storage
 * with `snapshot-as-volume-chain` (docs/dev/facts/proxmox.md#storage-names).
 */
export function chainSnapshots(config: GuestConfig, storages: readonly Section[]): string[] {
  const chaining = storages.filter((storage) => isOn(storage, "snapshot-as-volume-chain"));
  const hasChain = (settings: Settings = new Map()) =>
    volumesOf({ settings }).some(
      ({ role, volid }) => role !== "unused" && volid.endsWith(".qcow2") && storageOf(chaining, volid),
    );
  return snapshotNames(config).filter((name) => hasChain(config.sections.get(name)));
}
