/**
 * An initial sync can take days, and the owner may do anything to the guest meanwhile. src/holds/give-way.pl keeps the
 * sync from obstructing Proxmox's task. This waits for that task, and then deletes whatever has become useless.
 */

import { basename, dirname } from "node:path/posix";
import { activitiesOf } from "../activity/activity.ts";
import { resumeJobs } from "../activity/pauses.ts";
import { DISK_TASKS, findHindrance, readActivityFacts } from "../activity/read.ts";
import { hindranceTo } from "../activity/rules.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { startComparison } from "../holds/install.ts";
import { clock } from "../host/clock.ts";
import { because } from "../host/unattended.ts";
import { allVolumesOf, isReplicated } from "../pve/guests/config.ts";
import { type GuestSetup, readSetup } from "../pve/guests/guest.ts";
import { datasetIn, volumeName } from "../pve/guests/storage.ts";
import { isUnderWay, type ListedTask, readListedTasks } from "../pve/guests/task-lists.ts";
import type { ClusterConfig } from "../pve/nodes.ts";
import { findJob, jobsOf } from "../pve/replication/jobs.ts";
import { hasCurrentFiles } from "../quorum/splits/current-files.ts";
import { readOpenFailovers } from "../state/records/failover-file.ts";
import type { InitialSync } from "../state/records/initial-syncs.ts";
import { driver } from "../storage/disks.ts";
import { deleteJob } from "../storage/replicas.ts";
import { acceptLoss } from "./auto/accept.ts";
import { whyCancelled } from "./auto/unattended.ts";

/** Brings a sync in line with what has become of its guest. After "ended", nothing of it is left but its entry. */
export async function followGuest(
  cluster: Cluster,
  sync: InitialSync,
): Promise<"ready" | "waiting" | "ended"> {
  let change = await readChange(cluster, sync);
  if (change.kind === "cancelled" || change.kind === "dropped") {
    // After a power failure, /etc/pve may lack the new guest, job or node until it has been synchronised.
    if (!(await hasCurrentFiles(cluster))) return "waiting";
    change = await readChange(cluster, sync);
  }
  if (change.kind === "cancelled") {
    if (!sync.cancelled) console.log(`guest ${sync.guest}: initial sync cancelled, because ${change.why}`);
    sync.cancelled = change.why;
    const why = `the initial sync of guest ${sync.guest} was cancelled: ${change.why}`;
    return (await because(why, () => cleanUp(cluster, sync))) ? "ended" : "waiting";
  }
  if (change.kind !== "dropped") return change.kind;
  const { datasets } = change;
  const why = `that disk of guest ${sync.guest} was removed or excluded before its initial sync had finished`;
  const isDone = await because(why, () => driver.discardSync(cluster, sync, { only: datasets }));
  if (!isDone) return "waiting";
  sync.datasets = sync.datasets.filter((name) => !datasets.includes(name));
  return followGuest(cluster, sync);
}

type Change =
  | { readonly kind: "ready" | "waiting" }
  | { readonly kind: "cancelled"; readonly why: string }
  /** These disks have been removed, moved, renamed for a template, or excluded from replication. */
  | { readonly kind: "dropped"; readonly datasets: readonly string[] };

export async function readChange(cluster: Cluster, sync: InitialSync): Promise<Change> {
  const { here } = cluster;
  const cancelled = (why: string) => ({ kind: "cancelled", why }) as const;
  const tasks = await readListedTasks(here, sync.guest, DISK_TASKS);
  if (tasks.some(isUnderWay)) return { kind: "waiting" };
  if (sync.cancelled) return cancelled(sync.cancelled);
  const config = await cluster.config();
  if (!config.members.has(sync.target)) return cancelled(`${sync.target} is no longer in the cluster`);
  // The next guest with this VMID may have the same name, MAC address and disks, so only the task tells them apart.
  if (hasHappened(tasks, "destroy", sync)) return cancelled("the guest was deleted");
  if (config.homes.get(sync.guest) !== here.name) return cancelled(`the guest is no longer on ${here.name}`);
  // Only while the guest is here does the target tell which job is this sync's.
  sync.job = findJob(config, sync)?.id ?? sync.job;
  const why = sync.isAutomatic ? await whyCancelled(config, sync) : undefined;
  if (why) return cancelled(why);
  const guest = await readSetup(config, sync.guest);
  // Proxmox writes such a stub before it lists the task.
  if (guest.settings.size === 0) return { kind: "waiting" };
  // Without a VMID, this does not read the tasks a second time.
  const facts = await readActivityFacts(config, "sync", []);
  const busy = hindranceTo("sync", guest, activitiesOf(facts, guest), sync.target);
  if (busy?.activity.kind === "unknown") throw busy.activity.error;
  if (busy) return { kind: "waiting" };
  const datasets = sync.datasets.filter((name) => !mayReplicate(config, guest, name));
  return datasets.length > 0 ? { kind: "dropped", datasets } : { kind: "ready" };
}

