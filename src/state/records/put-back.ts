import { z } from "zod";
import { line } from "../../host/json.ts";
import type { StateFile } from "../../host/state-file.ts";

export const PUT_BACK_FILE = "/etc/pve/tailmox-put-back.json";

/** What was put back of one period. The first three fields are those of `Period`. */
const receiptJson = z.object({
  id: line,
  earlier: z.array(line),
  known: z.array(line),
  /** The checksums of each changed file at the start and at the end of the period. */
  changes: z.record(z.string(), z.tuple([line, line])),
});
export type Receipt = z.output<typeof receiptJson>;

const putBackJson = z.object({ receipts: z.array(receiptJson) });

export const PUT_BACK_STATE: StateFile<z.output<typeof putBackJson>> = {
  path: PUT_BACK_FILE,
  schema: putBackJson,
  records: "which changes have already been put back after a split",
  fix: `run mv ${PUT_BACK_FILE} /root/. A node that has been offline since the split then puts its changes back a second time, so check the users and tokens when it has returned`,
};
