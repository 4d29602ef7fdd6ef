import { z } from "zod";
import { line } from "../../host/json.ts";
import type { StateFile } from "../../host/state-file.ts";
import { nodeName } from "../../pve/membership.ts";

const DECISIONS_FILE = "/etc/pve/tailmox-decisions.json";

const decisionJson = z.object({
  guest: z.string().regex(/^\d{1,9}$/),
  id: line,
  /** The node with the data that the owner chose. */
  node: nodeName,
  /** The IDs of the decisions that this one replaces, newest first. */
  replaces: z.array(line),
  /** It undoes a failover while `node` is offline, so it yields to whatever that node's side has done with the guest. */
  isWithdrawal: z.boolean().optional(),
  /** The node on which the command ran, and its clocks at that moment. */
  madeOn: z.object({ node: nodeName, boot: line, uptimeMs: z.number(), timeMs: z.number() }),
});
export type Decision = z.output<typeof decisionJson>;

const decisionsJson = z.object({ decisions: z.array(decisionJson) });

export const DECISIONS_STATE: StateFile<z.output<typeof decisionsJson>> = {
  path: DECISIONS_FILE,
  schema: decisionsJson,
  records: "the last failover of each guest, which decides where it runs after a split",
  fix: `run mv ${DECISIONS_FILE} /root/. If a node that is offline now has failed over the same guest, its failover then counts as the later one`,
};
