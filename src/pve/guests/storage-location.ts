/**
 * Where a storage keeps its volumes. The installer, `pvesm add` and the web interface write different lines for the
 * same storage, so only effective values can be compared (docs/dev/facts/proxmox.md#storage-defaults).
 */

import { unix } from "../../host/unix-text.ts";
import { listOf, type Section, setting } from "../files/section-file.ts";
import { defaultDirectoryOf } from "../traits/content-types.ts";
import { hasTrait, storageTypeOf, USAGE_SETTINGS } from "../traits/storage-types.ts";
import { isShared } from "./storage.ts";

/** Whether two storages differ only in how they are used. */
export function isSameLocation(one: Section, other: Section): boolean {
  return one.type === other.type && identityOf(one) === identityOf(other);
}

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
  return path ?? (hasTrait(storage, "mounted") ? `/mnt/pve/${storage.id}` : undefined);
}

/** The directory in which a storage keeps this type of content, or undefined if it does not keep files. */
export function folderOf(storage: Section, content: "snippets" | "backup"): string | undefined {
  const base = mountOf(storage);
  const own = listOf(setting(storage, "content-dirs")).find((one) => one.startsWith(`${content}=`));
  const below = own?.slice(content.length + 1).replace(/^\/+|\/+$/g, "") ?? defaultDirectoryOf(content);
  return base && `${base.replace(/\/+$/, "")}/${below}`;
}

function defaultsOf(storage: Section): Readonly<Record<string, string>> {
  switch (storage.type) {
    case "zfspool":
      return { mountpoint: `/${setting(storage, "pool")}` };
    case "zfs":
      return { "zfs-base-path": ZVOL_DIRECTORIES[setting(storage, "iscsiprovider") ?? ""] ?? "/dev" };
    default:
      return storageTypeOf(storage)?.defaults ?? {};
  }
}

const ZVOL_DIRECTORIES: Readonly<Record<string, string>> = { comstar: "/dev/zvol/rdsk", istgt: "/dev/zvol" };

/** Reduces the spellings of a value to one. */
function canonical(key: string, value: string): string {
  if (PATHS.includes(key)) return value.replace(/\/+/g, "/").replace(/\/$/, "");
  if (key === "server") return value.toLowerCase();
  if (key === "portal") return value.replace(unix(/^([^:]+|\[.*\]):3260$/), "$1");
  if (key === "portals")
    return listOf(value)
      .map((one) => one.replace(/:4420$/, ""))
      .toSorted()
      .join();
  if (key === "monhost") return listOf(value).toSorted().join();
  if (key !== "content-dirs") return value;
  const overrides = listOf(value).filter((one) => {
    const [content = "", directory] = one.split("=");
    return directory !== defaultDirectoryOf(content);
  });
  return overrides.toSorted().join();
}

const PATHS = ["path", "mountpoint", "export", "subdir", "zfs-base-path"];
