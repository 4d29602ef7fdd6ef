/** What an entry of /etc/pve/storage.cfg means for the volumes on it (pve-storage, `PVE/Storage/Plugin.pm`). */

import { z } from "zod";
import { reasonOf } from "../../errors.ts";
import type { Reader } from "../../host/host.ts";
import { guestOfDisk, isThin, THIN_PREFIX } from "../../storage-tools/volume-names.ts";
import { pveshGet } from "../ask.ts";
import { isOn, listOf, type Section, setting, withSetting } from "../files/section-file.ts";
import { isThinStorage, thinNameOf } from "../files/thin-storages.ts";
import { type Content, contentAllows, GUEST_DISKS, widenedContent } from "../traits/content-types.ts";
import { hasTrait, storageTypeOf } from "../traits/storage-types.ts";
import { allVolumesOf, disksOf, type GuestConfig, isReplicated, systemDiskOf } from "./config.ts";

/** Whether all nodes that have the storage see the same volumes on it. */
export function isShared(storage: Section): boolean {
  return hasTrait(storage, "shared") || isOn(storage, "shared");
}

/** Whether the storage is configured for a node, even if it is disabled. One without a node list is for all nodes. */
export function isConfiguredFor(storage: Section, node: string): boolean {
  const nodes = listOf(setting(storage, "nodes"));
  return nodes.length === 0 || nodes.includes(node);
}

/** Whether a guest on this node may use the storage. */
export function isAvailableOn(storage: Section, node: string): boolean {
  return !isOn(storage, "disable") && isConfiguredFor(storage, node);
}

/** Offers a storage to one more node, with the content types that the node's `own` entry for it has allowed. */
export function extendedTo(storage: Section, node: string, own: Section): Section {
  const allowed = contentTypesOf(storage);
  const united = widenedContent(allowed, contentTypesOf(own));
  const wider = united.length > allowed.length ? withSetting(storage, "content", united.join(",")) : storage;
  return isConfiguredFor(storage, node)
    ? wider
    : withSetting(wider, "nodes", [...listOf(setting(storage, "nodes")), node].join(","));
}

/** A storage without a `content` line has the default of its type (docs/dev/facts/proxmox.md#content-types). */
export function contentTypesOf(storage: Section): string[] {
  const line = setting(storage, "content");
  // Most plugins of other vendors hold guests, and Proxmox has the last word when one starts.
  if (line === undefined) return [...(storageTypeOf(storage)?.content ?? widenedContent([], GUEST_DISKS))];
  return [...new Set(listOf(line))].filter((kind) => kind !== "none");
}

export function allowsContent(storage: Section, content: Content): boolean {
  return contentAllows(contentTypesOf(storage), content);
}

/** The value for `pvesm set --content` with which a storage allows these types too, and loses none. */
export function contentWith(storage: Section, wanted: readonly Content[]): string {
  return widenedContent(contentTypesOf(storage), wanted).join(",");
}

/** Returns undefined for a path, and for a storage that is not configured. */
export function storageOf(storages: readonly Section[], volid: string): Section | undefined {
  return storages.find(({ id }) => id === volid.split(":")[0]);
}

/** The dataset of a storage on each node's own ZFS, which is the only kind that Proxmox replicates. */
export function zfsPoolOf(storage: Section | undefined): string | undefined {
  return storage?.type === "zfspool" && !isShared(storage) ? setting(storage, "pool") : undefined;
}

/** The name by which features know a volume on such a storage, or on LVM-thin. It is the same on every node. */
export function datasetOf(storage: Section | undefined, volid: string): string | undefined {
  if (storage && isThinStorage(storage)) return thinNameOf(storage, volumeName(volid));
  const pool = zfsPoolOf(storage);
  return pool && `${pool}/${volumeName(volid)}`;
}

/** As `datasetOf`, for whichever of these storages holds the volume. */
export function datasetIn(storages: readonly Section[], volid: string): string | undefined {
  return datasetOf(storageOf(storages, volid), volid);
}

/**
 * Whether the disks that a job would replicate are on LVM-thin. The system disk decides that, unless no job would
 * replicate it. The volumes on the other kind of storage count like those on any other local storage.
 */
export function isThinGuest(guest: Pick<GuestConfig, "settings">, storages: readonly Section[]): boolean {
  const disks = disksOf(guest).filter(isReplicated);
  const used = disks.map(({ volid }) => storageOf(storages, volid));
  if (!used.some(isThinStorage)) return false;
  const system = systemDiskOf(guest)?.slot;
  return !used.some(zfsPoolOf) || isThinStorage(used[disks.findIndex(({ slot }) => slot === system)]);
}

/** The last part of a volume's id. The id of a linked clone has its base before a slash, but its dataset does not. */
export function volumeName(volid: string): string {
  return volid.split(/[:/]/).at(-1) ?? "";
}

/** The VMID in the name of a volume. Only that guest's jobs replicate it. */
export function ownerOfVolume(volid: string): string | undefined {
  return guestOfDisk(volumeName(volid));
}

/** The ids of all volumes that a node sees on a storage, or the reason why it could not list them. */
export async function listVolumes(
  host: Reader,
  node: string,
  storageId: string,
): Promise<ReadonlySet<string> | string> {
  const path = `/nodes/${node}/storage/${storageId}/content`;
  const volumes = await pveshGet(host, z.array(z.object({ volid: z.string() })), path).catch(reasonOf);
  return typeof volumes === "string" ? volumes : new Set(volumes.map(({ volid }) => volid));
}

const fileJson = z.object({
  volid: z.string(),
  used: z.coerce.number().optional(),
  parent: z.string().nullish(),
});

/** What the file of a guest's disk takes. Returns undefined if that is not known, or if more of its data is in a base image. */
export async function allocatedBytes(
  host: Reader,
  guest: { readonly id: string; readonly home: string },
  volid: string,
): Promise<number | undefined> {
  const path = `/nodes/${guest.home}/storage/${volid.split(":")[0]}/content`;
  const file = (await pveshGet(host, z.array(fileJson), path, ["--vmid", guest.id])).find(
    (one) => one.volid === volid,
  );
  return file?.parent ? undefined : file?.used;
}

export function thinPoolsOf({ storages }: { readonly storages: readonly Section[] }): string[] {
  return storages.filter(isThinStorage).map(({ id }) => THIN_PREFIX + id);
}

/**
 * The pools of all storages except `pools`. A disk that was removed from the guest may be on any of them. Thin pools are
 * included only if `pools` has one, so that a guest on ZFS never depends on LVM.
 */
export function otherPoolsOf(
  { storages }: { readonly storages: readonly Section[] },
  pools: readonly string[],
): string[] {
  const all = storages.flatMap((storage) => zfsPoolOf(storage) || []);
  if (pools.some(isThin)) all.push(...thinPoolsOf({ storages }));
  return [...new Set(all)].filter((pool) => !pools.includes(pool));
}

/** The datasets that any section of a configuration names. */
export function datasetsIn(
  { storages }: { readonly storages: readonly Section[] },
  guest: GuestConfig,
): string[] {
  return allVolumesOf(guest).flatMap(({ volid }) => datasetIn(storages, volid) ?? []);
}
