/** A restore from a backup puts a guest's disks wherever its new node has room. The failback takes them back. */

import type { Section } from "../../pve/files/section-file.ts";
import { type GuestVolume, isCloudInit, isImage, volumesOf } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { allowsContent, isAvailableOn, storageOf } from "../../pve/guests/storage.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { volumeContent } from "../../pve/traits/content-types.ts";
import { type AdjustmentRecord, isRecordOf } from "../../state/records/adjustments.ts";

/** The storage on which each volume belongs, by its key. */
export type Places = ReadonlyMap<string, string>;

export interface DiskMove {
  readonly volume: GuestVolume;
  readonly storage: string;
}

/** The temporary storage through which one guest's disks pass (src/migrate/transit.ts). */
export function transitOf(guest: string): string {
  return `tailmox-transit-${guest}`;
}

/**
 * Where a restored guest had its volumes on `node`, as far as that node still has those storages. It is empty for any
 * other guest, and for one that has been given a replica since, whose job needs its disks where they are.
 */
export function formerStorages(
  config: Pick<ClusterConfig, "storages" | "jobs" | "homes">,
  records: readonly AdjustmentRecord[],
  guest: GuestSetup,
  node: string,
): Places {
  const own = records.filter((one) => isRecordOf(one, guest));
  const first = own.find((one) => one.node === node);
  const isRestored = first && own.slice(own.indexOf(first)).some((one) => one.isRestored);
  if (!isRestored || jobsOf(config, guest.id).length > 0) return new Map();
  const takes = (storage: Section | undefined, volume: GuestVolume) =>
    storage && isAvailableOn(storage, node) && allowsContent(storage, volumeContent(guest, volume));
  const original = volumesOf({ settings: new Map(Object.entries(first.original)) }).filter(
    (one) =>
      one.role !== "unused" && one.role !== "memory" && takes(storageOf(config.storages, one.volid), one),
  );
  return new Map(original.filter(isOwnVolume).map(({ slot, storageId = "" }) => [slot, storageId]));
}

function isOwnVolume(volume: GuestVolume): boolean {
  return volume.storageId !== undefined && !isImage(volume) && (!volume.isCdrom || isCloudInit(volume));
}

/** The moves that take these volumes of a guest to their places. One that has no place only has to leave the transit. */
export function movesTo(places: Places, guest: string, volumes: readonly GuestVolume[]): DiskMove[] {
  const [anyPlace] = places.values();
  return volumes.filter(isOwnVolume).flatMap((volume) => {
    const storage = places.get(volume.slot) ?? (volume.storageId === transitOf(guest) ? anyPlace : undefined);
    return storage === undefined || storage === volume.storageId ? [] : { volume, storage };
  });
}

/**
 * Such a guest gets no replica unless the owner asks for one, because that would keep it on the kind of storage that the
 * failover has happened to choose. Its backups are copied instead.
 */
export function awaitsItsStorages(
  config: Parameters<typeof formerStorages>[0],
  records: readonly AdjustmentRecord[],
  guest: GuestSetup,
): boolean {
  return records.some(
    ({ guest: id, node }) => id === guest.id && isOffItsStorages(config, records, guest, node),
  );
}

/** Whether a failback to `node` has yet to take one of the guest's volumes to another storage. */
export function isOffItsStorages(
  ...[config, records, guest, node]: Parameters<typeof formerStorages>
): boolean {
  return movesTo(formerStorages(config, records, guest, node), guest.id, volumesOf(guest)).length > 0;
}
