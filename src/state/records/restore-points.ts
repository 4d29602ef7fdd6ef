/** What keeps this node from taking and deleting its scheduled restore points (src/restore/scheduled). */

import { z } from "zod";
import type { StateFile } from "../../host/state-file.ts";
import { type AttemptLog, causeJson } from "./attempts.ts";

export const POINTS_UNIT = "tailmox-restore-points.service";

const FILE = "/run/tailmox/restore-points.json";

const troubleJson = z.object({
  /** A VMID, or the name of the saved data for the task "expire". */
  subject: z.string(),
  /** Only earlier releases record "start". */
  task: z.enum(["take", "prune", "repair", "start", "expire"]),
  cause: causeJson,
  reason: z.string(),
  sinceMs: z.number(),
  triedMs: z.number(),
});
export type Trouble = z.output<typeof troubleJson>;

export function taskName({ task, subject }: Pick<Trouble, "task" | "subject">): string {
  return `${task} ${subject}`;
}

export function troublesIn(log: AttemptLog | undefined): Trouble[] {
  return Object.entries(log?.attempts ?? {}).map(([name, { atMs, error, ...rest }]) => {
    const [task, subject] = name.split(" ");
    return troubleJson.parse({ ...rest, task, subject, reason: error, triedMs: atMs });
  });
}

export function logOf(startedMs: number, troubles: readonly Trouble[]): AttemptLog {
  const attempts = troubles.map(({ cause, reason, sinceMs, triedMs, ...task }) => [
    taskName(task),
    { count: 1, atMs: triedMs, cause, error: reason, sinceMs },
  ]);
  return { startedMs, attempts: Object.fromEntries(attempts) };
}

/** The points themselves are ZFS snapshots, so nothing depends on this file after a reboot. */
export const POINTS_STATE: StateFile<AttemptLog> = {
  path: FILE,
  schema: z
    .object({ startedMs: z.number(), troubles: z.array(troubleJson) })
    .transform(({ startedMs, troubles }) => logOf(startedMs, troubles)),
  encode: (log) => ({ startedMs: log.startedMs ?? 0, troubles: troublesIn(log) }),
  records: "why scheduled restore points were not taken or deleted",
  fix: `delete it: rm ${FILE}`,
};
