import { z } from "zod";
import type { StateFile } from "../../host/state-file.ts";

const attemptJson = z.object({
  /** The sites and the online nodes afterwards. Any change is a reason to measure again. */
  situation: z.string(),
  atMs: z.number(),
  /** How many attempts in a row have ended in this situation. */
  count: z.number(),
});

const PATH = "/run/tailmox-sites.json";

/** It keeps the timer from probing all nodes every few minutes for a site that cannot be detected. */
export const SITE_DETECTION_STATE: StateFile<z.infer<typeof attemptJson>> = {
  path: PATH,
  schema: attemptJson,
  records: "the last detection that left a site unknown",
  fix: `rm ${PATH}`,
};
