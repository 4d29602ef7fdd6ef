/**
 * Where a storage keeps its volumes. The installer, `pvesm add` and the web interface write different lines for the
 * same storage, so only effective values can be compared (docs/facts/proxmox.md#storage-defaults).
 */

import { unix } from "../../host/unix-text.ts";
import { listOf, type Section, setting } from "../files/section-file.ts";
import { isShared } from "./storage.ts";

/** Whether two storages differ only in how they are used. */
export function isSameLocation(one: Section, other: Section): boolean {
  return one.type === other.type && identityOf(one) === identityOf(other);
}

/** These settings control how a storage is used. All others identify it, which is the safe assumption for unknown types. */
export const USAGE_SETTINGS = [
  ...["content", "nodes", "disable", "prune-backups", "max-protected-backups", "maxfiles", "bwlimit"],
  ...["format", "preallocation", "snapshot-as-volume-chain", "options", "smbversion", "fuse", "krbd"],
  ...["mkdir", "create-base-path", "create-subdirs", "is_mountpoint", "nocow", "sparse", "blocksize"],
  ...["saferemove", "saferemove_throughput", "saferemove-stepsize", "tagged_only", "nowritecache"],
  ...["fingerprint", "skip-cert-verification"],
];

function identityOf(storage: Section): string {
  const effective = {
    ...defaultsOf(storage),
    "content-dirs": "",
    ...Object.fromEntries(storage.settings),
    path: mountOf(storage),
    shared: String(isShared(storage)),
  };
  const lines = Object.entries(effective).flatMap(([key, value]) =>
    value === undefined || USAGE_SETTINGS.includes(key) ? [] : `${key} ${canonical(key, value)}`,
  );
  return lines.toSorted().join("\n");
}

/** A storage's mount point, or undefined if it has none. */
export function mountOf(storage: Section): string | undefined {
  const path = setting(storage, "path");
  return path ?? (MOUNTED.includes(storage.type ?? "") ? `/mnt/pve/${storage.id}` : undefined);
}

/** These types are mounted at /mnt/pve/ID unless a path is set. */
const MOUNTED = ["nfs", "cifs", "glusterfs", "cephfs"];

function defaultsOf(storage: Section): Readonly<Record<string, string>> {
  switch (storage.type) {
    case "zfspool":
      return { mountpoint: `/${setting(storage, "pool")}` };
    case "zfs":
      return { "zfs-base-path": ZVOL_DIRECTORIES[setting(storage, "iscsiprovider") ?? ""] ?? "/dev" };
    case "cifs":
      return { subdir: "/" };
    case "cephfs":
      return { subdir: "/", username: "admin" };
    case "rbd":
      return { pool: "rbd", username: "admin" };
    case "pbs":
      return { port: "8007", username: "root@pam" };
    case "esxi":
      return { port: "443" };
    default:
      return {};
  }
}

const ZVOL_DIRECTORIES: Readonly<Record<string, string>> = { comstar: "/dev/zvol/rdsk", istgt: "/dev/zvol" };

/** Reduces the spellings of a value to one. */
function canonical(key: string, value: string): string {
  if (PATHS.includes(key)) return value.replace(/\/+/g, "/").replace(/\/$/, "");
  if (key === "server") return value.toLowerCase();
  if (key === "portal") return value.replace(unix(/^([^:]+|\[.*\]):3260$/), "$1");
  if (key === "monhost") return listOf(value).toSorted().join();
  if (key !== "content-dirs") return value;
  const overrides = listOf(value).filter((one) => !DEFAULT_DIRECTORIES.includes(one));
  return overrides.toSorted().join();
}

const PATHS = ["path", "mountpoint", "export", "subdir", "zfs-base-path"];

const DEFAULT_DIRECTORIES = [
  ...["images=images", "rootdir=private", "iso=template/iso", "vztmpl=template/cache"],
  ...["backup=dump", "snippets=snippets", "import=import"],
];
