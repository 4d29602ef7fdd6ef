/** Proxmox's commands that restore a backup (docs/dev/facts/proxmox.md#restoring-a-backup). */

import { z } from "zod";
import type { Argv, Reader } from "../../host/host.ts";
import { pveshGet } from "../ask.ts";
import { isGuestContent } from "../traits/content-types.ts";
import { savedDisks } from "./backup-target.ts";
import { disksOf, type GuestConfig, sizeOf } from "./config.ts";
import { volumeName } from "./storage.ts";

interface Restore {
  readonly tool: "qm" | "pct";
  readonly node: string;
  readonly vmid: string;
  readonly backup: string;
  readonly storage: string;
}

/**
 * The command that restores under a spare VMID. The spare guest has the real one's addresses, so its configuration must
 * never say that it starts at boot. `qm create --archive` is qmrestore with settings that override the backup's.
 * `isUnprivileged` decides who owns a container's files, and so has to match the configuration that will run them.
 */
export function spareRestoreCommand(
  { tool, vmid, backup, storage }: Restore,
  saved: GuestConfig,
  isUnprivileged: boolean,
): Argv {
  const options = ["--storage", storage, "--onboot", "0", "--protection", "0"];
  return tool === "qm"
    ? ["qm", "create", vmid, "--archive", backup, ...options]
    : [
        "pct",
        "restore",
        vmid,
        backup,
        ...options,
        "--unprivileged",
        isUnprivileged ? "1" : "0",
        ...mountOptions(saved, storage),
      ];
}

/**
 * On its own, pct restore creates an empty volume of the full size for each mount point that the backup omits. If it is
 * given the mount points, it creates only those.
 */
function mountOptions(saved: GuestConfig, storage: string): string[] {
  const mounts = savedDisks(saved);
  if (mounts.length === disksOf(saved).filter(({ storageId }) => storageId !== undefined).length) return [];
  return mounts.flatMap((mount) => {
    const options = [...mount.options].filter(([key]) => !["", "volume", "size"].includes(key));
    const volume = `${storage}:${Math.ceil(sizeOf(mount) / 2 ** 20) / 1024}`;
    return [`--${mount.slot}`, [volume, ...options.map(([key, value]) => `${key}=${value}`)].join(",")];
  });
}

/** It deletes the disks that the VM's configuration names. */
export function liveRestoreCommand({ vmid, backup, storage }: Restore): Argv {
  return ["qmrestore", backup, vmid, "--storage", storage, "--force", "1", "--live-restore", "1"];
}

const volumesJson = z.array(z.object({ volid: z.string(), content: z.string().optional() }));

/** The disks on a storage that belong to a VMID. Throws if the storage cannot be listed. */
export async function listOwned(
  host: Reader,
  { node, storage, vmid }: Pick<Restore, "node" | "storage" | "vmid">,
): Promise<string[]> {
  const path = `/nodes/${node}/storage/${storage}/content`;
  return (
    (await pveshGet(host, volumesJson, path, ["--vmid", vmid]))
      // The same storage may hold the guest's backups.
      .filter(
        ({ volid, content }) =>
          (content === undefined || isGuestContent(content)) && volumeName(volid).includes(`-${vmid}-`),
      )
      .map(({ volid }) => volid)
  );
}
