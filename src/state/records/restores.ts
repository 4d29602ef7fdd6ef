import { z } from "zod";
import { line } from "../../host/json.ts";
import type { StateFile } from "../../host/state-file.ts";
import { nodeName } from "../../pve/membership.ts";

const RESTORES_FILE = "/etc/pve/tailmox-restores.json";

const vmid = z.string().regex(/^\d{1,9}$/);
const volid = z.string().regex(/^\w[\w.-]*:[\w.:/+-]+$/);
const storageId = z.string().regex(/^\w[\w.-]*$/);

const commonJson = z.object({
  guest: vmid,
  tool: z.enum(["qm", "pct"]),
  /** The guest's own node. */
  from: nodeName,
  /** The node that restores the backup. */
  node: nodeName,
  /** The VMID under which it does so. It is a spare one, except in a live restore. */
  vmid,
  backup: volid,
  storage: storageId,
  /** The volumes with that VMID that the storage had before. They are never deleted. */
  foreign: z.array(z.string()),
});

const spareJson = commonJson.extend({
  isTest: z.boolean(),
  live: z.never().optional(),
  /** The finished disks by their key in the guest's configuration: the spare VMID's volume, its new name and its size. */
  disks: z.record(z.string(), z.object({ from: volid, to: volid, size: line.optional() })).optional(),
});

const liveJson = commonJson.extend({
  isTest: z.literal(false),
  disks: z.never().optional(),
  live: z.object({
    /** The guest's configuration on its own node, and its firewall rules. The restore overwrites both. */
    config: z.string(),
    firewall: z.string().optional(),
    /** When the configuration on `node` was emptied for the restore, in seconds since 1970. */
    emptiedS: z.number().optional(),
    /** The rules have been put back, so whatever the file says now is the owner's. */
    isFirewallBack: z.boolean().optional(),
  }),
});

export type SpareRestore = z.output<typeof spareJson>;
export type LiveRestore = z.output<typeof liveJson>;
export type RestoreRecord = SpareRestore | LiveRestore;

/** How long the last restore of a guest took. */
const timingJson = z.object({
  guest: vmid,
  node: nodeName,
  /** The backup's storage and size. */
  source: storageId,
  bytes: z.number().positive(),
  ms: z.number(),
});
export type RestoreTiming = z.output<typeof timingJson>;

const restoresJson = z.object({
  schemaVersion: z.literal(1),
  restores: z.array(z.union([spareJson, liveJson])),
  timings: z.array(timingJson),
});
export type Restores = z.output<typeof restoresJson>;

export const RESTORES_STATE: StateFile<Restores> = {
  path: RESTORES_FILE,
  schema: restoresJson,
  records: "unfinished restores from backups, and how long the last ones took",
  fix:
    `run mv ${RESTORES_FILE} /root/. Then delete the guests and disks with the spare VMIDs that it names (usually from 999998000 up), ` +
    "and restore a guest that has no disks by hand",
};
