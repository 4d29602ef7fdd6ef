import { findHindrance } from "../activity/read.ts";
import { refuseFor } from "../activity/rules.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { obstacleOf, throwAll } from "../errors.ts";
import { size } from "../format.ts";
import type { Plan, Step } from "../host/step.ts";
import { findSetup } from "../pve/guests/guest.ts";
import { addressOf, type ClusterConfig, ownerOf, readClusterConfig } from "../pve/nodes.ts";
import { findJob, isSameReplica, kindOfJob } from "../pve/replication/jobs.ts";
import { NO_BACKUP_TAG } from "../state/records/backup-copies.ts";
import type { InitialSync } from "../state/records/initial-syncs.ts";
import { BACKUP_COPIES } from "../state/settings/keys.ts";
import { readSettings } from "../state/settings/settings.ts";
import { driver } from "../storage/disks.ts";
import { deleteJob, type Removal, union } from "../storage/replicas.ts";
import { readReplicatedGuest } from "../storage/replicated-guest.ts";
import { acceptLoss, acceptSteps } from "./auto/accept.ts";
import { jobAfterMove } from "./give-way.ts";
import { editQueue, flushJobs, readQueue, writeQueue } from "./queue.ts";
import { describeLosses } from "./removal-losses.ts";

export interface RemoveRequest {
  readonly guests: readonly string[] | "all";
  readonly target: string;
  /** Leaves the replicas where they are, so that the target does not have to be reachable. */
  readonly keep: boolean;
}

interface RemovalPlan extends Plan {
  /** It deletes a replica from which something could be restored, and which --keep would leave. */
  readonly losesData?: boolean;
}

/** Plans to end initial syncs and jobs, and to delete those datasets on the target that are provably replicas. */
export async function planRemoval(cluster: Cluster, request: RemoveRequest): Promise<RemovalPlan> {
  const config = await cluster.config();
  const accepting = await acceptSteps(config, request.guests, request.target);
  const isGone = accepting.length > 0 && !config.members.has(request.target);
  if (!isGone) addressOf(config, request.target);
  const plan = isGone ? { title: "Plan", steps: [], losses: [] } : await planStops(cluster, config, request);
  const steps = [...accepting, ...plan.steps];
  const isBackedUp = steps.length > 0 && (await readSettings(cluster.here)).peek(BACKUP_COPIES);
  return { ...plan, steps, losses: [...plan.losses, ...(isBackedUp ? [BACKUP_INSTEAD] : [])] };
}

const BACKUP_INSTEAD = `A guest that is left without a replica at another site gets a nightly backup there, unless it has the Proxmox tag ${NO_BACKUP_TAG}.`;

async function planStops(
  cluster: Cluster,
  config: ClusterConfig,
  { guests, target, keep }: RemoveRequest,
): Promise<RemovalPlan> {
  const removals = await findRemovals(cluster, config, { guests, target, keep });
  const running = removals.filter(({ queued, job }) => queued || job);
  const checks = (keep ? running : removals).map((one) => obstacleOf(() => assertMayBegin(config, one)));
  throwAll(await Promise.all(checks));
  if (keep) {
    const note =
      `The replica stays on ${target}, but is no longer updated. ` +
      "If you delete the guest, tailmox restore can still bring it back from there. " +
      "The guest keeps the snapshot from which replication could resume; " +
      "that snapshot grows over time, and on ZFS it blocks a rollback. --remove without --keep deletes both.";
    return {
      title: "Plan",
      steps: running.map((one) =>
        stopStep(cluster, one, "", async () => `stopped; the replica stays on ${target}`),
      ),
      losses: running.length > 0 ? [note] : [],
    };
  }
  const targetNode = await cluster.node(target);
  const steps: Step[] = [];
  const losses: string[] = [];
  const deleted: string[] = [];
  const all = removals.flatMap(({ datasets }) => datasets);
  for (const removal of removals) {
    const { replicas, others, isEmpty, apply } = await driver.planRemoval(cluster, removal, targetNode, all);
    for (const name of others)
      losses.push(`!! ${name} stays on ${target}: it may contain data that exists only there.`);
    if (isEmpty) continue;
    if (replicas.length > 0) deleted.push(removal.guest);
    const names = replicas.map(({ name, used }) => `${name} (${size(used)})`).join(", ");
    const cleanUp = async () => {
      const left = (await apply()).join(", ");
      return left === "" ? `deleted the replica on ${target}` : `stopped; ${left} stays on ${target}`;
    };
    const step = stopStep(
      cluster,
      removal,
      `, and delete its replica there${names && `: ${names}`}`,
      cleanUp,
    );
    // Clones are deleted before their templates.
    if (replicas.some(({ origin }) => origin !== undefined)) steps.unshift(step);
    else steps.push(step);
  }
  const unrestorable = await describeLosses(cluster, deleted, target);
  losses.push(...unrestorable);
  if (steps.length > 0)
    losses.push("Replicating again would need a new initial sync. Add --keep to keep the replica.");
  return { title: "Plan", steps, losses, losesData: unrestorable.length > 0 };
}

