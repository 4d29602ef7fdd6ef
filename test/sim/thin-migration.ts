import { allVolumesOf, type GuestConfig } from "../../src/pve/guests/config.ts";
import { assertEnabledOn } from "./storage-config.ts";
import {
  allocate,
  assertCopyFits,
  findVolume,
  freeVolume,
  isOnThin,
  keyOf,
  kindOf,
  nextVolid,
  openVolume,
  storageOf,
} from "./storages.ts";
import { DISK_BYTES, lvOn } from "./thin-pools.ts";
import { bytesIn, Exit, type SimNode } from "./world.ts";

/* Proxmox migrates a disk on LVM-thin or in a directory as a full copy. Only a qcow2 image takes its snapshots along. */

/** `storageMap` is the value of --targetstorage. Returns the new ID of each volume, and leaves the originals. */
export function copyWholeDisks(
  [source, target]: readonly [SimNode, SimNode],
  id: string,
  config: GuestConfig,
  storageMap: string,
): Map<string, string> {
  const disksIn = (one: GuestConfig) =>
    allVolumesOf(one).filter(({ volid }) => ["thin", "directory"].includes(kindOf(source, volid) ?? ""));
  const snapshots = new Map([...config.sections].filter(([name]) => !/pending|:/i.test(name)));
  const blocker = disksIn({ ...config, settings: new Map(), sections: snapshots }).find(
    ({ volid }) => source.running.has(id) || !volid.endsWith(".qcow2"),
  );
  if (blocker)
    throw new Exit(`can't migrate local disk '${blocker.volid}': non-migratable snapshot exists`, 255);
  const copies = new Map<string, string>();
  try {
    for (const { volid, slot, role, isCdrom } of disksIn(config)) {
      if (copies.has(volid)) continue;
      const storage = mapped(storageMap, storageOf(volid));
      const same = volid.replace(/^[^:]+/, storage);
      const isMirrored = source.running.has(id) && role !== "unused" && !isCdrom && slot !== "tpmstate0";
      assertEnabledOn(target, storage);
      if (!isMirrored && kindOf(target, same) === "zfs")
        throw new Exit(
          `cannot migrate from storage type '${isOnThin(source, volid) ? "lvmthin" : "dir"}' to 'zfspool'`,
          255,
        );
      // The target allocates a new disk for QEMU's mirror, whereas an import keeps a name that is free.
      const isRenamed =
        isMirrored || kindOf(target, same) !== kindOf(source, volid) || findVolume(target, same);
      const copy = isRenamed ? nextVolid(target, storage, id, false) : same;
      const {
        data,
        size = DISK_BYTES,
        lv,
      } = isOnThin(source, volid) ? lvOn(source, keyOf(source, volid)) : openVolume(source, volid);
      assertCopyFits(target, copy, data);
      allocate(target, copy, { data, size, snapshots: [] });
      copies.set(volid, copy);
      const pool = source.thinPools.get(lv?.pool ?? "");
      if (pool) pool.sentBytes += bytesIn(data);
    }
    return copies;
  } catch (error) {
    for (const copy of copies.values()) freeVolume(target, copy);
    throw error;
  }
}

export function mapped(storageMap: string, storage: string): string {
  const entries = storageMap.split(",").map((entry) => entry.split(":"));
  const found = entries.find(([from, to]) => to && from === storage) ?? entries.find(([, to]) => !to);
  return found?.at(-1)?.replace(/^1$/, "") || storage;
}
