import { isOn, listOf, parseSections, type Section, setting } from "../../src/pve/files/section-file.ts";
import type { Database } from "./database.ts";
import { Exit, type SimNode } from "./world.ts";

/* What storage.cfg says about a storage. */

export const STORAGES = "/etc/pve/storage.cfg";

/** Proxmox has this storage even if the file does not name it. */
const LOCAL = "dir: local\n\tpath /var/lib/vz\n\tcontent iso,vztmpl,backup,images,rootdir,snippets\n";

export function sectionsIn(db: Database): readonly Section[] {
  return db.derive(STORAGES, () => {
    const sections = parseSections(db.files.get(STORAGES) ?? "");
    return sections.some(({ id }) => id === "local") ? sections : [...sections, ...parseSections(LOCAL)];
  });
}

export function sectionOf({ db }: Pick<SimNode, "db">, storage: string): Section | undefined {
  return sectionsIn(db).find(({ id }) => id === storage);
}

export function isEnabledOn(node: SimNode, storage: string): boolean {
  const section = sectionOf(node, storage);
  if (!section) return true;
  return !isOn(section, "disable") && listOf(setting(section, "nodes") ?? node.name).includes(node.name);
}

export function assertEnabledOn(node: SimNode, storage: string): void {
  if (!isEnabledOn(node, storage))
    throw new Exit(`storage '${storage}' is not available on node '${node.name}'`, 255);
}

export function assertContent(node: SimNode, storage: string, content: "images" | "rootdir"): void {
  const section = sectionOf(node, storage);
  if (section && !listOf(setting(section, "content") ?? content).includes(content))
    throw new Exit(`content type '${content}' is not available on storage '${storage}'`, 255);
}

const SHARED_TYPES = ["nfs", "cifs", "cephfs", "glusterfs", "rbd", "iscsi", "iscsidirect", "zfs", "pbs"];

export function isShared(section: Section): boolean {
  return SHARED_TYPES.includes(section.type ?? "") || isOn(section, "shared");
}

/** The directory of a storage that keeps its disks as files. */
export function directoryOf(section: Section): string | undefined {
  const isMounted = ["nfs", "cifs", "cephfs", "glusterfs"].includes(section.type ?? "");
  return setting(section, "path") ?? (isMounted ? `/mnt/pve/${section.id}` : undefined);
}
