import { unix } from "../../host/unix-text.ts";
import { replaceVolumes } from "./config.ts";
import { ownerOfVolume } from "./storage.ts";

/** A disk that a guest's configuration names, such as `local:105/vm-105-disk-0.qcow2` or `local-zfs:subvol-105-disk-0`. */
export interface Volume {
  readonly id: string;
  readonly storage: string;
  /** The VMID in the volume's name. Proxmox deletes the volume together with that guest. */
  readonly owner: number;
  /** For a linked clone whose ID begins with the disk of its template, that template's VMID. */
  readonly baseOwner: number | undefined;
  /** The end of its path on the host: `105/vm-105-disk-0.qcow2` or `subvol-105-disk-0`. */
  readonly tail: string;
}

/** Lists each volume of a guest once, including unused ones, those of snapshots and saved memory. */
export function volumesOf(config: string): Volume[] {
  const found = new Map<string, Volume>();
  replaceVolumes(config, (id) => {
    const volume = parseVolume(id);
    if (volume) found.set(id, volume);
    return id;
  });
  return [...found.values()];
}

/** The volume's ID after guest `from` got a new VMID. That guest may be its owner, or the template that it is a clone of. */
export function renumberVolume(id: string, from: number, to: number): string {
  const [, storage, base, own] = VOLUME_ID.exec(id) ?? [];
  if (own === undefined || ownerOf(own) === undefined) return id;
  const renamed = (tail: string) =>
    ownerOf(tail) === from
      ? tail.replace(/^\d+(?=\/)/, `${to}`).replace(new RegExp(`(?<=(?:^|/)${PREFIX}-)${from}(?=-)`), `${to}`)
      : tail;
  return `${storage}:${base === undefined ? "" : `${renamed(base)}/`}${renamed(own)}`;
}

/** Renames the volumes in all sections of a guest's configuration, and changes nothing else. */
export function renumberConfig(config: string, from: number, to: number): string {
  return replaceVolumes(config, (id) => renumberVolume(id, from, to));
}

/** Replaces the VMID in the lists of guests that the backup jobs in jobs.cfg include and exclude. */
export function renumberJobs(text: string, from: number, to: number): string {
  return text.replace(
    unix(/^([ \t]+(?:vmid|exclude)[ \t]+)(.*)$/gm),
    (_, key: string, list: string) => key + renumberList(list, from, to),
  );
}

/** Does the same for the jobs from before Proxmox VE 7.1, which are command lines in vzdump.cron. */
export function renumberOldJobs(text: string, from: number, to: number): string {
  const renumberWord = (word: string) =>
    unix(/^(?:--?(?:vmid|exclude)[=\s]+)?["']?[\d,; ]+["']?$/).test(word)
      ? renumberList(word, from, to)
      : word;
  return text.replace(unix(/(?<=^\d.*\sroot\s+\S*vzdump[ \t]).*/gm), (args) =>
    args.replace(unix(/(?:--?[a-z][a-z-]*[= \t]+)?(?:"[^"]*"|'[^']*'|\S+)/g), renumberWord),
  );
}

/** Replaces the VMID in the pools and permissions of user.cfg (docs/dev/facts/proxmox.md#another-number). */
export function renumberUsers(text: string, from: number, to: number): string {
  const changed = text.split("\n").map((line) => {
    const fields = line.split(":");
    const at = { pool: 3, acl: 2 }[fields[0] ?? ""];
    const value = at === undefined ? undefined : fields[at];
    if (at === undefined || value === undefined) return line;
    const paths = value.split(",").map((path) => (path === `/vms/${from}` ? `/vms/${to}` : path));
    return fields.with(at, fields[0] === "pool" ? renumberList(value, from, to) : paths.join()).join(":");
  });
  return changed.join("\n");
}

function renumberList(list: string, from: number, to: number): string {
  return list.replace(/\d+/g, (number) => (Number(number) === from ? `${to}` : number));
}

const PREFIX = "(?:vm|subvol|base|basevol)";
const VOLUME_ID = unix(/^([a-zA-Z][\w.-]*):(?:((?:\d+\/)?base(?:vol)?-[^/\s]+)\/)?((?:\d+\/)?[^/\s]+)$/);

/** Returns undefined for what belongs to no guest, such as an ISO image, a bind mount, a device or an empty drive. */
export function parseVolume(id: string): Volume | undefined {
  const [, storage, base = "", tail = ""] = VOLUME_ID.exec(id) ?? [];
  const owner = ownerOf(tail);
  if (storage === undefined || owner === undefined) return undefined;
  return { id, storage, owner, baseOwner: ownerOf(base), tail };
}

/** On a directory storage the subdirectory names the owner, and the file may have any name. */
function ownerOf(tail: string): number | undefined {
  const owner = /^(\d+)\//.exec(tail)?.[1] ?? ownerOfVolume(tail);
  return owner === undefined ? undefined : Number(owner);
}
