import type { Probe } from "../../host/gather.ts";
import { OUT_OF_SPACE } from "../../storage/pool.ts";
import type { ReplicationJob } from "./jobs.ts";

/**
 * A job's state has only the pipeline that failed. What ZFS said is in the log of its last run
 * (docs/facts/zfs.md#full-pools).
 */
export const SPACE_ERRORS_PROBE = {
  argv: ["grep", "-E", "-rso", `cannot (receive|create).*(${OUT_OF_SPACE.source})`, "/var/log/pve/replicate"],
  seconds: 5,
} as const satisfies Probe;

/** The node on which a job's last run ran out of space, if it did. `errors` is the probe's output on its source. */
export function nodeOutOfSpace(errors: string, { id, source, target }: ReplicationJob): string | undefined {
  if (errors.includes(`/${id}:cannot receive`)) return target;
  return errors.includes(`/${id}:cannot create`) ? source : undefined;
}