function hasHappened(tasks: readonly ListedTask[], verb: string, { seenMs = clock.now() }: InitialSync) {
  return tasks.some(
    ({ type, end = 0, hasSucceeded }) => type.endsWith(verb) && hasSucceeded && 1000 * end > seenMs,
  );
}

/** A volume on a storage that is not defined at the moment may still be this dataset. */
function mayReplicate({ storages }: ClusterConfig, guest: GuestSetup, dataset: string): boolean {
  return allVolumesOf(guest)
    .filter(isReplicated)
    .some(({ volid, storageId }) =>
      storages.some(({ id }) => id === storageId)
        ? datasetIn(storages, volid) === dataset
        : volumeName(volid) === basename(dataset),
    );
}

/** The job of a sync whose guest has left `source`. The entry of an earlier release does not name it. */
export function jobAfterMove(config: ClusterConfig, { guest, target, job }: InitialSync, source: string) {
  // A job to any other node may be a new one with the same ID.
  if (job !== undefined)
    return jobsOf(config, guest).find((one) => one.id === job && [source, target].includes(one.target));
  return findJob(config, { guest, target: config.homes.get(guest) === target ? source : target });
}

/** Returns whether it is done. It can be repeated. */
async function cleanUp(cluster: Cluster, sync: InitialSync): Promise<boolean> {
  const { here } = cluster;
  const config = await cluster.config();
  const home = config.homes.get(sync.guest) ?? here.name;
  const tasks = await readListedTasks(here, sync.guest, DISK_TASKS);
  const hasLeft = home !== here.name && !hasHappened(tasks, "destroy", sync);
  // A failback may bring the guest back before this is done.
  if (hasLeft) sync.hasLeft = true;
  const hasMigrated = hasLeft && hasHappened(tasks, "migrate", sync);
  if (hasLeft && !hasMigrated && (await awaitsSaving(cluster, config, sync))) return false;
  const job = sync.hasLeft ? jobAfterMove(config, sync, here.name) : findJob(config, sync);
  const keep = sync.removal === "keep";
  if (sync.removal && !sync.hasLeft && job?.isEnabled === false) {
    // The removal was interrupted, and the timer may have remembered the job again since.
    await acceptLoss(config, [sync.guest], sync.target);
    await deleteJob(cluster, here, job);
  }
  // --keep leaves the snapshots for a later job, but this one continues. Such an entry lists nothing as sent.
  const mustDiscard = !keep || (hasLeft && job?.kind === "zfs" && job.target === here.name);
  if (mustDiscard && !(await driver.discardSync(cluster, sync, { movedTo: hasMigrated ? home : undefined })))
    return false;
  if (!sync.hasLeft || job?.isEnabled !== false) return true;
  // The sync has paused this job. A failover cannot inherit it, because the queue is on the failed node.
  const guest = await readSetup(config, sync.guest);
  if (await findHindrance(config, "auto", guest)) return false;
  // After any other move than a migration, its run could erase unreplicated data.
  if (hasLeft && !hasMigrated) {
    const sides = { cluster, config, failed: here, home: await cluster.node(home) };
    const difference = await driver.compare(sides, { guest: guest.id, pools: [...guest.pools] }, guest);
    if (typeof difference === "string" || "stranded" in difference || difference.hasData) return false;
  }
  await resumeJobs(cluster, [job.id]);
  return true;
}

/**
 * A guest that was moved by hand may continue from what the sync has sent so far. Without a job, nothing has protected
 * the newer disks on this node, and only the sync's snapshots show where they branch off. This has them saved first.
 */
async function awaitsSaving(cluster: Cluster, config: ClusterConfig, sync: InitialSync): Promise<boolean> {
  const { here } = cluster;
  const guest = await readSetup(config, sync.guest);
  if (guest.home !== sync.target) return false;
  const scope = { guest: guest.id, pools: [...new Set(sync.datasets.map(dirname))] };
  const sides = { cluster, config, failed: here, home: await cluster.node(guest.home) };
  const difference = await driver.compare(sides, scope, guest);
  if (typeof difference === "string" || "stranded" in difference || !difference.hasData) return false;
  if (!(await readOpenFailovers(here, guest.id)).some(({ fromNode }) => fromNode === here.name)) {
    await driver.zfsGuard.protect(here, [scope], "once");
    await startComparison(here);
  }
  return true;
}
