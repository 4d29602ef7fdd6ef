/**
 * A job for all guests of one node does not name them. Once a guest has moved, only this record tells it from a guest
 * that was never meant to be backed up.
 */

import { z } from "zod";
import type { StateFile } from "../../host/state-file.ts";
import { nodeName } from "../../pve/membership.ts";

const BACKUP_JOBS_FILE = "/etc/pve/tailmox-backup-jobs.json";

const coveredJson = z.object({
  guest: z.string().regex(/^\d+$/),
  /** The last node on which a backup job covered it. */
  node: nodeName,
});
type Covered = z.output<typeof coveredJson>;

export const BACKUP_JOBS_STATE: StateFile<{ covered: Covered[] }> = {
  path: BACKUP_JOBS_FILE,
  schema: z.object({ covered: z.array(coveredJson) }),
  records: "on which node a backup job last covered each guest",
  fix:
    `run rm ${BACKUP_JOBS_FILE}. ` +
    "Then check under Datacenter > Backup that the guests that have moved are still backed up",
};
