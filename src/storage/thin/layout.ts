/**
 * How versions are stored on LVM-thin. One disk of a version is an inactive, read-only thin snapshot with the name
 * "tmx_LV_VERSION", and with tags that are the same on every node. A version counts only while all of its disks are there
 * under such names. A disk that is still being taken or received is called "tmxpart_LV_VERSION".
 */

import { basename, dirname } from "node:path/posix";
import { z } from "zod";
import { unix } from "../../host/unix-text.ts";
import { guestOfDisk } from "../../storage-tools/volume-names.ts";

export const VERSION_PREFIX = "tmx_";
export const PARTIAL_PREFIX = "tmxpart_";
/** No sync deletes a version with this tag on any of its disks, or sends a newer one to its node. */
export const HOLD_TAG = "tmx.hold";
/** A version with this tag differs from its source, and either may be right. No transfer builds on it. */
export const DAMAGED_TAG = "tmx.damaged";
/** A restore point with this tag is the last to be deleted for room, until the time in the tag (keep.ts). */
export const KEPT_PREFIX = "tmx.keptUntilMs=";
/** The guest's syncs are waiting for the sake of this kept point. */
export const DISPUTED_TAG = "tmx.disputed";
/** With the LV's own name, this tag marks a guest's disk that tailmox has cloned. */
export const CLONE_PREFIX = "tmx.clone=";

/** An LV, named like a volume: "lvmthin:STORAGE/LV". */
export interface TaggedLv {
  readonly name: string;
  readonly tags: readonly string[];
}

/** What all disks of a version have in common. */
export interface VersionLabel {
  /** It is random. */
  readonly id: string;
  /** Versions share it until their guest is deleted or restored from a backup, so it tells two uses of a VMID apart. */
  readonly history: string;
  /** It is higher than that of each earlier version. Times do not decide the order, because a clock can be wrong. */
  readonly serial: number;
  /** When the guest last had this state. A sync that finds no change only advances this time. */
  readonly timeMs: number;
  /** The node that has taken it. */
  readonly takenOn: string;
  /** The target of a sync. */
  readonly takenFor?: string | undefined;
  /** When the last task began that had created, restored or deleted this VMID on `takenOn`, in seconds. */
  readonly lastTask?: number | undefined;
  /** The marks of the volumes of which it was taken, joined with "+" (`originsOf`). They outlive its snapshots on `takenOn`. */
  readonly origins?: string | undefined;
  /** The number of the job for which it was taken, such as 0 for "100-thin0". It survives a change of the VMID. */
  readonly jobNumber?: number | undefined;
  /** The hash under which its configuration is stored. */
  readonly config: string;
  readonly diskCount: number;
}

export interface ThinVersion<Lv extends TaggedLv = TaggedLv> extends VersionLabel {
  readonly guest: string;
  /** Such as "sync-1798841456-3fa9" or "auto-20261228-2347". */
  readonly name: string;
  readonly kind: "sync" | "point";
  /** Such as "100-thin0". A point has none. */
  readonly job: string | undefined;
  readonly isHeld: boolean;
  readonly disks: readonly VersionDisk<Lv>[];
}

export interface VersionDisk<Lv extends TaggedLv = TaggedLv> {
  /** The guest's volume, such as "lvmthin:local-lvm/vm-100-disk-0". It need not exist on this node. */
  readonly volume: string;
  /** Its position in the version. */
  readonly index: number;
  /** Such as "scsi0". It survives a migration, in which Proxmox may rename the volume. */
  readonly slot: string | undefined;
  /** Two finished disks with the same GUID have the same content. */
  readonly guid: string;
  readonly isPartial: boolean;
  readonly lv: Lv;
}

/** The complete versions of one guest or of all guests, oldest first. */
export function versionsIn<Lv extends TaggedLv>(lvs: Iterable<Lv>, guest?: string): ThinVersion<Lv>[] {
  return groupsIn(lvs, guest).filter(isComplete);
}

/** The versions that are being taken, received or deleted, or whose transfer has been interrupted. */
export function unfinishedIn<Lv extends TaggedLv>(lvs: Iterable<Lv>, guest?: string): ThinVersion<Lv>[] {
  return groupsIn(lvs, guest).filter((version) => !isComplete(version));
}

/** The version from which the guest would start on this node. A point may lack disks that a sync has. */
export function replicaIn<Lv extends TaggedLv>(
  lvs: Iterable<Lv>,
  guest: string,
): ThinVersion<Lv> | undefined {
  return versionsIn(lvs, guest).findLast(({ kind }) => kind === "sync");
}

function isComplete({ disks, diskCount }: ThinVersion): boolean {
  return disks.length === diskCount && disks.every(({ index, isPartial }, at) => index === at && !isPartial);
}

