import { setting } from "../../src/pve/files/section-file.ts";
import { parseGuestConfig, propertiesOf, volumesOf } from "../../src/pve/guests/config.ts";
import { sectionOf } from "./storage-config.ts";
import { datasetOf } from "./storages.ts";
import type { SimNode } from "./world.ts";

/* The directories of its node that a guest sees. */

export const DIRECTORY_MAPPINGS = "/etc/pve/mapping/directory.cfg";

/** The paths on the node, by the mount point in a container, or by the mount tag in a VM, which is the name of the mapping. */
export function directoriesOf(node: SimNode, id: string, given?: string): Map<string, string> {
  const text = given ?? node.db.files.get(node.db.guests.get(id)?.path ?? "") ?? "";
  const { settings } = parseGuestConfig(text);
  const found = new Map<string, string>();
  for (const { volid, storageId, options } of volumesOf({ settings })) {
    const path = storageId === undefined ? volid : subvolumePath(node, storageId, volid);
    const inside = options.get("mp");
    if (inside && path) found.set(inside, path);
  }
  for (const line of settings.get("lxc.mount.entry")?.split("\n") ?? []) {
    const [source = "", inside] = line.split(/\s+/);
    found.set(`/${inside}`, source.replaceAll("\\040", " "));
  }
  for (const [key, value] of settings) {
    const tag = key.startsWith("virtiofs") && propertiesOf(value, "dirid").get("dirid");
    const path = tag && mappedPath(node, tag);
    if (path) found.set(tag, path);
  }
  return found;
}

function subvolumePath(node: SimNode, storage: string, volid: string): string | undefined {
  const [dataset, section] = [datasetOf(node, storage), sectionOf(node, storage)];
  return dataset && `${(section && setting(section, "mountpoint")) ?? `/${dataset}`}/${volid.split(":")[1]}`;
}

export function mappedPath(node: SimNode, id: string | undefined): string | undefined {
  const lines = (node.db.files.get(DIRECTORY_MAPPINGS) ?? "").split(/^(?=\S)/m);
  const section = lines.find((one) => one.split("\n")[0]?.trim() === id) ?? "";
  const entries = [...section.matchAll(/^\s+map (.*)/gm)].map(([, value = ""]) => propertiesOf(value));
  return entries.find((entry) => entry.get("node") === node.name)?.get("path");
}
