/** What keeps this node from taking and deleting its scheduled restore points (src/guests/restore/scheduled). */

import { z } from "zod";
import type { StateFile } from "../../host/state-file.ts";

export const POINTS_UNIT = "tailmox-restore-points.service";

const FILE = "/run/tailmox/restore-points.json";

const troubleJson = z.object({
  /** A VMID, or the name of the saved data for the task "expire". */
  subject: z.string(),
  /** Only earlier releases record "start". */
  task: z.enum(["take", "prune", "repair", "start", "expire"]),
  cause: z.enum(["waiting", "space", "failed"]),
  /** The first reason that was given for this cause, so that an alert does not vary. */
  reason: z.string(),
  sinceMs: z.number(),
  triedMs: z.number(),
});
export type Trouble = z.output<typeof troubleJson>;

const runsJson = z.object({
  /** When the unit was last started. */
  startedMs: z.number(),
  troubles: z.array(troubleJson),
});
export type PointRuns = z.output<typeof runsJson>;

/** The points themselves are ZFS snapshots, so nothing depends on this file after a reboot. */
export const POINTS_STATE: StateFile<PointRuns> = {
  path: FILE,
  schema: runsJson,
  records: "why scheduled restore points were not taken or deleted",
  fix: `delete it: rm ${FILE}`,
};
