/**
 * Keeps Proxmox's scheduler from running a job (docs/dev/facts/zfs.md#postponing-a-job). The job is not disabled, so migrations,
 * failovers and the owner's "Schedule now" work as always, and it runs by itself a day after tailmox has last looked.
 */

import type { Cluster } from "../../../cluster/cluster.ts";
import { clock } from "../../../host/clock.ts";
import type { ReplicationJob } from "../../../pve/replication/jobs.ts";
import { isPostponed, type JobState } from "../../../pve/replication/state.ts";

export const POSTPONED_MS = 86_400_000;

/** Whether `setWaiting` has anything to do. A postponement is renewed when half of it has passed. */
export function isOutOfStep(state: JobState | undefined, mustWait: boolean): boolean {
  if (!mustWait || !isPostponed(state)) return mustWait !== isPostponed(state);
  return Math.abs(1000 * (state?.last_try ?? 0) - clock.now() - POSTPONED_MS) > POSTPONED_MS / 2;
}

/** Postpones a job of this node, or makes it due. Returns false during a run, whose end would overwrite the state. */
export async function setWaiting(
  { here, replication }: Cluster,
  job: ReplicationJob,
  mustWait: boolean,
  waitSeconds = 0,
): Promise<boolean> {
  if (!(await replication.isIdle(here, job.guest, waitSeconds))) return false;
  if (mustWait) await replication.postpone(here, job, clock.now() + POSTPONED_MS);
  else await replication.scheduleNow(here, job.id);
  return true;
}
