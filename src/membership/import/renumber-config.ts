import { replaceVolumes } from "../../pve/guests/config.ts";

/** A disk that a guest's configuration names, such as `local:105/vm-105-disk-0.qcow2` or `local-zfs:vm-105-disk-0`. */
export interface Volume {
  readonly id: string;
  readonly storage: string;
  /** The VMID in the volume's name. Proxmox deletes the volume together with that guest. */
  readonly owner: number;
  /** Whether it belongs to a template, so that linked clones may depend on it. */
  readonly isBase: boolean;
}

/** Lists each volume of a VM once, including unused ones, those of snapshots and saved memory. */
export function volumesOf(config: string): Volume[] {
  const found = new Map<string, Volume>();
  replaceVolumes(config, (id) => {
    const volume = parseVolume(id);
    if (volume) found.set(id, volume);
    return id;
  });
  return [...found.values()];
}

/** The volume's ID under the new VMID. The base of a linked clone keeps its name. */
export function renumberVolume(id: string, from: number, to: number): string {
  const volume = parseVolume(id);
  if (volume?.owner !== from || volume.isBase) return id;
  return id.replace(/(?:(:|\/)\d+\/)?([^/:]+)$/, (_, before: string | undefined, name: string) => {
    const folder = before === undefined ? "" : `${before}${to}/`;
    return folder + name.replace(new RegExp(`^vm-${from}-`), `vm-${to}-`);
  });
}

/** Renames the volumes in all sections of a VM's configuration, and changes nothing else. */
export function renumberConfig(config: string, from: number, to: number): string {
  return replaceVolumes(config, (id) => renumberVolume(id, from, to));
}

/** Replaces the VMID in the lists of guests that the backup jobs in jobs.cfg include and exclude. */
export function renumberJobs(text: string, from: number, to: number): string {
  return text.replace(
    /^([ \t]+(?:vmid|exclude)[ \t]+)(.*)$/gm,
    (_, key: string, list: string) => key + renumberList(list, from, to),
  );
}

/** Replaces the VMID in the pools and permissions of user.cfg (docs/facts/proxmox.md#another-number). */
export function renumberUsers(text: string, from: number, to: number): string {
  const changed = text.split("\n").map((line) => {
    const fields = line.split(":");
    const at = { pool: 3, acl: 2 }[fields[0] ?? ""];
    const value = at === undefined ? undefined : fields[at];
    if (at === undefined || value === undefined) return line;
    const path = value === `/vms/${from}` ? `/vms/${to}` : value;
    return fields.with(at, fields[0] === "pool" ? renumberList(value, from, to) : path).join(":");
  });
  return changed.join("\n");
}

function renumberList(list: string, from: number, to: number): string {
  return list.replace(/\d+/g, (number) => (Number(number) === from ? `${to}` : number));
}

/** Returns undefined for what belongs to no guest, such as an ISO image, a device or an empty drive. */
function parseVolume(id: string): Volume | undefined {
  const [, storage, path] = /^([a-zA-Z][\w.-]*):(\S+)$/.exec(id) ?? [];
  if (storage === undefined || path === undefined) return undefined;
  const [name = "", folder = ""] = path.split("/").reverse();
  const [, kind, number] = /^(vm|base)-(\d+)-/.exec(name) ?? [];
  // On a directory storage the subdirectory names the owner, and the file may have any name.
  const owner = /^\d+$/.test(folder)
    ? folder
    : folder === "" || folder.startsWith("base-")
      ? number
      : undefined;
  return owner === undefined ? undefined : { id, storage, owner: Number(owner), isBase: kind === "base" };
}
