/**
 * The names of the volumes that hold the mirror of a directory (src/directories/). They say all that is needed to use it,
 * because the records in /etc/pve can be lost or outdated.
 *
 *   tailmox-dir-ID                           receives the files, and is never used by a guest
 *   tailmox-dir-ID.v7-20270108-140500        a version, which is a snapshot of that. On ZFS it has "@" for the dot.
 *   tailmox-dir-ID.live-v7-20270108-140500   a writable clone of a version, for the guests that have failed over
 *
 * Further live clones of the same version end in "-2", "-3" and so on.
 */

import { TEST_INFIX } from "./volume-names.ts";

export const MIRROR_PREFIX = "tailmox-dir-";

export function mirrorId(node: string, path: string): string {
  return Bun.SHA256.hash(`${node}:${path}`, "hex").slice(0, 10);
}

export interface MirrorVersion {
  /** Such as "v7-20270108-140500". */
  readonly name: string;
  /** It gives their order, whatever the clocks have said. */
  readonly serial: number;
  readonly timeMs: number;
  /** Some of its files were being written, and may be damaged. No failover starts from it. */
  readonly isTorn: boolean;
  /** It has lost or replaced a large part of the previous version, which is therefore kept for longer. */
  readonly isUnusual: boolean;
}

export function versionName({ serial, timeMs, isTorn, isUnusual }: Omit<MirrorVersion, "name">): string {
  const stamp = new Date(timeMs)
    .toISOString()
    .replace(/[-:]|\.\d+Z/g, "")
    .replace("T", "-");
  return `v${serial}-${stamp}${isTorn ? "-torn" : ""}${isUnusual ? "-unusual" : ""}`;
}

/** A "view" shows a restore point, and a test is named after the VMID of its guest. */
type CloneUse = "live" | "view" | `${number}-rehearsal`;

export interface MirrorName {
  readonly id: string;
  readonly version?: MirrorVersion;
  readonly use?: CloneUse;
  /** It tells the live clones of one version apart. The first one has none. */
  readonly ordinal?: number | undefined;
}

export function mirrorName({ id, version, use, ordinal }: MirrorName): string {
  if (!version) return MIRROR_PREFIX + id;
  return `${MIRROR_PREFIX}${id}.${[use, version.name, ordinal].filter(Boolean).join("-")}`;
}

const NAME = new RegExp(
  String.raw`^tailmox-dir-([\da-f]{10})(?:[.@](?:(live|view)-|(\d+)${TEST_INFIX})?(v(\d+)-(\d{8}-\d{6})(-torn)?(-unusual)?)(?:-([1-9]\d*))?)?$`,
);

export function parseMirrorName(text: string): MirrorName | undefined {
  const [, id, word, tested, name, serial, stamp = "", torn, unusual, ordinal] = NAME.exec(text) ?? [];
  if (id === undefined || name === undefined) return id === undefined ? undefined : { id };
  const timeMs = Date.parse(stamp.replace(/(\d\d)(\d\d)-(\d\d)(\d\d)(\d\d)$/, "-$1-$2T$3:$4:$5Z"));
  const version = { name, serial: Number(serial), timeMs, isTorn: !!torn, isUnusual: !!unusual };
  const use = tested
    ? (`${Number(tested)}-rehearsal` as const)
    : (["live", "view"] as const).find((one) => one === word);
  if (ordinal === undefined) return { id, version, ...(use && { use }) };
  return use === "live" ? { id, version, use, ordinal: Number(ordinal) } : undefined;
}

/** The versions of one mirror, oldest first. */
export function versionsOf(id: string, names: readonly MirrorName[]): MirrorVersion[] {
  return names
    .flatMap(({ id: own, version, use }) => (own === id && !use && version) || [])
    .sort((a, b) => a.serial - b.serial);
}

/** LXC opens the source of an lxc.mount.entry without root's rights, so this is not below /var/lib/tailmox. */
export const MIRRORS_PATH = "/mnt/tailmox-directories";

/** It takes the place of a container's mount point that a failover leaves out (src/placement/placeholders.ts). */
export const EMPTY_DIRECTORY = `${MIRRORS_PATH}/empty`;

/** The name of the empty tmpfs that takes the place of such an lxc.mount.entry. */
export const EMPTY_SOURCE = "tailmox-empty";

/** Whether the value of a mount point or of lxc.mount.entry leads to a clone or to a placeholder. */
export function isStandIn(value: string): boolean {
  return value
    .split("\n")
    .some((line) => line.startsWith(`${MIRRORS_PATH}/`) || line.startsWith(`${EMPTY_SOURCE} `));
}

export function mountPointOf(name: MirrorName): string {
  return `${MIRRORS_PATH}/${mirrorName(name).slice(MIRROR_PREFIX.length)}`;
}

/** This does not exist while the volume is not mounted, so Proxmox then refuses to start its guests. */
export function filesPathOf(name: MirrorName): string {
  return `${mountPointOf(name)}/files`;
}

/** The clone that a path is in, and the rest of the path, which is empty or begins with a slash. */
export function cloneAt(path: string): { readonly clone: MirrorName; readonly rest: string } | undefined {
  const [, name, rest = ""] = new RegExp(`^${MIRRORS_PATH}/([^/]+)/files(/[^]*)?$`).exec(path) ?? [];
  const clone = name === undefined ? undefined : parseMirrorName(MIRROR_PREFIX + name);
  return clone && { clone, rest };
}