function groupsIn<Lv extends TaggedLv>(lvs: Iterable<Lv>, only: string | undefined): ThinVersion<Lv>[] {
  const versions = new Map<string, ThinVersion<Lv>>();
  for (const lv of lvs) {
    const named = parseVersionName(lv.name);
    if (!named || (only !== undefined && named.guest !== only)) continue;
    const tagged = labelOf(lv);
    if (!tagged) continue;
    const { guest, version: name, volume, isPartial } = named;
    const { index, slot, ...label } = tagged;
    const known = versions.get(`${guest} ${label.id}`);
    const disk = { volume, index, slot, guid: `${label.id}-${index}`, isPartial, lv };
    versions.set(`${guest} ${label.id}`, {
      ...{ ...label, guest, name },
      timeMs: Math.max(label.timeMs, known?.timeMs ?? 0),
      kind: name.startsWith("sync-") ? "sync" : "point",
      job: label.jobNumber === undefined ? undefined : `${guest}-thin${label.jobNumber}`,
      isHeld: known?.isHeld || lv.tags.includes(HOLD_TAG),
      disks: [...(known?.disks ?? []), disk].sort((a, b) => a.index - b.index),
    });
  }
  return [...versions.values()].sort(
    (a, b) => a.serial - b.serial || a.timeMs - b.timeMs || a.id.localeCompare(b.id),
  );
}

export function versionName(volume: string, version: string): string {
  return `${dirname(volume)}/${VERSION_PREFIX}${basename(volume)}_${version}`;
}

/** The name under which a disk of a version, or saved data, is written. */
export function partialName(name: string): string {
  return `${dirname(name)}/${PARTIAL_PREFIX}${basename(name).replace(/^tmx_/, "")}`;
}

/** The inverse of `versionName`, which also takes a partial name. */
export function parseVersionName(name: string) {
  const [, prefix, lv = "", version = ""] = NAME.exec(basename(name)) ?? [];
  const guest = guestOfDisk(lv);
  if (guest === undefined) return undefined;
  return { guest, volume: `${dirname(name)}/${lv}`, version, isPartial: prefix === PARTIAL_PREFIX };
}

const NAME = unix(new RegExp(`^(${VERSION_PREFIX}|${PARTIAL_PREFIX})(.+)_((?:sync|auto)-[\\da-f-]+)$`));

const count = z
  .string()
  .regex(/^\d{1,15}$/)
  .transform(Number);
const hex = z.string().regex(/^[\da-f]+$/);

const tagsJson = z.object({
  id: hex,
  history: hex,
  serial: count,
  timeMs: count,
  takenOn: z.string(),
  takenFor: z.string().optional(),
  lastTask: count.optional(),
  origins: z.string().optional(),
  jobNumber: count.optional(),
  config: hex,
  diskCount: count,
  index: count,
  slot: z.string().optional(),
});

/** A run groups the same listing many times. */
const labels = new WeakMap<TaggedLv["tags"], z.output<typeof tagsJson> | undefined>();

function labelOf(lv: TaggedLv) {
  if (!labels.has(lv.tags)) labels.set(lv.tags, tagsJson.safeParse(fieldsOf(lv)).data);
  return labels.get(lv.tags);
}

/** The tags of one disk, such as "tmx.serial=7". */
export function versionTags(label: VersionLabel, index: number, slot?: string): string[] {
  const fields = { ...label, index, slot };
  const keys = tagsJson.keyof().options.filter((key) => fields[key] !== undefined);
  return [identityOf({ guid: `${label.id}-${index}` }), ...keys.map((key) => `tmx.${key}=${fields[key]}`)];
}

/** The tag that both ends of a transfer check. */
export function identityOf({ guid }: Pick<VersionDisk, "guid">): string {
  return `tmx.guid=${guid}`;
}

/** Whether a sync was taken on this node or for it. */
export function involves({ kind, takenOn, takenFor }: ThinVersion, node: string): boolean {
  return kind === "sync" && (takenOn === node || takenFor === node);
}

export function keptUntilMs({ disks: [first] }: Pick<ThinVersion, "disks">): number | undefined {
  return count.safeParse(first && fieldsOf(first.lv).keptUntilMs).data;
}

export function isAmong(versions: readonly ThinVersion[], { id }: ThinVersion): boolean {
  return versions.some((one) => one.id === id);
}

const FIELD = unix(/^tmx\.(\w+)=(.*)$/);

/** The values of all tags of the form "tmx.KEY=VALUE". */
export function fieldsOf({ tags }: TaggedLv): Readonly<Record<string, string>> {
  const matches = tags.map((tag) => FIELD.exec(tag));
  return Object.fromEntries(matches.flatMap((match) => (match ? [match.slice(1)] : [])));
}
