/** What a guest's volume takes, on any kind of storage. */

import { UserError } from "../errors.ts";
import type { Reader } from "../host/host.ts";
import type { Section } from "../pve/files/section-file.ts";
import { allVolumesOf, type GuestVolume, sizeOf } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import {
  allocatedBytes,
  datasetIn,
  ownerOfVolume,
  storageOf,
  volumeName,
  zfsPoolOf,
} from "../pve/guests/storage.ts";
import { mountOf } from "../pve/guests/storage-location.ts";
import { hasTrait } from "../pve/traits/storage-types.ts";
import { driver, readLogicalBytes } from "./disks.ts";
import { readThin } from "./thin/pools.ts";
import { dataBytes } from "./thin/thin-space.ts";

/** Returns undefined if only the disk's size is known. A linked clone also has the data of its base. */
export async function usedBy(
  home: Reader,
  storages: readonly Section[],
  guest: GuestSetup,
  { volid }: GuestVolume,
) {
  const [storage, dataset] = [storageOf(storages, volid), datasetIn(storages, volid)];
  if (dataset !== undefined && !zfsPoolOf(storage)) return dataBytes(await readThin(home), dataset);
  if (dataset !== undefined) {
    const volume = (await driver.read(home, [dataset])).get(dataset);
    return volume?.origin === undefined ? volume?.used : undefined;
  }
  const base = storage && mountOf(storage);
  // Proxmox knows no size of a container that is a plain directory, or a subvolume of Btrfs.
  if (base && volid.endsWith(".subvol"))
    return directoryBytes(home, `${base}/images/${ownerOfVolume(volid)}/${volumeName(volid)}`, 30 * 60_000);
  return storage && hasTrait(storage, "files") ? allocatedBytes(home, guest, volid) : undefined;
}

/** Returns undefined if it could not be measured. du also fails if a file vanishes meanwhile, but then still prints the sum. */
export async function directoryBytes(
  host: Reader,
  path: string,
  timeoutMs: number,
): Promise<number | undefined> {
  const { stdout } = await host.run(["du", "-sx", "-B1", "--", path], { timeoutMs });
  return Number.parseInt(stdout, 10) || undefined;
}

/** Such a volume of a container is a directory or a dataset, and stays one wherever Proxmox copies it. */
export function isUnlimited(guest: GuestSetup, { volid }: GuestVolume): boolean {
  const configured = allVolumesOf(guest).find((one) => one.volid === volid);
  return configured?.role === "mount" && sizeOf(configured) === 0;
}

/** Gives a container's volume without a size limit the size that its copy will have. Throws E_COPY_STORAGE. */
export async function withMeasuredSize(
  home: Reader,
  storages: readonly Section[],
  guest: GuestSetup,
  volume: GuestVolume,
): Promise<GuestVolume> {
  if (!isUnlimited(guest, volume)) return volume;
  const { slot, volid, options } = volume;
  const dataset = zfsPoolOf(storageOf(storages, volid)) && datasetIn(storages, volid);
  const bytes = await (dataset
    ? readLogicalBytes(home, dataset).catch(() => undefined)
    : usedBy(home, storages, guest, volume));
  if (bytes) return { ...volume, options: new Map([...options, ["size", String(bytes)]]) };
  throw new UserError("E_COPY_STORAGE", `${slot} of ${guest.title} has no size, and could not be measured`, {
    likely:
      "its storage does not answer, or the volume is missing. A copy of unknown size could fill its target",
    fix: `on ${home.name}: pvesm list ${volume.storageId} --vmid ${guest.id}`,
  });
}
