/**
 * Which guests are promised a copy of their backups at another site (src/backups/). Each entry is written
 * by the guest's node. The archives themselves are what counts in a failover, so `last` only saves asking for them.
 */

import { z } from "zod";
import { line } from "../../host/json.ts";
import type { StateFile } from "../../host/state-file.ts";
import { nodeName } from "../../pve/membership.ts";

export const COPIES_UNIT = "tailmox-backup-copies.service";

/** Every node has this storage. tailmox's job writes to it, and the copies from other sites arrive in it. */
export const COPIES_STORAGE = "tailmox-backups";
export const COPIES_PATH = "/var/lib/vz/tailmox-backups";
export const ARCHIVES_PATH = `${COPIES_PATH}/dump`;
/** It has a directory for each guest whose copy is unfinished. */
export const INCOMING_PATH = `${COPIES_PATH}/incoming`;

/** The script of tailmox's jobs. /var may be mounted with noexec. */
export const BACKUP_HOOK = "/etc/tailmox/backup-hook";

/** The Proxmox tags with which the owner leaves a guest out, and lets its backup shut it down. */
export const NO_BACKUP_TAG = "tailmox-no-backup";
export const STOP_TAG = "tailmox-backup-stop";

const obstacleJson = z.object({
  /** "no-room" is about `node`, which is the guest's own if the backup has not even been made. */
  code: z.enum(["no-room", "fuse", "failed"]).catch("failed"),
  node: nodeName,
  /** The first reason that was given, so that an alert does not vary. */
  reason: line,
  sinceMs: z.number(),
});
export type CopyObstacle = z.output<typeof obstacleJson>;

const copyJson = z.object({
  guest: z.string().regex(/^\d+$/),
  /** What tells the guest from the next one with its VMID, which gets a promise of its own. */
  marks: z.array(z.array(z.string())).optional(),
  /** The guest's node. The promise ends when the guest leaves it, and the new node makes its own. */
  from: nodeName,
  to: nodeName,
  sinceMs: z.number(),
  /** The last failover from that node. A later one ends the promise, even if the guest is back before the timer runs. */
  outageMs: z.number().optional(),
  /** The storage on `from` that gets the archives. Unless it is COPIES_STORAGE, one of the owner's jobs makes them. */
  storage: z.string().regex(/^[\w.-]+$/),
  /** The calendar event of the job that makes them. */
  schedule: line,
  /** tailmox's job shuts the guest down for its backup. */
  stops: z.boolean().optional(),
  /** When the owner has asked for a backup at once. The guest's node removes it when it begins that. */
  requestedMs: z.number().optional(),
  /** The archive whose copy has begun. It is finished first, even if a newer one appears meanwhile. */
  sending: line.optional(),
  /** The size of the newest archive without its compression. For a container without a size, nothing else says what a restore takes. */
  unpackedBytes: z.number().optional(),
  /** The archive that has last been found complete on `to`, and when. `serial` is the one that it has on `from`. */
  last: z
    .object({
      archive: line,
      bytes: z.number(),
      sentBytes: z.number(),
      atMs: z.number(),
      serial: z.number().optional(),
    })
    .optional(),
  /** The newest archive is not sent, because it is of another guest, or may be older than what `to` has. */
  passedOver: line.optional(),
  /** Why the newest backup has not been made, or has not been copied. A target that is offline is no obstacle. */
  obstacle: obstacleJson.optional(),
});
export type BackupCopy = z.output<typeof copyJson>;

/** Whether its last backup was skipped because it was using FUSE, and the owner has yet to allow a shutdown. */
export function needsStop({ obstacle, stops }: BackupCopy): boolean {
  return obstacle?.code === "fuse" && !stops;
}

const FILE = "/etc/pve/tailmox-backup-copies.json";

export const BACKUP_COPIES_STATE: StateFile<{ backupCopies: BackupCopy[] }> = {
  path: FILE,
  schema: z.object({ backupCopies: z.array(copyJson) }),
  records: "which guests have their backups copied to another site",
  fix: `run rm ${FILE}. The nodes write it again within minutes, and no archive is lost`,
};
