import { z } from "zod";
import { line } from "../../host/json.ts";
import type { StateFile } from "../../host/state-file.ts";

/** It is outside /etc/pve, because it has to be deleted without quorum, and must never reach another node in a merge. */
const ALONE_FILE = "/var/lib/tailmox/working-alone.json";

const workingAloneJson = z.object({
  /** The names of the failovers for which the owner has let this node work alone. */
  failovers: z.array(line),
  decidedMs: z.number(),
  /** The last boot in which this node has had quorum. */
  boot: line,
});
export type WorkingAlone = z.output<typeof workingAloneJson>;

export const WORKING_ALONE_STATE: StateFile<WorkingAlone> = {
  path: ALONE_FILE,
  schema: workingAloneJson,
  records: "that this node may work alone again after a reboot, until its failover ends",
  fix: `on that node: rm ${ALONE_FILE}. After its next reboot, repeat the failover`,
};
