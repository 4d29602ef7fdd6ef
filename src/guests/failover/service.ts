import { reasonOf, UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { removeService, type Service } from "../../host/service.ts";
import type { Cluster } from "../../pve/cluster.ts";
import { parseGuestNumbers, readGuestNumbers } from "../../pve/files/pve-files.ts";
import { readSetup } from "../../pve/guests/guest.ts";
import { GUEST_LIST } from "../../pve/ha/stuck.ts";
import { parseMembers } from "../../pve/membership.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import { syncDisk } from "../../pve/publish-address.ts";
import { findJob, jobsOf, type ReplicationJob } from "../../pve/replication/jobs.ts";
import { FAILOVER_UNIT, type Failover, isOpen, nameOf, oldDisksOf } from "../../pve/state/failovers.ts";
import { isUnchangedReplica } from "../../pve/zfs/compare.ts";
import { restoreHa } from "./frozen.ts";
import { forgetSavedDisks, protectLeftDisks } from "./left-disks.ts";
import { keepOldDisks } from "./old-disks.ts";
import {
  deletePins,
  holdOrigins,
  isHeldPin,
  pin,
  readFlushed,
  readVolumes,
  setOriginHolds,
  stopStray,
  unpin,
} from "./pins.ts";
import { reconcile } from "./reconcile.ts";
import { hasCurrentFiles, nodesWithVolumes, readFailovers, updateFailovers } from "./records.ts";
import { isAllSaved, lastSignOfLife, listSaved, saveMore, turnIntoReplicas } from "./save.ts";

export const SERVICE: Service = {
  unit: FAILOVER_UNIT,
  command: "takeover",
  description: "Saves what guests last wrote on a lost member",
};

/**
 * This is the loop of the failover service. It takes each record that this node owns through the stages that failover.ts
 * describes, and removes its own unit when none is open. It may be killed at any moment, because it reads its next
 * action from ZFS and /etc/pve.
 */
export async function serveFailovers(cluster: Cluster): Promise<void> {
  // A record about another failed node may be opened at any time.
  const watching = new Map<string, Promise<unknown>>();
  for (;;) {
    for (const { lost } of await readOwnRecords(cluster)) {
      if (watching.has(lost)) continue;
      const watcher = watchNode(cluster, lost).then(() => watching.delete(lost));
      watching.set(lost, watcher);
    }
    if (watching.size === 0) break;
    await Promise.race([clock.sleep(3_000), ...watching.values()]);
  }
  await removeService(cluster.here, SERVICE);
}

async function readOwnRecords({ here }: Cluster): Promise<Failover[]> {
  return (await readFailovers(here)).filter((one) => one.keeper === here.name && isOpen(one));
}

const RETRY_MS = 60_000;

/** Works on the records of one failed node until all of them are closed. */
async function watchNode(cluster: Cluster, name: string): Promise<void> {
  const triedMs = new Map<string, number>();
  const isDue = (key: string) => {
    if (clock.monotonic() < (triedMs.get(key) ?? -RETRY_MS) + RETRY_MS) return false;
    triedMs.set(key, clock.monotonic());
    return true;
  };
  for (;;) {
    if (!(await hasCurrentFiles(cluster))) continue;
    const open = (await readOwnRecords(cluster)).filter(({ lost }) => lost === name);
    if (open.length === 0) return;
    const config = await cluster.config();
    const failed = await cluster.node(name).catch(() => undefined);
    if (!config.members.has(name)) {
      for (const failover of open) await close(cluster, failover);
    } else if (failed) {
      const due = open.filter((one) => !one.trouble || isDue(nameOf(one)));
      await advanceAll(cluster, failed, due);
    } else {
      // Only one guest is handled per round, so that the failed node's return is noticed quickly.
      const next = open.find((one) => isDue(`jobs ${one.guest}`));
      if (next && !next.mustStart) await resumeOtherJobs(cluster, config, next);
    }
  }
}

/**
 * Takes each record of a node that has returned one step further. All guests are pinned first, and concurrently, because
 * HA will soon migrate its guests back, and a migration runs even a disabled job.
 */
async function advanceAll(cluster: Cluster, failed: PveNode, failovers: readonly Failover[]): Promise<void> {
  const secured = await Promise.allSettled(failovers.map((one) => stopAndPin(cluster, failed, one)));
  for (const [index, failover] of failovers.entries()) {
    let lastError: string | undefined;
    try {
      const outcome = secured[index];
      if (outcome?.status === "rejected") throw outcome.reason;
      await advance(cluster, failed, failover, outcome?.value === true);
    } catch (error) {
      console.error(`guest ${failover.guest}: ${reasonOf(error)}`);
      const isTransient =
        error instanceof UserError && ["E_MEMBER_UNREACHED", "E_PVE_WRITE"].includes(error.code);
      // A node that is still booting has not imported its pools yet.
      if (isTransient || !(await cluster.isOnline(failed.name))) return;
      lastError = reasonOf(error);
    }
    if (lastError !== failover.trouble) await updateFailovers(cluster, [failover], { trouble: lastError });
  }
}

/** Returns whether the guest was still running on the failed node. */
async function stopAndPin(cluster: Cluster, failed: PveNode, failover: Failover): Promise<boolean> {
  const config = await cluster.config();
  const guest = config.homes.has(failover.guest) ? await readSetup(config, failover.guest) : undefined;
  if (guest?.home === failed.name || failover.stage === "saved") return false;
  // During a migration, the process on that node is the migration's other end.
  const mayStop = guest?.settings.get("lock") !== "migrate" && !(await claimsGuest(failed, failover.guest));
  const wasRunning = mayStop && (await stopStray(failed, failover.guest));
  // Flushing in every round would be slow. `isAllSaved` flushes again before anything is rolled back.
  await pin(failed, failover, wasRunning || failover.stage === "away" ? readFlushed : readVolumes);
  return wasRunning;
}

/**
 * Whether a node has a quorum of its own, and owns the guest according to its /etc/pve. SSH works again before the two
 * sides merge, and that /etc/pve may win. If this instance had been stopped by then, the guest would run nowhere.
 */
async function claimsGuest(node: Reader, guest: string): Promise<boolean> {
  const [members = "", guests = ""] = await Promise.all([
    node.text("/etc/pve/.members"),
    node.text(GUEST_LIST),
  ]);
  return (
    parseMembers(members)?.cluster?.quorate === true && parseGuestNumbers(guests)?.get(guest) === node.name
  );
}

async function advance(
  cluster: Cluster,
  failed: PveNode,
  failover: Failover,
  wasRunning: boolean,
): Promise<void> {
  const { guest, stage } = failover;
  const update = (changes: Partial<Failover>) => updateFailovers(cluster, [failover], changes);
  const config = await cluster.config();
  const owner = config.homes.get(guest);
  await protectLeftDisks(config, guest, failed);
  if (owner === failed.name) return closeIfGuestStays(cluster, failed, failover);
  if (wasRunning) return update({ ranTwice: true, endedMs: clock.now() });
  if (stage === "away")
    return update({ stage: "saving", endedMs: failover.endedMs ?? (await lastSignOfLife(failed, failover)) });
  // Until the failed node knows that the guest has moved, it may start the guest again.
  if (!(await cluster.isOnline(failed.name)) || (await readGuestNumbers(failed)).get(guest) !== owner) return;
  // If the guest has been deleted in the meantime, its volumes are set aside where they are.
  const home = owner === undefined ? undefined : await cluster.node(owner);
  if (stage === "saved") return restoreReplication(cluster, config, failover, failed, home);
  // This comes first, because it also proves that the pools of a restored guest's disks have been imported.
  const disks = failover.disks && { disks: await keepOldDisks(config, failed, failover) };
  if (await saveMore(config, failed, home, failover)) return;
  await forgetSavedDisks(cluster, config, guest, failed);
  await update({
    stage: "saved",
    kept: await listSaved(home ? [home, failed] : [failed], failover),
    ...disks,
  });
}

/** For a minute, the command that wrote a record may still be about to reassign or start the guest. */
function isFresh({ takenMs }: Failover): boolean {
  return Math.abs(clock.now() - takenMs) < 60_000;
}

/** Closes the record of a guest that is on the failed node, once nothing is about to move it. */
async function closeIfGuestStays(cluster: Cluster, failed: PveNode, failover: Failover): Promise<void> {
  const { guest, lost } = failover;
  if (isFresh(failover) || !(await cluster.isOnline(lost))) return;
  // Once HA has begun to fence a node, it recovers the guests even if that node returns.
  if (await cluster.ha.isFencing(lost)) return;
  // The list of guests lags up to a second behind HA's own file.
  await clock.sleep(1_500);
  if ((await readGuestNumbers(cluster.here)).get(guest) !== lost) return;
  if (!failover.disks) return close(cluster, failover);
  // A second failover may have restored the guest onto this node, beside the disks that it had there before.
  const disks = await keepOldDisks(await cluster.config(), failed, failover);
  await updateFailovers(cluster, [failover], { disks });
  await close(cluster, { ...failover, stage: "saved", disks });
}

/** Handles the stage "saved". `home` is undefined if the guest has been deleted. */
async function restoreReplication(
  cluster: Cluster,
  config: ClusterConfig,
  failover: Failover,
  failed: PveNode,
  home: PveNode | undefined,
): Promise<void> {
  const job = findJob(config, { guest: failover.guest, target: failed.name });
  // The record that says "saved" has to survive a power failure, because the rollback will.
  await cluster.here.change({ what: "sync", undo: "nothing" }, syncDisk);
  if (failover.kept.length > 0)
    for (const node of await onlineNodesOf(cluster, config, failover))
      await setOriginHolds(node, failover, "hold");
  // The pins then stay, and `close` opens a new record for what has not been saved.
  if (!(await isAllSaved(config, failed, home, failover))) return close(cluster, failover);
  const lastSync = home ? await turnIntoReplicas(config, failed, home, failover, job?.id) : 0;
  await unpin(failed, failover);
  if (home && job && !job.isEnabled) await cluster.replication.reverse(home, job, lastSync);
  // Only the record knows that the guest has yet to be started.
  if (failover.mustStart && failover.kept.length === 0 && isFresh(failover)) return;
  await close(cluster, failover);
}

/** Closes a record and enables the jobs that it paused, unless a replica cannot be compared yet. */
async function close(cluster: Cluster, failover: Failover): Promise<void> {
  const { guest, pools } = failover;
  const readOthers = async () =>
    (await readFailovers(cluster.here)).filter((one) => nameOf(one) !== nameOf(failover));
  const config = await cluster.config();
  const resuming = resumableJobs(config, failover, await readOthers()).map(({ target }) => target);
  const nodes = await onlineNodesOf(cluster, config, failover);
  const home = nodes.find(({ name }) => name === config.homes.get(guest));
  for (const node of nodes.filter((one) => one !== home)) {
    // A third node's replica may be newer than the one that the guest started from, and its job would overwrite it.
    const mustCompare =
      node.name === failover.lost ? await hasHeldPin(node, failover) : resuming.includes(node.name);
    if (mustCompare && (await reconcile(cluster, config, node, guest, pools, failover))?.state === "waiting")
      return;
    if (!mustCompare && node.name === failover.lost) await deletePins(node, failover);
  }
  const others = await readOthers();
  if (home && !others.some((one) => one.guest === guest && isOpen(one))) await deletePins(home, failover);
  if (home) await holdOrigins(home, others, guest);
  await restoreHa(cluster, [failover]);
  const jobs = resumableJobs(await cluster.config(), failover, others).map(({ id }) => id);
  await cluster.replication.setEnabled(jobs, true);
  const hasData = failover.kept.length + oldDisksOf(failover).length > 0;
  await updateFailovers(cluster, [failover], hasData ? { stage: "kept" } : undefined);
}

async function hasHeldPin(node: PveNode, failover: Failover): Promise<boolean> {
  return [...(await readVolumes(node, failover)).values()].some(({ snapshots }) => snapshots.some(isHeldPin));
}

/** Logs in to the nodes that have the guest or a replica of it, except those that are offline. */
async function onlineNodesOf(
  cluster: Cluster,
  config: ClusterConfig,
  failover: Failover,
): Promise<PveNode[]> {
  const nodes = nodesWithVolumes(config, failover).map(async (name) =>
    (await cluster.isOnline(name)) ? [await cluster.node(name)] : [],
  );
  return (await Promise.all(nodes)).flat();
}

/** Returns the jobs that a failover has paused, except those that involve a node for which one of `records` waits. */
export function resumableJobs(
  config: Pick<ClusterConfig, "jobs" | "homes">,
  { guest, jobs }: Failover,
  records: readonly Failover[],
): ReplicationJob[] {
  const awaited = records.filter((one) => one.guest === guest && isOpen(one)).map(({ lost }) => lost);
  return jobsOf(config, guest)
    .filter(({ id, isEnabled }) => jobs.includes(id) && !isEnabled)
    .filter(({ source = "", target }) => !awaited.includes(target) && !awaited.includes(source));
}

/**
 * Resumes replication to third nodes while the failed node is away, except to one whose replica is newer than the one
 * that the guest started from.
 */
async function resumeOtherJobs(cluster: Cluster, config: ClusterConfig, failover: Failover): Promise<void> {
  const read = async (name = "") => readVolumes(await cluster.node(name), failover);
  for (const { id, source, target } of resumableJobs(config, failover, await readFailovers(cluster.here))) {
    if (!(await cluster.isOnline(target))) continue;
    try {
      const [live, volumes] = await Promise.all([read(source), read(target)]);
      const replicas = [...volumes.values()].filter(
        ({ name, snapshots }) => live.has(name) && snapshots.length > 0,
      );
      if (!replicas.every((replica) => isUnchangedReplica(live.get(replica.name), replica, () => false)))
        continue;
      await holdOrigins(await cluster.node(source ?? ""), await readFailovers(cluster.here), failover.guest);
      await cluster.replication.setEnabled([id], true);
    } catch (error) {
      console.error(`job ${id}: ${reasonOf(error)}`);
    }
  }
}
