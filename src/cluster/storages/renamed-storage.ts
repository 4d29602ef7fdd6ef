/**
 * A join renames a host's storage to NAME-HOST if it differs from the cluster's. Earlier releases also did that to a ZFS
 * storage that only spelled out a default, and an owner may remove the difference later. Proxmox cannot replicate between
 * the two names. No migration merges them, because that cannot be undone. Until the owner does, a plan must not take such
 * a storage for a missing one: it would set "Skip replication" on its disks, or advise giving one dataset two names.
 */

import { isOn, type Section, setting } from "../../pve/files/section-file.ts";
import { isConfiguredFor, zfsPoolOf } from "../../pve/guests/storage.ts";
import { isSameLocation } from "../../pve/guests/storage-location.ts";

export interface RenamedStorage {
  /** The only node that has the renamed storage. */
  readonly node: string;
  readonly renamed: Section;
  /** The cluster's storage, which is the same dataset. */
  readonly original: Section;
}

/**
 * Finds the ZFS storages that need no name of their own. One that the owner has since given to other nodes is left alone,
 * because a job that knows a replica by both names deletes it as stale (docs/dev/facts/zfs.md#what-proxmox-can-build-on).
 */
export function findRenamedStorages(storages: readonly Section[]): RenamedStorage[] {
  const pools = storages.filter((storage) => zfsPoolOf(storage) && !isOn(storage, "disable"));
  return pools.flatMap((renamed) => {
    const node = setting(renamed, "nodes") ?? "";
    // The join appends a number if NAME-HOST is taken too.
    const names = [renamed.id, renamed.id.replace(/-\d+$/, "")];
    const original = pools.find((one) => names.includes(`${one.id}-${node}`) && isSameLocation(one, renamed));
    return original ? [{ node, renamed, original }] : [];
  });
}

/** Whether a node that lacks a storage will have it once the renamed storages are merged. */
export function isSplitByRename(storages: readonly Section[], storage: Section, target: string): boolean {
  const all = findRenamedStorages(storages);
  const merged = all.find(({ renamed }) => renamed.id === storage.id)?.original ?? storage;
  return (
    (merged !== storage && isConfiguredFor(merged, target)) ||
    all.some(({ node, original }) => node === target && original.id === merged.id)
  );
}

export const MERGE_ADVICE =
  "merge the storage that the join has renamed, which copies no data: tailmox doctor --fix";
