import { z } from "zod";
import { line } from "../../host/json.ts";
import type { StateFile } from "../../host/state-file.ts";

export const THIN_UNIT = "tailmox-thin.service";

const poolJson = z.object({
  /** Such as "pve/data". */
  id: line,
  /** They are rounded down, so that the file rarely changes. A pool that has failed has neither. */
  dataPercent: z.number().optional(),
  metadataPercent: z.number().optional(),
  /** The share of the pool that deleting all restore points and unfinished transfers would free, if it was measured. */
  historyPercent: z.number().optional(),
  /** The owner's thin_pool_autoextend_threshold, if it is below 100 (src/storage-tools/lvm/thresholds.ts). */
  threshold: z.object({ percent: z.number(), profile: line.optional() }).optional(),
  /** How far its counters are (src/storage-tools/lvm/counters.ts), once that is worth a warning. */
  snapshotCount: z.number().optional(),
  /** What has outlasted an attempt to repair it. */
  faults: z.array(z.object({ id: line, what: line, fix: line })),
  /** What tailmox has deleted in a pool that was almost full, as opposed to the routine trimming of points. It is reported for a day after the last deletion. */
  givenUp: z.object({ atMs: z.number(), what: z.array(line) }).optional(),
});
export type WatchedPool = z.output<typeof poolJson>;

const watchJson = z.object({
  thinPools: z.array(poolJson),
  /** A node may have booted another kernel since replication was switched on. */
  kernel: z.object({ isCertain: z.boolean(), what: line, fix: line }).optional(),
  /** Why the pools cannot be read. */
  error: line.optional(),
});
export type PoolWatch = z.output<typeof watchJson>;

const PATH = "/var/lib/tailmox/thin-pools.json";

/** The health checks read this instead of asking LVM, which would wake every disk. */
export const THIN_POOLS_STATE: StateFile<PoolWatch> = {
  path: PATH,
  schema: watchJson,
  records: "the space and the health of the thin pools that have snapshots of tailmox",
  fix: `write it again: rm ${PATH}; systemctl restart tailmox-thin`,
};
