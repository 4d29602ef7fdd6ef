import { reasonOf, UserError } from "../errors.ts";
import { clock } from "../host/clock.ts";
import { assertNotStopped } from "../host/interrupt.ts";
import type { ClusterConfig } from "../pve/nodes.ts";
import { jobsOf, kindOfJob } from "../pve/replication/jobs.ts";
import { BEHIND_OTHER_JOB, isBehindOtherJob } from "../pve/replication/replication.ts";
import { driver } from "../storage/disks.ts";
import type { Work } from "./context.ts";

/** The enabled jobs from and to a node, except those with an end on one of the `offline` nodes. */
export function jobsOfNode(config: ClusterConfig, node: string, offline: readonly string[]) {
  return enabledJobs(config).filter(
    ({ source, target }) =>
      [source, target].includes(node) && !offline.includes(source) && !offline.includes(target),
  );
}

function enabledJobs(config: ClusterConfig) {
  return jobsOf(config).flatMap(({ source, ...job }) =>
    source !== undefined && job.isEnabled && !job.isBeingRemoved ? { ...job, source } : [],
  );
}

/**
 * A node that has just booted holds its replicas for about a minute. pvesr then reports only the exit status of the
 * receiver, so every failure is retried for this long.
 */
const RETRY_MS = 180_000;

/** Runs one job to its end, and retries it while the scheduler has the lock or the target is not ready. Throws E_UPGRADE. */
export async function replicate({ cluster, waitMs, onProgress }: Work, id: string): Promise<void> {
  const beganMs = clock.monotonic();
  let firstFailureMs: number | undefined;
  onProgress(`replication job ${id}`);
  for (;;) {
    // The guest may have migrated, or the job been disabled, since the last attempt.
    const job = enabledJobs(await cluster.config()).find((one) => one.id === id);
    if (!job) return;
    try {
      const source = await cluster.node(job.source);
      // Such a run could fill the target, or delete a last copy there. Its alert stays, and a reboot does not need it.
      if (await driver.isHeldBack(cluster, source, job)) return;
      return await driver.sync(cluster, source, id);
    } catch (error) {
      if (!(error instanceof UserError)) throw error;
      const isLocked = isBehindOtherJob(error);
      if (!isLocked) firstFailureMs ??= clock.monotonic();
      const deadlineMs = isLocked ? beganMs + Math.max(waitMs, RETRY_MS) : (firstFailureMs ?? 0) + RETRY_MS;
      if (clock.monotonic() >= deadlineMs) {
        throw new UserError("E_UPGRADE", `replication job ${id} to ${job.target} keeps failing`, {
          likely: reasonOf(error),
          fix: `${kindOfJob(id) === "zfs" ? `on ${job.source}, pvesr status shows the error; ` : ""}tailmox doctor says what to do`,
        });
      }
      assertNotStopped();
      onProgress(`replication job ${id}: ${isLocked ? BEHIND_OTHER_JOB : "failed, retrying"}`);
      await clock.sleep(10_000);
    }
  }
}
