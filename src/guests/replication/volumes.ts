import { UserError } from "../../errors.ts";
import { isFor, isShared } from "../../membership/remove/stranded-guests.ts";
import { type Section, setting } from "../../pve/files/section-file.ts";

/** What Proxmox replicates of a guest. */
export interface Guest {
  readonly id: string;
  /** "guest 104 (photos)". */
  readonly title: string;
  readonly volumes: readonly Volume[];
  /** Its other disks, each with the reason. */
  readonly leftOut: readonly string[];
  /** Names of the snapshots that Proxmox knows of. */
  readonly snapshots: readonly string[];
}

export interface Volume {
  readonly storage: string;
  /** The same on every member, since they share storage.cfg. */
  readonly dataset: string;
}

const DISK = /^((?:scsi|virtio|sata|ide|efidisk|tpmstate|mp|unused)\d+|rootfs|vmstate):[ \t]*(.*\S)/gm;

/**
 * Chooses as Proxmox's job will, from all sections of the configuration
 * (docs/facts/proxmox.md#migration-and-replication). Throws E_COPY_STORAGE where that job could not run.
 */
export function guestOf(id: string, config: string, storages: readonly Section[], target: string): Guest {
  const title = guestTitle(id, config);
  const volumes = new Map<string, Volume>();
  const reasons = new Map<string, string>();
  for (const [, slot = "", value = ""] of config.matchAll(DISK)) {
    const options = value.split(",");
    const volid =
      options.find((one) => /^(?:file=|volume=|[^=]*$)/.test(one))?.replace(/^\w+=/, "") ?? "none";
    if (volid === "none" || options.includes("media=cdrom")) continue;
    const storage = storages.find((one) => one.id === volid.split(":")[0]);
    // A linked clone's id has its base before a slash; its dataset has not.
    const volume = volid.split(/[:/]/).at(-1) ?? "";
    const owner = /^(?:vm|base|subvol|basevol)-(\d+)-/.exec(volume)?.[1] ?? id;
    if (options.some((one) => /^replicate=(?:0|off|no|false)$/i.test(one))) reasons.set(volid, "replicate=0");
    else if (storage && isShared(storage)) reasons.set(volid, "on shared storage");
    else if (storage && owner !== id) reasons.set(volid, `it belongs to guest ${owner}`);
    else if (storage?.type !== "zfspool") throw notOnZfs({ id, title }, slot, volid);
    else if (!isFor(target, storage)) throw noStorage(target, storage.id, setting(storage, "pool") ?? "");
    else volumes.set(volid, { storage: storage.id, dataset: `${setting(storage, "pool")}/${volume}` });
  }
  const leftOut = [...reasons].flatMap(([volid, why]) => (volumes.has(volid) ? [] : [`${volid} (${why})`]));
  if (volumes.size === 0) {
    throw new UserError("E_COPY_STORAGE", `${title} has no disk that can be replicated`, {
      likely: leftOut.length > 0 ? `Proxmox does not replicate ${leftOut.join(", ")}` : "it has no disks",
      fix: `give it a disk on ZFS; or ${BACK_UP}`,
    });
  }
  // That of vzdump lives only as long as a backup.
  const snapshots = [...config.matchAll(/^\[(?!vzdump\])([\w-]+)\]/gm)].map(([, one = ""]) => one);
  return { id, title, volumes: [...volumes.values()], leftOut, snapshots: [...snapshots, "__base__"] };
}

export function guestTitle(id: string, config: string): string {
  const name = /^(?:name|hostname):[ \t]*([\w.-]+)/m.exec(config.split(/^\[/m)[0] ?? "")?.[1];
  return name === undefined ? `guest ${id}` : `guest ${id} (${name})`;
}

const BACK_UP = "back it up to a Proxmox Backup Server at another site";

function notOnZfs({ id, title }: Pick<Guest, "id" | "title">, slot: string, volid: string): UserError {
  const move = /^(?:mp|rootfs)/.test(slot) ? "pct move-volume" : "qm disk move";
  return new UserError("E_COPY_STORAGE", `${slot} of ${title} is not on a ZFS storage: ${volid}`, {
    likely: "Proxmox replicates only disks on ZFS",
    fix: volid.startsWith("/")
      ? `exclude it: set "Skip replication" (replicate=0) in the options of ${slot}`
      : `create a ZFS storage on a spare disk, then run on the guest's node: ${move} ${id} ${slot} STORAGE --delete 1, ` +
        `which deletes the old volume after copying it. Or ${BACK_UP}`,
  });
}

export function noStorage(host: string, storage: string, pool: string): UserError {
  return new UserError("E_COPY_STORAGE", `${host} does not have the ZFS storage "${storage}" (${pool})`, {
    likely:
      "the node was installed with LVM, the pool is not imported, or the storage is restricted to other nodes",
    fix:
      `create ${pool} on a spare disk of ${host}, and add ${host} to the storage's nodes (Datacenter > Storage). ` +
      "Or use a Proxmox Backup Server at that site",
  });
}
