import { z } from "zod";
import { line } from "../../host/json.ts";
import { type StateFile, usableState } from "../../host/state-file.ts";
import { nodeName } from "../../pve/membership.ts";

/** The saved versions may contain secrets, and only root can read priv/. The list of them has none. */
export const SAVED_VERSIONS = "/etc/pve/priv/tailmox-conflicts";
const CONFLICTS_FILE = "/etc/pve/tailmox-conflicts.json";

const conflictJson = z.object({
  /** The start of the names of its files in SAVED_VERSIONS. */
  id: z.string().regex(/^\w[\w.-]*$/),
  /** The period of the split, and the nodes of the side whose version was not applied. */
  period: line,
  nodes: z.array(nodeName),
  /** Relative to /etc/pve. */
  path: line,
  why: line,
  /** That side had deleted the file, so its saved version is empty. */
  isDeleted: z.boolean().optional(),
  /** The version is the configuration of a guest whose VMID belongs to another guest. */
  duplicate: z
    .object({
      /** The other guest's replication jobs that tailmox has disabled, because they would write to this guest's disks. */
      jobs: z.array(line),
      /** The free VMID that it is being given. */
      to: z.int().optional(),
      /** It was running when that began. */
      mustStart: z.boolean().optional(),
    })
    .optional(),
});
export type Conflict = z.output<typeof conflictJson>;

export const CONFLICTS_STATE: StateFile<{ conflicts: Conflict[] }> = {
  path: CONFLICTS_FILE,
  schema: z.object({ conflicts: z.array(conflictJson) }),
  records: "the configuration changes that could not be merged after a split brain",
  fix: `run mv ${CONFLICTS_FILE} /root/. The saved versions stay in ${SAVED_VERSIONS}, but tailmox no longer reports them`,
};

/** For `status` and `doctor`, which report a damaged file as a finding: returns undefined for one. */
export function parseConflicts(text: string | undefined): Conflict[] | undefined {
  return usableState(CONFLICTS_STATE, text)?.conflicts;
}
