/** What the timer's parts have attempted in vain (src/parts/runner.ts). */

import { z } from "zod";
import type { StateFile } from "../../host/state-file.ts";

const FILE = "/run/tailmox/attempts.json";

export const causeJson = z.enum(["waiting", "space", "failed"]);

/** The attempts at one task since its last success, or since the boot. */
const attemptsJson = z.object({
  count: z.number(),
  /** The time of the last one. */
  atMs: z.number(),
  cause: causeJson.default("failed"),
  /** The first reason that was given for this cause, so that an alert does not vary. */
  error: z.string().optional(),
  sinceMs: z.number().optional(),
});
export type Attempts = z.output<typeof attemptsJson>;

export interface AttemptLog {
  /** By the name of the task. */
  readonly attempts: Readonly<Record<string, Attempts>>;
  /** When the unit that does these tasks was last started, if they have their own. */
  readonly startedMs?: number;
}

export const ATTEMPTS_STATE: StateFile<AttemptLog> = {
  path: FILE,
  schema: z.object({ attempts: z.record(z.string(), attemptsJson) }),
  records: "when unattended work was last attempted",
  fix: `delete it: rm ${FILE}`,
};
