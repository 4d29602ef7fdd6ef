import { z } from "zod";
import { line } from "../../host/json.ts";
import type { StateFile } from "../../host/state-file.ts";
import { type FailoverRecord, isWholeDisk } from "./failovers.ts";

const poolJson = z.object({
  name: line,
  totalBytes: z.number(),
  /** What the pool has only for the sake of saved data. This includes what restore points share, because those give way. */
  keptBytes: z.number(),
  /** The owner is asked to delete some of it. */
  isCostly: z.boolean(),
  /** `freedBytes` is what deleting one record's data frees at once. */
  saved: z.array(z.object({ record: line, point: line, freedBytes: z.number(), keptBytes: z.number() })),
});
export type SavedInPool = z.output<typeof poolJson>;

const spaceJson = z.object({
  /** The start of the last attempt, and the names of the records that existed then. */
  triedMs: z.number(),
  records: z.array(line),
  /** They stay as they were if that attempt has failed. */
  pools: z.array(poolJson),
  error: line.optional(),
});
export type SavedSpace = z.output<typeof spaceJson>;

const PATH = "/var/lib/tailmox/saved-space.json";

/** The health checks read this, because measuring takes up to minutes. */
export const SAVED_SPACE_STATE: StateFile<SavedSpace> = {
  path: PATH,
  schema: spaceJson,
  records: "how much space saved data takes on this node",
  fix: `have it measured again: rm ${PATH}`,
};

/** `point` is the name of the data in the list of restore points. */
export function deletionCommand({ guest, savedDisks }: FailoverRecord, point: string): string {
  return `tailmox restore ${guest} ${point} --delete${savedDisks.some(isWholeDisk) ? " --accept-risk whole-disk" : ""}`;
}
