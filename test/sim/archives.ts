import { basename } from "node:path/posix";
import { listOf, setting } from "../../src/pve/files/section-file.ts";
import { type LargeFile, readLarge } from "./large-files.ts";
import { directoryOf, sectionOf } from "./storage-config.ts";
import { storageOf } from "./storages.ts";
import type { SimNode } from "./world.ts";

/* The archives in a node's directories. One on a NAS is seen only by the node that has written it. */

export interface SimBackup {
  readonly volid: string;
  readonly id: string;
  readonly isVm: boolean;
  readonly seconds: number;
  readonly config: string;
  readonly firewall: string | undefined;
  /** The writes on each disk, by its key. */
  readonly disks: ReadonlyMap<string, readonly string[]>;
}

export interface ArchiveFile extends LargeFile, Omit<SimBackup, "volid" | "disks"> {
  readonly disks: readonly (readonly [key: string, writes: readonly string[]])[];
  /** A power failure has taken its end. */
  readonly isCutOff?: boolean;
  /** How far the time in its name is ahead of UTC. */
  readonly zoneHours?: number;
}

export function folderOn(node: SimNode, storage: string): string | undefined {
  const section = sectionOf(node, storage);
  const holdsBackups = section && listOf(setting(section, "content")).includes("backup");
  return holdsBackups && storage !== "vault" && directoryOf(section)
    ? `${directoryOf(section)}/dump`
    : undefined;
}

/** The paths of the archives in a storage, with the oldest first. */
export function archivesOn(node: SimNode, storage: string, id = "\\d+"): string[] {
  const pattern = new RegExp(`/vzdump-\\w+-${id}-[\\d_-]+\\.(?:tar|vma)(?:\\.gz|\\.zst)?$`);
  return node
    .find(folderOn(node, storage) ?? "/none")
    .filter((path) => pattern.test(path))
    .sort();
}

export function pathOf(node: SimNode, volid: string): string | undefined {
  const folder = volid.includes(":backup/vzdump-") ? folderOn(node, storageOf(volid)) : undefined;
  return folder && `${folder}/${basename(volid)}`;
}

export function findArchive(node: SimNode, volid: string): SimBackup | undefined {
  const file = readLarge<ArchiveFile>(node, pathOf(node, volid) ?? "");
  return file && { ...file, volid, disks: new Map(file.disks) };
}
