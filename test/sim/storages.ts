import { basename, dirname } from "node:path/posix";
import { destroyVolume, POOL } from "./programs/zfs.ts";
import {
  assertEnabledOn,
  createLv,
  isLv,
  lvOn,
  lvsOn,
  removeLv,
  thinPoolOf,
  thinStoragesOn,
} from "./thin-pools.ts";
import { Exit, type SimNode, type Volume } from "./world.ts";

/* Proxmox's storage plugins, for "local-zfs", "shared" and every storage on LVM-thin. */

export const storageOf = (volid: string) => volid.split(":")[0] ?? "";

/** The storage that the installer has made for a node's guests. */
export const localStorageOf = ({ hasZfsPool }: SimNode) => (hasZfsPool ? "local-zfs" : "local-lvm");

export function isOnThin(node: SimNode, volid: string): boolean {
  return thinPoolOf(node, storageOf(volid)) !== undefined;
}

export function isSimulated(node: SimNode, volid: string): boolean {
  return /^(?:local-zfs|shared):/.test(volid) || isOnThin(node, volid);
}

/** The key of a volume in `SimNode.volumes`, or in `World.shared`. */
export function keyOf(node: SimNode, volid: string): string {
  const [storage = "", name = ""] = volid.split(":");
  if (!isSimulated(node, volid)) throw new Exit(`storage '${storage}' does not exist`, 255);
  const pool = thinPoolOf(node, storage);
  return storage === "shared" ? volid : `${pool ? dirname(pool) : POOL}/${basename(name)}`;
}

/** Where the volume with this ID is kept. */
export function placeOf(node: SimNode, volid: string): readonly [Map<string, Volume>, string] {
  return [storageOf(volid) === "shared" ? node.world.shared : node.volumes, keyOf(node, volid)];
}

export function findVolume(node: SimNode, volid: string): Volume | undefined {
  const [volumes, name] = placeOf(node, volid);
  return volumes.get(name);
}

export function openVolume(node: SimNode, volid: string): Volume {
  const volume = findVolume(node, volid);
  if (!volume) throw new Exit(`volume '${volid}' does not exist`, 255);
  return volume;
}

/** The IDs of the volumes that Proxmox lists on a node's own storages. */
export function volidsOn(node: SimNode): string[] {
  return [...node.volumes.keys()].flatMap((path) => {
    if (!/^(?:vm|subvol|base)-/.test(basename(path))) return [];
    const storages = isLv(node, path)
      ? thinStoragesOn(node).filter((id) => thinPoolOf(node, id) === lvOn(node, path).lv.pool)
      : ["local-zfs"];
    return storages.map((storage) => `${storage}:${basename(path)}`);
  });
}

/** The ID of a guest's next disk. On LVM, a number is taken if any name in the volume group contains that disk's name. */
export function nextVolid(node: SimNode, storage: string, id: string, isContainer: boolean): string {
  const pool = thinPoolOf(node, storage);
  const isTaken = (number: number) =>
    pool
      ? lvsOn(node).some((path) => path.match(`^${dirname(pool)}/.*(?:vm|base)-${id}-disk-${number}(?!\\d)`))
      : ["vm", "subvol", "base", "basevol"].some((one) =>
          findVolume(node, `${storage}:${one}-${id}-disk-${number}`),
        );
  let number = 0;
  while (isTaken(number)) number += 1;
  return `${storage}:${storage === "local-zfs" && isContainer ? "subvol" : "vm"}-${id}-disk-${number}`;
}

/** Only LVM-thin keeps the size, which it takes from the disk's options. */
export function allocate(node: SimNode, volid: string, volume: Volume, options = ""): void {
  const [[volumes, name], pool] = [placeOf(node, volid), thinPoolOf(node, storageOf(volid))];
  if (pool) {
    assertEnabledOn(node, storageOf(volid));
    createLv(node, name, { pool, data: volume.data, size: volume.size ?? sizeIn(options) });
  } else volumes.set(name, volume);
}

export function sizeIn(options: string): number {
  const [, number = 1, unit = "G"] = /\bsize=([\d.]+)([KMGT])/.exec(options) ?? [];
  return Number(number) * 1024 ** " KMGT".indexOf(unit);
}

/** The volume in which LVM-thin keeps one of Proxmox's snapshots. */
export const snapshotPath = (path: string, name: string) => `${dirname(path)}/snap_${basename(path)}_${name}`;

/** Deletes a volume with its snapshots, if it exists. */
export function freeVolume(node: SimNode, volid: string): void {
  const [volumes, name] = placeOf(node, volid);
  if (isOnThin(node, volid)) {
    for (const path of lvsOn(node)) if (path.startsWith(snapshotPath(name, ""))) removeLv(node, path);
    if (volumes.has(name)) removeLv(node, name);
  } else if (node.volumes.has(name)) destroyVolume(node, name);
  else volumes.delete(name);
}
