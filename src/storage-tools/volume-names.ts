/** The names of volumes, as "POOL/NAME". src/state/registry/zfs.ts says what each of ours is for. */

import { basename, dirname } from "node:path/posix";

/** The pattern with which Proxmox begins the name of a guest's or a template's volume. It ignores all other names. */
export const DISK_PREFIX = "(vm|subvol|base|basevol)-";
export const SAVED_PREFIX = "kept-";
export const RESTORING_PREFIX = "restoring-";
export const MOUNTED_PREFIX = "mounted-";
/** This follows the VMID in the name of a test failover's disk. */
export const TEST_INFIX = "-rehearsal-";

interface VolumeName {
  readonly kind: "disk" | "saved" | "restoring" | "mounted";
  readonly guest: string;
  /** The time of the record that lists saved data. A volume that was set aside by hand has none. */
  readonly savedMs: number | undefined;
  /** The name that a record's saved data had as a disk, or else its present one. */
  readonly original: string;
}

const KINDS = new Map<string, VolumeName["kind"]>([
  [SAVED_PREFIX, "saved"],
  [RESTORING_PREFIX, "restoring"],
  [MOUNTED_PREFIX, "mounted"],
]);

/** Returns undefined for a name that neither Proxmox nor tailmox gives. */
export function parseVolume(name: string): VolumeName | undefined {
  const [prefix = "", kind = "disk"] = [...KINDS].find(([one]) => basename(name).startsWith(one)) ?? [];
  const rest = basename(name).slice(prefix.length);
  const [label = "", vmid, stamp] = (prefix && /^(\d{1,9})-(\d{8}-\d{6}-)?/.exec(rest)) || [];
  const guest = vmid ?? DISK.exec(rest)?.[2];
  // Each of our names contains that of a guest's volume.
  if (guest === undefined || vmidIn(name) === undefined) return undefined;
  const time = stamp?.replace(/(\d\d)(\d\d)-(\d\d)(\d\d)(\d\d)-/, "-$1-$2T$3:$4:$5Z");
  const savedMs = (kind === "saved" && Date.parse(time ?? "")) || undefined;
  const original = savedMs ? `${dirname(name)}/${rest.slice(label.length)}` : name;
  return { kind, guest, savedMs, original };
}

const DISK = new RegExp(`^${DISK_PREFIX}(\\d+)-`);
const CONTAINED_DISK = new RegExp(`(?:\\b|_)${DISK_PREFIX}(\\d+)-`);

/** The VMID of the volume after which this one is named, whatever has been put in front. */
export function vmidIn(name: string): string | undefined {
  return CONTAINED_DISK.exec(basename(name))?.[2];
}

/** The VMID in the name of a guest's own volume, as opposed to saved data and our other clones. */
export function guestOfDisk(name: string): string | undefined {
  return DISK.exec(basename(name))?.[2];
}

/** The name that tailmox advises for a volume that the owner sets aside. */
export function asideName(name: string): string {
  return `${dirname(name)}/${SAVED_PREFIX}${basename(name)}`;
}

export function isSaved(name: string): boolean {
  return basename(name).startsWith(SAVED_PREFIX);
}

export function isFileSystem(dataset: string): boolean {
  return /(?:^|-)(?:sub|base)vol-\d/.test(basename(dataset));
}

/** Proxmox generates a cloud-init drive at each start, and refuses to migrate a guest to a node that has an old one. */
export function isCloudInitName(datasetOrVolume: string): boolean {
  return /[:/]vm-\d+-cloudinit(?:\.\w+)?$/.test(datasetOrVolume);
}

/** All storages in one pool share its free space. */
export function poolOf(name: string): string {
  return name.split("/")[0] ?? "";
}

/** Mounts with the same result share their free space, as all datasets of a ZFS pool do. */
export function spaceOfMount({ type, source }: { readonly type: string; readonly source: string }): string {
  return `${type} ${type === "zfs" ? poolOf(source) : source}`;
}

/** The pool of a volume on LVM-thin is named by this and the ID of a storage. */
export const THIN_PREFIX = "lvmthin:";

/** Whether a volume or a pool is on LVM-thin. All others are on ZFS. */
export function isThin(name: string): boolean {
  return name.startsWith(THIN_PREFIX);
}

/** The name for a message: a ZFS dataset's own, and otherwise Proxmox's, such as "local-lvm:vm-100-disk-0". */
export function shownName(name: string): string {
  return isThin(name) ? name.slice(THIN_PREFIX.length).replace("/", ":") : name;
}

export function withoutThin(names: readonly string[]): string[] {
  return names.filter((name) => !isThin(name));
}

export function byKind(names: readonly string[]): { readonly zfs: string[]; readonly thin: string[] } {
  return { zfs: withoutThin(names), thin: names.filter(isThin) };
}