async function findRemovals(
  cluster: Cluster,
  config: ClusterConfig,
  { guests, target, keep }: RemoveRequest,
): Promise<Removal[]> {
  // All queues are searched, because an initial sync stays in its node's queue when the guest is migrated or deleted.
  const queues = [...config.members.keys()]
    .filter((name) => name !== target)
    .map(async (name) => {
      const source = await cluster.node(name).catch(() => undefined);
      return source ? (await readQueue(source)).map((queued) => ({ source, queued })) : [];
    });
  const queue = (await Promise.all(queues)).flat().filter(({ queued }) => queued.target === target);
  const withJobs = [...config.homes.keys()].filter((guest) => findJob(config, { guest, target }));
  const removals: Removal[] = [];
  for (const guest of guests === "all"
    ? union(
        withJobs,
        queue.map(({ queued }) => queued.guest),
      )
    : new Set(guests)) {
    const id = { guest, target };
    const { queued, source = await cluster.node(ownerOf(config, guest)) } =
      queue.find((one) => isSameReplica(one.queued, id)) ?? {};
    const job = findJob(config, id)?.id;
    // The versions of a job on LVM-thin are found by their VMID, whatever has become of the disks.
    const volumes = (job ? kindOfJob(job) === "thin" : queued || keep)
      ? []
      : (await readReplicatedGuest(config, id)).volumes;
    const datasets = union(
      queued?.datasets ?? [],
      volumes.map(({ dataset }) => dataset),
    );
    removals.push({ ...id, source, queued, job, keep, datasets });
  }
  return removals;
}

/** An initial sync may have outlived its guest. */
async function assertMayBegin(
  config: ClusterConfig,
  { guest: id, target, source, keep }: Removal,
): Promise<void> {
  const guest = (await findSetup(config, id)) ?? { id };
  const busy = await findHindrance(config, keep ? "stop" : "remove", guest, { home: source, target });
  refuseFor(busy, "E_COPY_GUEST", `the replication of guest ${id} cannot be removed now`);
}

function stopStep(
  cluster: Cluster,
  removal: Removal,
  titleSuffix: string,
  cleanUp: () => Promise<string>,
): Step {
  const { guest, target, source, queued, job } = removal;
  const end = async () => {
    // The job is looked up again, because the service on the source may have created it since the plan was made.
    const config = await readClusterConfig(source);
    const current = findJob(config, removal);
    // Cleaning up after a guest that has moved on says nothing about whether it should have a replica.
    if (current || (queued && config.homes.get(guest) === source.name))
      await acceptLoss(config, [guest], target);
    // A move to the target reverses the paused job. Only the service may enable it, because it compares the disks first.
    const paused = queued && jobAfterMove(config, queued, source.name);
    const hasReversedJob = paused?.isEnabled === false && paused.target === source.name;
    if (queued) await cancelSync(removal, current !== undefined, hasReversedJob);
    if (current) await deleteJob(cluster, source, current);
    return { result: await cleanUp(), hasReversedJob };
  };
  return {
    name: `guest ${guest}`,
    title: `stop replicating guest ${guest} to ${target}${job ? ` (job ${job})` : ""}${titleSuffix}`,
    usually: "usually 10 s",
    do: async () => {
      // The question may have been open for hours.
      await assertMayBegin(await cluster.config(), removal);
      if (!queued) return (await end()).result;
      let result = "";
      await editQueue(source, async (queue) => {
        const ended = await end();
        result = ended.result;
        if (ended.hasReversedJob) {
          result += `; replication to ${source.name} resumes once any changes there are saved`;
          return readQueue(source);
        }
        await flushJobs(cluster);
        return queue.filter((one) => !isSameReplica(one, removal));
      });
      return result;
    },
  };
}

/**
 * If the removal is interrupted, the service must not create the job again, and has to delete one that it has paused. With
 * --keep, the entry forgets what the sync has sent, so that no clean-up deletes it.
 */
async function cancelSync(removal: Removal, hasJob: boolean, hasReversedJob: boolean): Promise<void> {
  const cancelled = "its replication was removed";
  const queue = await readQueue(removal.source);
  await writeQueue(
    removal.source,
    queue.flatMap((one): InitialSync | [] => {
      if (!isSameReplica(one, removal)) return one;
      const entry = { ...one, cancelled, ...(hasReversedJob && { hasLeft: true }) };
      if (!removal.keep) return { ...entry, removal: "delete" };
      return hasJob || hasReversedJob ? { ...entry, removal: "keep", sent: [] } : [];
    }),
  );
}
