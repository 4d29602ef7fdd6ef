import { z } from "zod";
import { plain } from "../../host/log.ts";
import type { StateFile } from "../../host/state-file.ts";
import { isSubject, type Subject } from "../problem.ts";

export const CONFIG_UNIT = "tailmox-config.service";
export const CONFIG_TIMER = "tailmox-config.timer";

const text = z.string().transform((value) => plain(value).slice(0, 2_000));

const problemJson = z.object({
  id: text,
  level: z.enum(["broken", "danger", "advice"]).catch("danger"),
  members: z.array(text).readonly(),
  guest: text.exactOptional(),
  guests: z.array(text).readonly().exactOptional(),
  subjects: z
    .array(text)
    .transform((all): readonly Subject[] => all.filter(isSubject))
    .exactOptional(),
  dependsOn: z.array(text).readonly().exactOptional(),
  what: text,
  why: text,
  fix: text,
});

const partJson = z.object({
  id: text,
  title: text,
  /** The titles of the steps that remain. */
  pending: z.array(text).readonly(),
  /** The results of the steps that this run has made. */
  done: z.array(text).readonly(),
  problems: z.array(problemJson).readonly(),
  /** Why the part has to wait, such as "pve1 has no quorum". */
  waiting: text.optional(),
  error: z.object({ what: text, likely: text, fix: text }).optional(),
  /** Since when it has been failing or has had steps that wait, by the node's clock. */
  stuckSinceMs: z.number().optional(),
});
export type PartReport = z.infer<typeof partJson>;

/** What a node reports about applying the settings. Nodes of different releases exchange it. */
export const appliedJson = z.object({ parts: z.array(partJson) });
export type Applied = z.infer<typeof appliedJson>;

const APPLIED_FILE = "/run/tailmox/config.json";

/** It lists only the parts with something to report, and does not exist while there are none. */
export const APPLIED_STATE: StateFile<Applied> = {
  path: APPLIED_FILE,
  schema: appliedJson,
  records: "which settings this node could not apply",
  fix: `write it again: systemctl start ${CONFIG_UNIT}`,
};
