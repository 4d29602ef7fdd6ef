/**
 * Presents a node's logical volumes as the features' volumes. Proxmox's snapshots and our versions of a disk are its
 * snapshots. A replica has no logical volume under the disk's name, so its newest complete sync takes that place.
 */

import { basename, dirname } from "node:path/posix";
import type { Lv, ThinPool } from "../../storage-tools/lvm/list.ts";
import { guestOfDisk, parseVolume } from "../../storage-tools/volume-names.ts";
import type { DiskSnapshot } from "../driver.ts";
import type { Volume } from "../volume.ts";
import { DAMAGED_TAG, fieldsOf, type TaggedLv, type ThinVersion, versionsIn } from "./layout.ts";
import type { ThinNode } from "./pools.ts";

export interface ThinVolume extends Volume {
  /** Whether a comparison has found its last sync to differ from its source. */
  readonly isDamaged?: boolean;
  /** Where it was attached at its last sync. */
  readonly slot?: string | undefined;
  readonly snapshots: readonly (DiskSnapshot & { readonly created: number })[];
}

type NodeVersion = ThinVersion<TaggedLv & { readonly stored: Lv }>;

/** The complete versions of one guest or of all guests, oldest first. */
export function versionsOn({ volumes }: ThinNode, guest?: string): NodeVersion[] {
  const lvs = [...volumes]
    .filter(([name]) => guest === undefined || name.includes(`-${guest}-`))
    .map(([name, stored]) => ({ name, tags: stored.tags, stored }));
  return versionsIn(lvs, guest);
}

/** The version from which a guest would start on this node. */
export function replicaOn(node: ThinNode, guest: string): NodeVersion | undefined {
  return versionsByGuest(node)
    .get(guest)
    ?.findLast(({ kind }) => kind === "sync");
}

/** An assessment asks about each disk of each guest, so the versions of one listing are parsed only once. */
export function versionsByGuest(node: ThinNode): ReadonlyMap<string, readonly NodeVersion[]> {
  const found = parsed.get(node.volumes) ?? Map.groupBy(versionsOn(node), ({ guest }) => guest);
  parsed.set(node.volumes, found);
  return found;
}

const parsed = new WeakMap<ThinNode["volumes"], Map<string, NodeVersion[]>>();

/** Whether one was made from the other. LVM keeps that link through a rename, and ends it when either is removed. */
export function areLinked(one: Lv, other: Lv): boolean {
  return one.vg === other.vg && (one.origin === other.name || other.origin === one.name);
}

export const SNAPSHOT_PREFIX = "snap_";

export function snapshotName(volume: string, snapshot: string): string {
  return `${dirname(volume)}/${SNAPSHOT_PREFIX}${basename(volume)}_${snapshot}`;
}

/** Proxmox's snapshots of a volume, by their names in the configuration. The volume itself need not exist. */
export function snapshotsOf({ volumes }: ThinNode, volume: string): Map<string, Lv> {
  const prefix = snapshotName(volume, "");
  const own = new Map<string, Lv>();
  for (const [name, lv] of volumes) if (name.startsWith(prefix)) own.set(name.slice(prefix.length), lv);
  return own;
}

/** One of Proxmox's snapshots gets a tag with its GUID before it is sent to another node. */
export function snapshotGuid(lv: Lv): string {
  return fieldsOf(lv).guid ?? lv.uuid;
}

/** All pools, disks, replicas, saved data and clones, by name, and the volumes in `more`. */
export function volumesIn(node: ThinNode, more: readonly string[] = []): Map<string, ThinVolume> {
  const versions = versionsByGuest(node);
  const replicas = [...versions.values()]
    .flatMap((own) => own.findLast(({ kind }) => kind === "sync")?.disks ?? [])
    .map(({ volume }) => volume);
  const names = new Set([...[...node.volumes.keys()].filter(parseVolume), ...replicas, ...more]);
  const all = [
    ...[...node.pools].map(([name, pool]) => ({ ...BLANK, name, ...usageOf(pool) })),
    ...[...names].map((name) => asVolume(node, name, versions.get(guestOfDisk(name) ?? "") ?? [])),
  ];
  return new Map(all.map((one) => [one.name, one]));
}

const BLANK = {
  ...{ reserved: 0, written: 0, origin: undefined, originMs: 0, snapshots: [], syncs: [], syncedMs: 0 },
  ...{ lastJob: undefined, dataMs: 0, isReceived: false, wasWritten: false, isProtected: false },
} as const;

function usageOf(pool: ThinPool | undefined) {
  const { sizeBytes = 0, dataPercent = 0, health } = pool ?? {};
  const used = Math.round((sizeBytes * dataPercent) / 100);
  return { used, available: health === "ok" ? sizeBytes - used : 0 };
}

function asVolume(node: ThinNode, name: string, versions: readonly NodeVersion[]): ThinVolume {
  const lv = node.volumes.get(name);
  const copies = versions.flatMap((version) =>
    version.disks.flatMap((disk) => (disk.volume === name ? { ...version, ...disk } : [])),
  );
  const syncs = copies.filter(({ kind }) => kind === "sync");
  // A disk that the newest sync lacks is no part of the replica.
  const last = syncs.find(({ id }) => id === versions.findLast(({ kind }) => kind === "sync")?.id);
  const ofOwner = [...snapshotsOf(node, name)].map(
    ([label, one]) =>
      ({ name: label, guid: snapshotGuid(one), kind: "other", timeMs: one.createdMs }) as const,
  );
  const snapshots = [...copies, ...ofOwner]
    .map(({ name: label, guid, kind, timeMs }) => ({ volume: name, name: label, guid, kind, timeMs }))
    .map((one) => ({ ...one, created: Math.floor(one.timeMs / 1000) }))
    .sort((a, b) => a.timeMs - b.timeMs);
  const content = lv ?? last?.lv.stored;
  const { bytes, forkMs = 0, sync } = content ? fieldsOf(content) : {};
  return {
    ...BLANK,
    name,
    size: content?.sizeBytes ?? 0,
    // LVM does not know how much of an inactive volume is in use.
    used: Number(bytes ?? content?.mappedBytes ?? content?.sizeBytes ?? 0),
    available: usageOf(node.pools.get(dirname(name))).available,
    originMs: Number(forkMs),
    snapshots,
    // Saved data that was a replica names its sync in a tag.
    syncs: sync ? [sync] : syncs.map((one) => one.name),
    syncedMs: last?.timeMs ?? 0,
    lastJob: last?.job,
    slot: last?.slot,
    isDamaged: last?.lv.tags.includes(DAMAGED_TAG) ?? false,
    dataMs: last?.timeMs ?? snapshots.at(-1)?.timeMs ?? 0,
    isReceived: !lv,
    // Only reading the blocks would show that nothing was written.
    wasWritten: lv !== undefined,
    needsPromotion: !lv,
  };
}
