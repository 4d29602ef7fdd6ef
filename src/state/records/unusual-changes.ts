/** What tailmox knows about the changes of guests on ZFS (src/storage/zfs/upkeep/unusual.ts). */

import { z } from "zod";
import type { StateFile } from "../../host/state-file.ts";

const KEPT_FILE = "/etc/pve/tailmox-kept-points.json";

/** The entry outlasts its point, so that the same change does not keep another one. */
const keptJson = z.object({
  guest: z.string().regex(/^\d{1,9}$/),
  /** The point from before the change. */
  point: z.string().regex(/^auto-\d{8}-\d{4}$/),
  /** When the guest's change was last found unusual. */
  noticedMs: z.number(),
  /** A job waits for the sake of this point. */
  isDisputed: z.boolean().optional(),
  /** The guest's own pool has had to give it up, so the next run of a job would delete its last copy. */
  isGivenUp: z.boolean().optional(),
});
export type KeptPoint = z.output<typeof keptJson>;

export const KEPT_POINTS_STATE: StateFile<{ points: KeptPoint[] }> = {
  path: KEPT_FILE,
  schema: z.object({ points: z.array(keptJson) }),
  records: "the restore points on ZFS that are kept because their guests have changed unusually",
  fix: `run mv ${KEPT_FILE} /root/. Those points then give way like any other`,
};

const DAILY_FILE = "/var/lib/tailmox/daily-changes.json";

/** By VMID. `bytes` has the newest day last. */
const dailyJson = z.record(z.string(), z.object({ atMs: z.number(), bytes: z.array(z.number()) }));

export const DAILY_CHANGES_STATE: StateFile<{ guests: z.output<typeof dailyJson> }> = {
  path: DAILY_FILE,
  schema: z.object({ guests: dailyJson }),
  records: "how much this node's guests on ZFS have changed on each of the last days",
  fix: `delete it: rm ${DAILY_FILE}`,
};
