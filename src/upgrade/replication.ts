import { reasonOf, UserError } from "../errors.ts";
import { runJob } from "../guests/replication/hand-over.ts";
import { clock } from "../host/clock.ts";
import { assertNotStopped } from "../host/interrupt.ts";
import { isOn, setting } from "../pve/files/section-file.ts";
import type { ClusterConfig } from "../pve/nodes.ts";
import { reach, readClusterConfig } from "../pve/nodes.ts";
import { targetOf } from "../pve/state/failovers.ts";
import type { Work } from "./context.ts";

export interface Job {
  readonly id: string;
  readonly source: string;
  readonly target: string;
}

/** The enabled jobs from and to a node, except those with an end on one of the `offline` nodes. */
export function jobsOfNode(cluster: ClusterConfig, node: string, offline: readonly string[]): Job[] {
  return enabledJobs(cluster).filter(
    ({ source, target }) =>
      [source, target].includes(node) && !offline.includes(source) && !offline.includes(target),
  );
}

function enabledJobs({ jobs, homes }: ClusterConfig): Job[] {
  return jobs.flatMap((job) => {
    const source = homes.get(job.id.split("-")[0] ?? "");
    if (source === undefined || isOn(job, "disable") || setting(job, "remove_job") !== undefined) return [];
    return [{ id: job.id, source, target: targetOf(job, source) }];
  });
}

/**
 * A node that has just booted holds its replicas for about a minute. pvesr then reports only the exit status of the
 * receiver, so every failure is retried for this long.
 */
const RETRY_MS = 180_000;

/** Runs one job to its end, and retries it while the scheduler has the lock or the target is not ready. Throws E_UPGRADE. */
export async function replicate({ here, waitMs, onProgress }: Work, { id }: Job): Promise<void> {
  const beganMs = clock.monotonic();
  let firstFailureMs: number | undefined;
  onProgress(`replication job ${id}`);
  for (;;) {
    // The guest may have migrated, or the job been disabled, since the last attempt.
    const cluster = await readClusterConfig(here);
    const job = enabledJobs(cluster).find((one) => one.id === id);
    if (!job) return;
    try {
      return await runJob(await reach(cluster, job.source), id);
    } catch (error) {
      if (!(error instanceof UserError)) throw error;
      const isLocked = /can't lock file/.test(error.likely);
      if (!isLocked) firstFailureMs ??= clock.monotonic();
      const deadlineMs = isLocked ? beganMs + Math.max(waitMs, RETRY_MS) : (firstFailureMs ?? 0) + RETRY_MS;
      if (clock.monotonic() >= deadlineMs) {
        throw new UserError("E_UPGRADE", `replication job ${id} to ${job.target} keeps failing`, {
          likely: reasonOf(error),
          fix: `on ${job.source}, pvesr status shows the error; tailmox doctor says what to do`,
        });
      }
      assertNotStopped();
      onProgress(`replication job ${id}: ${isLocked ? "waiting for another job" : "failed, retrying"}`);
      await clock.sleep(10_000);
    }
  }
}
