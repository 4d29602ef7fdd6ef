/**
 * The owner's figures: which guests are protected, how far each can go back, whether there is room, and what to type in an
 * outage. The dashboard, `status`, the metrics and the weekly message all show these. They are the field `figures` of
 * `status --json` and of the monitor's view. Times are seconds since 1970, and null means unknown.
 */

import { z } from "zod";
import { line } from "../../host/json.ts";
import { GUEST_STATES } from "./states.ts";

const time = z.number();
const bytes = z.number();

const level = z.enum(["good", "advice", "unknown", "danger"]);
export type FigureLevel = z.infer<typeof level>;

const restorePoint = z.object({
  /** "saved" is unreplicated changes, or the state that a restore has replaced. "deleted" is a deleted guest's replica. */
  kind: z.enum(["scheduled", "snapshot", "saved", "backup", "deleted"]),
  /** What `tailmox restore` calls it on the node that reports this. */
  name: line.default(""),
  time,
  /** The nodes that have it, or the storage of a backup. */
  on: z.array(line),
  /** Whether it outlives the guest's node. */
  isElsewhere: z.boolean(),
});

export type RestorePoint = z.infer<typeof restorePoint>;

const leftOut = z.object({
  /** That of the configuration, such as "mp0". */
  key: line,
  /** For people, such as "/mnt/hdd/pictures (1.2 TB)" or "usb0". */
  name: line.default(""),
  isData: z.boolean(),
  /** It is data that counts against the guest until its owner chooses to leave it out. */
  needsChoice: z.boolean().default(false),
  why: line,
});

const guestFigures = z.object({
  /** The VMID. */
  guest: z.string().regex(/^\d{1,9}$/),
  name: line.nullable(),
  type: z.enum(["vm", "ct"]).nullable(),
  node: line,
  running: z.boolean().nullable(),
  state: z.enum(GUEST_STATES),
  level,
  /** The state in a word or two, such as "initial sync". */
  label: line,
  /** The reason or the limitation, or "". */
  detail: line,
  /** The node on which it starts, or which is meant to get its data. */
  target: line.nullable(),
  source: z.enum(["replica", "shared", "backup", "none"]),
  /** The time of the data from which it would start. It is also null on shared storage. */
  dataTime: time.nullable(),
  /** What a failover leaves behind. */
  leftOut: z.array(leftOut).nullable(),
  /** Whether `tailmox failover --yes` would start it now, however old its data is. */
  wouldStart: z.boolean().default(false),
  /** Whether it can be reached under its addresses afterwards. It is null if that is not known. */
  reach: z.object({ isReachable: z.boolean(), text: line, fixes: z.array(line) }).nullable(),
  /** What the owner can do about its state. Whatever tailmox is already doing is not among them. */
  fixes: z.array(line),
  lastTest: z.object({ time, outcome: z.enum(["passed", "failed", "skipped"]), message: line }).nullable(),
  /** What its node is sending, or has queued. On ZFS, the total of a later sync covers only the disks that it has begun. */
  transfer: z
    .object({
      kind: z.enum(["initial-sync", "sync", "backup", "history"]),
      to: line,
      totalBytes: bytes.nullable(),
      leftBytes: bytes,
      /** Such as "34 % of 60 GB, needs about 4 h". */
      text: line,
    })
    .nullable(),
  /** The oldest comes first. Of many backups on one storage, some in the middle are left out. */
  points: z.array(restorePoint),
  /** The nodes that may have further points, but could not be read. */
  pointsUnknownOn: z.array(line),
});
export type GuestFigures = z.infer<typeof guestFigures>;

/** "guests" includes the owner's other data and snapshots, and "unmeasured" is what has been added since the last sample. */
const POOL_PARTS = ["guests", "replicas", "points", "saved", "archives", "unmeasured"] as const;

const poolFigures = z.object({
  node: line,
  /** Such as "pve/data" or "rpool". */
  pool: line,
  totalBytes: bytes,
  freeBytes: bytes,
  level,
  /** They add up to the used bytes. "points" includes the snapshots on which the next syncs build. */
  parts: z.record(z.enum(POOL_PARTS), bytes),
  /** The guests and replicas whose disks take the most, the largest first. */
  largest: z.array(z.object({ guest: line, bytes })).default([]),
  /** When the parts were measured. */
  measured: time.nullable(),
  /** The change on a usual day, without restore points, which give way. */
  bytesPerDay: z.number().nullable(),
  /** It is also null if the pool lasts for more than a year. */
  fullInDays: z.number().nullable(),
  /** These two for people, such as "grows by 2 GB a day, full in about 3 weeks". */
  trend: line,
  /** The used bytes on each of the last days, oldest first. */
  days: z.array(z.object({ time, usedBytes: bytes })),
});
export type PoolFigures = z.infer<typeof poolFigures>;

const outagePlan = z.object({
  /** Such as "site home" or "pve1". */
  title: line,
  nodes: z.array(line),
  guests: z.number(),
  /** How many of them the command would start. */
  starting: z.number(),
  quorum: z.enum(["kept", "lost", "unknown"]),
  /** The node on which to run the command. */
  on: z.object({ node: line, address: line }),
  command: line,
});
export type OutagePlan = z.infer<typeof outagePlan>;

export const figuresSchema = z.object({
  summary: z.object({
    /** It is "good" only if every guest is protected, or would be if the owner named it. */
    level,
    /** Such as "4 of 6 guests are protected". */
    headline: line,
    /** Sentences about the others. */
    notes: z.array(line),
    total: z.number().nullable(),
    /** The guests in the state "protected". */
    protected: z.number().nullable(),
    /** The oldest `dataTime` of these. */
    oldestData: time.nullable(),
  }),
  /** By VMID. It is null if the guests could not be read. */
  guests: z.array(guestFigures).nullable(),
  /** The VMIDs that no guest has any more, and of which something is kept. */
  deletedGuests: z.array(z.object({ guest: line, points: z.array(restorePoint) })).default([]),
  /** The file systems that hold nightly backups. Where those have a thin volume, they are part of its pool instead. */
  backupStorages: z
    .array(z.object({ node: line, mountPoint: line, totalBytes: bytes, freeBytes: bytes }))
    .default([]),
  /** The pools that take part in replication. */
  pools: z.array(poolFigures),
  /** The nodes whose pools could not be read. */
  poolsUnknownOn: z.array(line),
  /** One for each site that has guests, or for each such node in a cluster with one site. */
  outages: z.array(outagePlan),
});
export type Figures = z.infer<typeof figuresSchema>;
