/** How much room a node has for archives, and how large that of a guest can get. The limits are those of src/model/space/. */

import { UserError } from "../../errors.ts";
import type { Reader } from "../../host/host.ts";
import { commandFailed, runOrThrow } from "../../host/run.ts";
import { unix } from "../../host/unix-text.ts";
import type { Section } from "../../pve/files/section-file.ts";
import { savedDisks } from "../../pve/guests/backup-target.ts";
import { type GuestVolume, sizeOf } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import {
  allocatedBytes,
  datasetIn,
  isAvailableOn,
  ownerOfVolume,
  storageOf,
  volumeName,
  zfsPoolOf,
} from "../../pve/guests/storage.ts";
import { mountOf } from "../../pve/guests/storage-location.ts";
import { hasTrait } from "../../pve/traits/storage-types.ts";
import { poolOf } from "../../storage/volume-names.ts";
import { roomFor } from "../space/decide.ts";
import { driver } from "./disks.ts";
import { readThin } from "./thin/pools.ts";
import { dataBytes } from "./thin/room.ts";

export interface ArchiveRoom {
  /** Such as "ext4", and the device or the dataset. */
  readonly type: string;
  readonly source: string;
  /** How much the file system takes. Like the pool's figure, it is negative beyond the limit. */
  readonly bytes: number;
  /** The pool that the file system shares with guests, by the name of a volume in it. */
  readonly pool: { readonly dataset: string; readonly bytes: number } | undefined;
}

export function leastOf({ bytes, pool }: ArchiveRoom): number {
  return Math.min(bytes, pool?.bytes ?? bytes);
}

/** Throws if the room cannot be measured. */
export async function readArchiveRoom(
  node: Reader,
  storages: readonly Section[],
  path: string,
): Promise<ArchiveRoom> {
  const argv = ["df", "--output=avail,size,fstype,source", "-B1", "--", path] as const;
  const result = await runOrThrow(node, argv, commandFailed(node), { timeoutMs: 20_000 });
  const [, free, total, type = "", source = ""] =
    unix(/^\s*(\d+)\s+(\d+)\s+(\S+)\s+(.*\S)/m).exec(result.stdout) ?? [];
  if (free === undefined) throw commandFailed(node)(argv.join(" "), "its output has no sizes", result);
  const bytes = roomFor({ freeBytes: Number(free), totalBytes: Number(total) }, "backup");
  // df knows neither how full a thin pool is, nor how large a ZFS pool is.
  const storage = await poolBelow(node, storages, source);
  if (storage === undefined) return { type, source, bytes, pool: undefined };
  const dataset = `${storage}/backup`;
  const space = (await driver.space(node, [dataset])).get(storage);
  return { type, source, bytes, pool: { dataset, bytes: space ? roomFor(space, "backup") : 0 } };
}

/** The features' name for a storage whose pool also holds this file system. */
async function poolBelow(
  node: Reader,
  storages: readonly Section[],
  source: string,
): Promise<string | undefined> {
  if (!source.startsWith("/dev/mapper/")) {
    const datasets = storages.flatMap((one) => (isAvailableOn(one, node.name) && zfsPoolOf(one)) || []);
    return datasets.find((dataset) => poolOf(dataset) === poolOf(source));
  }
  const escaped = (name: string) => name.replaceAll("-", "--");
  const volumes = [...(await readThin(node)).volumes];
  const [name] =
    volumes.find(([, lv]) => source === `/dev/mapper/${escaped(lv.vg)}-${escaped(lv.name)}`) ?? [];
  return name?.slice(0, name.lastIndexOf("/"));
}

/**
 * What the disks in a guest's backup take now. An archive leaves out empty blocks, so it is no larger than that, however
 * badly the data compresses. Throws if a disk cannot be measured.
 */
export async function readDataBytes(
  home: Reader,
  storages: readonly Section[],
  guest: GuestSetup,
): Promise<number> {
  let sum = 0;
  for (const disk of savedDisks(guest)) {
    const bytes = Math.min(sizeOf(disk) || Infinity, (await usedBy(home, storages, guest, disk)) || Infinity);
    if (!Number.isFinite(bytes)) {
      throw new UserError("E_COPY_STORAGE", `the size of ${disk.slot} of ${guest.title} is not known`, {
        likely: "its setting has no size",
        fix: `on ${guest.home}: ${guest.tool === "qm" ? "qm disk" : "pct"} rescan --vmid ${guest.id}`,
      });
    }
    sum += bytes;
  }
  return sum;
}

/** Returns undefined if only the disk's size is known. A linked clone also has the data of its base. */
async function usedBy(home: Reader, storages: readonly Section[], guest: GuestSetup, { volid }: GuestVolume) {
  const [storage, dataset] = [storageOf(storages, volid), datasetIn(storages, volid)];
  if (dataset !== undefined && !zfsPoolOf(storage)) return dataBytes(await readThin(home), dataset);
  if (dataset !== undefined) {
    const volume = (await driver.read(home, [dataset])).get(dataset);
    return volume?.origin === undefined ? volume?.used : undefined;
  }
  const base = storage && mountOf(storage);
  // Proxmox knows no size of a container that is a plain directory, or a subvolume of Btrfs.
  if (base && volid.endsWith(".subvol")) {
    const argv = [
      "du",
      "-sx",
      "-B1",
      "--",
      `${base}/images/${ownerOfVolume(volid)}/${volumeName(volid)}`,
    ] as const;
    // It also fails if a file vanishes meanwhile, but then still prints the sum.
    return Number.parseInt((await home.run(argv, { timeoutMs: 30 * 60_000 })).stdout, 10) || undefined;
  }
  return storage && hasTrait(storage, "files") ? allocatedBytes(home, guest, volid) : undefined;
}
