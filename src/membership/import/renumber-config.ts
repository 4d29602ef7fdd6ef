/** A disk that a guest's configuration names, such as `local:105/vm-105-disk-0.qcow2` or `local-zfs:vm-105-disk-0`. */
export interface Volume {
  readonly id: string;
  readonly storage: string;
  /** The guest whose number is in its name: Proxmox deletes it with that guest. */
  readonly owner: number;
  /** Of a template: linked clones stand on it. */
  readonly isBase: boolean;
}

/** The disks of a VM's configuration, those of its snapshots, saved memory and `unused` ones included; each once. */
export function volumesOf(config: string): Volume[] {
  const found = new Map<string, Volume>();
  eachDisk(config, (id) => {
    const volume = parseVolume(id);
    if (volume) found.set(id, volume);
    return id;
  });
  return [...found.values()];
}

/** A disk's id when its guest has another number; the base of linked clones keeps its own. */
export function renumberVolume(id: string, from: number, to: number): string {
  const volume = parseVolume(id);
  if (volume?.owner !== from || volume.isBase) return id;
  return id.replace(/(?:(:|\/)\d+\/)?([^/:]+)$/, (_, before: string | undefined, name: string) => {
    const folder = before === undefined ? "" : `${before}${to}/`;
    return folder + name.replace(new RegExp(`^vm-${from}-`), `vm-${to}-`);
  });
}

/** A VM's configuration with its disks under another number, in all sections. All else stays as it is. */
export function renumberConfig(config: string, from: number, to: number): string {
  return eachDisk(config, (id) => renumberVolume(id, from, to));
}

/** jobs.cfg: what backup jobs include and exclude. */
export function renumberJobs(text: string, from: number, to: number): string {
  return text.replace(
    /^([ \t]+(?:vmid|exclude)[ \t]+)(.*)$/gm,
    (_, key: string, list: string) => key + renumberList(list, from, to),
  );
}

/** user.cfg: the members of pools, and rights on the guest. Source: docs/facts/proxmox.md#another-number. */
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

/** Puts what `change` makes of it in the place of each disk; descriptions and other lines are not looked at. */
function eachDisk(config: string, change: (id: string) => string): string {
  const disks = /^((?:(?:ide|sata|scsi|virtio|efidisk|tpmstate|unused)\d+|vmstate):[ \t]*)(.*)$/gm;
  return config.replace(disks, (_, key: string, value: string) => {
    const parts = value.split(",").map((part) => {
      const [, option = "", id = ""] = /^((?:file=|volume=)?)([^=]*)$/.exec(part) ?? [];
      return id === "" ? part : option + change(id);
    });
    return key + parts.join(",");
  });
}

/** undefined for what belongs to no guest: an ISO image, a device, an empty drive. */
function parseVolume(id: string): Volume | undefined {
  const [, storage, path] = /^([a-zA-Z][\w.-]*):(\S+)$/.exec(id) ?? [];
  if (storage === undefined || path === undefined) return undefined;
  const [name = "", folder = ""] = path.split("/").reverse();
  const [, kind, number] = /^(vm|base)-(\d+)-/.exec(name) ?? [];
  // On a directory the folder says whose it is, and the name may be any.
  const owner = /^\d+$/.test(folder)
    ? folder
    : folder === "" || folder.startsWith("base-")
      ? number
      : undefined;
  return owner === undefined ? undefined : { id, storage, owner: Number(owner), isBase: kind === "base" };
}
