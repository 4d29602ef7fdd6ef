import { z } from "zod";
import type { StateFile } from "../../host/state-file.ts";

/** The confirmation of the last `tailmox tune`. Every node's rollback service looks for its ID here. */
export const TUNE_RECORD = "/etc/pve/tailmox-tune.json";

const values = z.record(z.string(), z.int().min(0).nullable());
const settings = z.object({ totem: values, link: values });

const recordJson = z.object({
  schemaVersion: z.literal(1),
  id: z.string(),
  time: z.string(),
  by: z.string(),
  old: settings,
  new: settings,
});

/** What the last confirmed run has set, and what was set before it. */
export type TuneRecord = z.output<typeof recordJson>;

export const TUNE_STATE: StateFile<TuneRecord> = {
  path: TUNE_RECORD,
  schema: recordJson,
  // The rollback script searches for `"id": "ID"`, with the space.
  indent: 2,
  records: "the corosync timeouts from before the last tailmox tune",
  fix: `rm ${TUNE_RECORD}. The current timeouts stay, but that change can no longer be undone; tailmox tune --to pve-9 sets Proxmox's defaults`,
  code: "E_TUNE_NO_RECORD",
};
