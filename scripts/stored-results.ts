/** The format of recorded test results. The manual is made from them, and install.sh builds it without test/. */

import { z } from "zod";

export const Verdict = z.enum(["pass", "fail", "skip"]);

export const Result = z.object({
  sources: z.string(),
  /** It is missing unless the sources were those of a commit. */
  commit: z.string().optional(),
  date: z.string(),
  passed: z.number(),
  failed: z.number(),
  skipped: z.number(),
  seconds: z.number(),
  /** How often it has passed with these sources since it last failed. */
  inARow: z.number().optional(),
  tests: z.record(z.string(), Verdict).optional(),
});
export type Result = z.infer<typeof Result>;

/** The results by the programs that they ran on, and by the part's name. */
export const Stored = z.record(z.string(), z.record(z.string(), Result));
