/** Chooses the storage onto which a node restores a backup. */

import { z } from "zod";
import { reasonOf } from "../../errors.ts";
import { lastLines, size } from "../../format.ts";
import type { Reader } from "../../host/host.ts";
import { pveshGet } from "../ask.ts";
import { listOf } from "../files/section-file.ts";
import { contentAllows, diskContent } from "../traits/content-types.ts";
import { hasTrait } from "../traits/storage-types.ts";
import { disksOf, type GuestConfig, isSet, sizeOf, volumesOf } from "./config.ts";
import type { GuestSetup } from "./guest.ts";

export interface TargetOptions {
  /** The storage that the user has chosen. */
  readonly restoreTo?: string | undefined;
  /** Restore although the disks would not fit if they were full. */
  readonly mayNotFit?: boolean;
  /** It is false for a command that cannot set `mayNotFit`. */
  readonly hasOverride?: boolean;
}

export type RestoreTarget =
  | {
      readonly storageId: string;
      /** The full size of the disks. */
      readonly needBytes: number;
      readonly freeBytes: number;
      /** What restore points would free. It is measured only if the node's restores do not all fit without that. */
      readonly gainBytes?: number;
    }
  | { readonly why: string; readonly fix: string };

const spaceJson = z.object({
  storage: z.string(),
  type: z.string(),
  content: z.string().default(""),
  active: z.coerce.number().default(0),
  shared: z.coerce.number().default(0),
  avail: z.coerce.number().default(0),
  total: z.coerce.number().optional(),
});
export type Space = z.output<typeof spaceJson>;

/** The node's storages with their free space, or the reason why they could not be read. */
export function readSpace(node: Reader): Promise<Space[] | string> {
  return pveshGet(node, z.array(spaceJson), `/nodes/${node.name}/storage`).catch((error: unknown) =>
    lastLines(reasonOf(error)),
  );
}

/**
 * Prefers a storage that the guest uses, because the failback then needs no other, and then the local one with the most
 * space. A backup does not say how full its disks are, and a thin pool that runs full damages every guest on it, so the
 * disks count with their full size.
 */
export function chooseTarget(
  guest: Pick<GuestSetup, "tool" | "settings">,
  backup: { readonly config: GuestConfig; readonly bytes: number },
  node: string,
  spaces: readonly Space[] | string,
  { restoreTo, mayNotFit, hasOverride }: TargetOptions = {},
): RestoreTarget {
  if (typeof spaces === "string")
    return { why: `the storages of ${node} could not be read: ${spaces}`, fix: `on ${node}: pvesm status` };
  const used = disksOf(guest).map(({ storageId }) => storageId);
  const isUsed = ({ storage }: Space) => Number(used.includes(storage));
  // It holds the node's system and the archives, and is small beside the installer's pool.
  const isOnRoot = ({ storage }: Space) => Number(storage === "local");
  const isSizeless = hasSizelessDisk(backup.config);
  const usable = spaces
    .filter((one) => !isSizeless || hasTrait(one, "importsImages") || hasTrait(one, "sendsSnapshots"))
    // The disks are restored under a spare VMID, so Proxmox has to be able to rename them.
    .filter((one) => one.active && hasTrait(one, "renames"))
    .filter(({ content }) => contentAllows(listOf(content), diskContent(guest)))
    .filter(({ storage }) => storage === (restoreTo ?? storage))
    .sort(
      (a, b) =>
        a.shared - b.shared || isOnRoot(a) - isOnRoot(b) || isUsed(b) - isUsed(a) || b.avail - a.avail,
    );
  const [largest] = usable.toSorted((a, b) => b.avail - a.avail);
  const kind = guest.tool === "qm" ? "VM disks" : "containers";
  if (!largest) {
    return {
      why: `${node} has no active storage${restoreTo ? ` "${restoreTo}"` : ""} onto which ${kind} can be restored`,
      fix: `add a storage for ${kind} to ${node}, such as LVM-thin or a directory`,
    };
  }
  const sizes = savedDisks(backup.config).map(sizeOf);
  const needBytes = Math.max(
    backup.bytes,
    sizes.reduce((sum, bytes) => sum + bytes, 0),
  );
  const chosen = usable.find(({ avail }) => avail >= needBytes) ?? (mayNotFit ? largest : undefined);
  if (chosen) return { storageId: chosen.storage, needBytes, freeBytes: chosen.avail };
  return {
    why: tooLittleSpace(needBytes, largest.avail, largest.storage, node, hasOverride),
    fix: `free space on ${largest.storage} of ${node}, or add a storage to it`,
  };
}

/** A container's volume without a size is a directory or a dataset, and cannot become a block device. */
export function hasSizelessDisk(config: GuestConfig): boolean {
  return savedDisks(config).some(
    ({ role, options }) => role === "mount" && /^0\D?$/.test(options.get("size") ?? ""),
  );
}

/** What the storage offers to all restores together. */
export function roomOf({ freeBytes, gainBytes = 0 }: Extract<RestoreTarget, { storageId: string }>): number {
  return freeBytes + gainBytes;
}

function tooLittleSpace(
  needBytes: number,
  freeBytes: number,
  storageId: string,
  node: string,
  hasOverride = true,
): string {
  return (
    `its disks take up to ${size(needBytes)}, but ${storageId} on ${node} has only ${size(Math.max(0, freeBytes))} free` +
    (hasOverride ? " (override with --accept-risk disk-space)" : "")
  );
}

/**
 * The disks that vzdump includes. A VM's disks are included by default, even a device that is marked as shared, but a
 * container's mount points are not.
 */
export function savedDisks(config: Pick<GuestConfig, "settings">) {
  return volumesOf(config).filter(({ slot, role, storageId, options, isCdrom }) => {
    if (isCdrom || role === "unused" || role === "memory") return false;
    const isMarked = isSet({ settings: options }, "backup");
    if (role === "mount") return slot === "rootfs" || (storageId !== undefined && isMarked);
    if (slot.startsWith("efidisk")) return config.settings.get("bios") === "ovmf";
    return isMarked || !options.has("backup");
  });
}
