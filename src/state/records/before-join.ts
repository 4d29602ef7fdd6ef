/** The changes that a standalone host makes so that it can join. Each record exists only until its change is complete. */

import { z } from "zod";
import type { StateFile } from "../../host/state-file.ts";

const RENAME_FILE = "/var/lib/tailmox/rename.json";

const name = z.string().regex(/^[\w-]+$/);
const renameJson = z.object({ from: name, to: name });

export const RENAME_STATE: StateFile<z.output<typeof renameJson>> = {
  path: RENAME_FILE,
  schema: renameJson,
  records: "an unfinished change of this host's name",
  fix: `rm ${RENAME_FILE}; then run tailmox up again`,
};

const RESTARTS_FILE = "/var/lib/tailmox/renumber.json";

const restartsJson = z.object({
  /** In boot order. `to` is missing for a guest that keeps its VMID, and only shares a disk. */
  guests: z.array(
    z.object({ id: z.string().regex(/^\d+$/), tool: z.enum(["qm", "pct"]), to: z.int().optional() }),
  ),
});
export type Restart = z.output<typeof restartsJson>["guests"][number];

export const RESTARTS_STATE: StateFile<z.output<typeof restartsJson>> = {
  path: RESTARTS_FILE,
  schema: restartsJson,
  records: "the guests that were shut down for renumbering",
  fix: `rm ${RESTARTS_FILE}; then run tailmox up again, and start those guests yourself`,
};

const SECOND_VOTE_FILE = "/var/lib/tailmox/second-vote.json";

/** It tells a vote that an interrupted join has left from one that the owner has given by hand. */
export const SECOND_VOTE_STATE: StateFile<{ node: string }> = {
  path: SECOND_VOTE_FILE,
  schema: z.object({ node: name }),
  records: "the node that loses its second vote when this host has joined",
  fix: `rm ${SECOND_VOTE_FILE}; then run tailmox doctor`,
};
