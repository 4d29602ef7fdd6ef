/** `tailmox replicate --now` runs the guests' jobs as a migration does, and waits for them. */

import { findHindrance } from "../activity/read.ts";
import { refuseFor } from "../activity/rules.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { throwAll, UserError } from "../errors.ts";
import { unreached } from "../host/ssh.ts";
import type { Step } from "../host/step.ts";
import { findJob, jobsOf, type ReplicaId } from "../pve/replication/jobs.ts";
import { afterOtherJobs } from "../pve/replication/replication.ts";
import { isBeingHandedOver } from "../state/records/migration.ts";
import { driver } from "../storage/disks.ts";
import { assertNotHeldBack } from "../storage/replicas.ts";

interface NowRequest {
  readonly guests: readonly string[] | "all";
  /** Without it, all replicas of the guests are synced. */
  readonly target?: string | undefined;
}

/** The replicas that a request means. Throws E_COPY_GUEST if a guest that it names has no job. */
export async function findReplicas(cluster: Cluster, { guests, target }: NowRequest): Promise<ReplicaId[]> {
  const config = await cluster.config();
  const jobs = jobsOf(config).filter(
    (job) =>
      job.source !== undefined &&
      !job.isBeingRemoved &&
      (target === undefined || job.target === target) &&
      (guests === "all" || guests.includes(job.guest)),
  );
  const to = target === undefined ? "" : ` to ${target}`;
  const withoutJob = (what: string, likely: string, id: string) =>
    new UserError("E_COPY_GUEST", what, {
      likely,
      fix: `tailmox replicate lists the replicas and their initial syncs. To add one: tailmox replicate ${id} ${target ?? "NODE"}`,
    });
  if (guests === "all" && jobs.length === 0)
    throw withoutJob(`no guest has a replication job${to}`, "no initial sync is complete", "VMID");
  throwAll(
    (guests === "all" ? [] : guests)
      .filter((id) => !jobs.some(({ guest }) => guest === id))
      .map((id) =>
        config.homes.has(id)
          ? withoutJob(
              `guest ${id} has no replication job${to}`,
              "it is not replicated, or its initial sync is not complete",
              id,
            )
          : withoutJob(`there is no guest ${id}`, "it has another VMID or name, or was deleted", "VMID"),
      ),
  );
  return jobs.map(({ guest, target }) => ({ guest, target }));
}

/** When the step has ended, the replica has all that the guest had written when the step began. */
export function syncStep(cluster: Cluster, replica: ReplicaId): Step {
  const { guest, target } = replica;
  return {
    name: `guest ${guest} to ${target}`,
    title: `sync guest ${guest} to ${target}`,
    usually: "tailmox status shows its progress",
    async do(_, onProgress) {
      await afterOtherJobs(onProgress, async () => {
        // Much can change while the syncs before this one run.
        const { source, id } = await checkJob(cluster, replica);
        await driver.sync(cluster, source, id);
      });
      return "synced";
    },
  };
}

/** A requested run heeds no pause, and overwrites its target. So this refuses whatever the schedule would not do. */
async function checkJob(cluster: Cluster, replica: ReplicaId) {
  const { guest, target } = replica;
  const what = `guest ${guest} cannot be synced to ${target} now`;
  const refusal = (likely: string, fix: string) => new UserError("E_COPY_IN_THE_WAY", what, { likely, fix });
  const config = await cluster.config();
  const job = findJob(config, replica);
  if (job?.source === undefined || job.isBeingRemoved)
    throw refusal("it has just been moved or deleted, or has lost its job", "tailmox replicate");
  for (const node of [job.source, target])
    if (!(await cluster.isOnline(node))) throw unreached(node, "corosync does not see it");
  const source = await cluster.node(job.source);
  const hindrance = await findHindrance(config, "sync", { id: guest }, { home: source, target });
  refuseFor(hindrance, "E_COPY_IN_THE_WAY", what);
  if (await isBeingHandedOver(cluster.here, guest))
    throw refusal("it is being migrated", "wait for that migration, or repeat it if it was interrupted");
  if (!job.isEnabled)
    throw refusal(`its job ${job.id} is disabled or paused`, "tailmox doctor says why, and how to resume it");
  await assertNotHeldBack(cluster, source, job);
  return { source, id: job.id };
}
