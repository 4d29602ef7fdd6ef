/**
 * What each node has last found on its backup storages. Listing those takes seconds and wakes their disks, and a node
 * that is down cannot be asked, so the reports read this instead (src/versions/known-backups.ts).
 */

import { z } from "zod";
import { line } from "../../host/json.ts";
import type { StateFile } from "../../host/state-file.ts";
import { nodeName } from "../../pve/membership.ts";

const FILE = "/etc/pve/tailmox-backups.json";

const guest = z.string().regex(/^\d{1,9}$/);

const archiveJson = z.object({
  guest,
  volid: z.string().regex(/^\w[\w.-]*:[\w.:/+-]+$/),
  timeMs: z.number(),
  bytes: z.number(),
  /** The times of the guest's earlier archives on that storage. Of a long list, it has the oldest and the newest ones. */
  earlierMs: z.array(z.number()).optional(),
  /** It is present if the node would restore this archive in a failover. */
  restore: z
    .object({
      /** The settings in the archive that name its disks and tell it from another guest. */
      settings: z.record(z.string(), line),
      /** It is the storage onto which the node would restore it, unless there is an `obstacle`. */
      storage: line,
      /** The full size of its disks, and what that storage offers to all restores together. */
      needBytes: z.number().optional(),
      roomBytes: z.number().optional(),
      obstacle: z.object({ why: line, fix: line }).optional(),
    })
    .optional(),
});
export type ListedArchive = z.output<typeof archiveJson>;

const listingJson = z.object({
  id: nodeName,
  /** A digest of what makes the node list its storages again. */
  occasion: line,
  /** Each guest's newest archive on each storage, for the node's own guests, those that it would restore, and deleted ones. */
  archives: z.array(archiveJson),
  /** Why a guest's newer archives, or all of them, cannot be used. */
  skipped: z.array(z.object({ guest, why: line })),
  /** Why a storage could not be listed. */
  unreadable: z.array(z.object({ id: line, why: line })),
});
export type BackupListing = z.output<typeof listingJson>;

export const BACKUP_LISTINGS_STATE: StateFile<{ listings: BackupListing[] }> = {
  path: FILE,
  schema: z.object({ listings: z.array(listingJson) }),
  records: "the newest backups that each node has found",
  fix: `run rm ${FILE}. Each node lists its backups again within minutes`,
};
