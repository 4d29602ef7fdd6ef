/**
 * Gives a router back to the node on which it was found running. That node has just lost the router's configuration, so
 * its own tailmox-compare.service does this at once. src/start-guests/stranded-routers.ts covers a reboot before that.
 *
 * 1. The router's record gets `isReturning`, which keeps its failover records open.
 * 2. As after a split, a failover record is opened for the other instance, and the jobs are paused.
 * 3. The configuration returns as it was. The running router is not touched.
 * 4. The router's record ends. The failover service stops the other instance and saves its data.
 *
 * Every step can be repeated. `failback --undo` returns any other guest that still runs in the same way.
 */

import { explain } from "../activity/activity.ts";
import { takeFromHa } from "../activity/pauses.ts";
import { isMigratingWith } from "../activity/read.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { hasConflict } from "../config-merge/conflicts.ts";
import { withoutTaskLock } from "../config-merge/guest-config.ts";
import { reasonOf } from "../errors.ts";
import { settleCards } from "../guest-network/rewire.ts";
import { backupPath } from "../host/host.ts";
import { because } from "../host/unattended.ts";
import { endFailback } from "../migrate/failback.ts";
import { readPveFile } from "../pve/files/pve-files.ts";
import { movePveFile, updatePveFile } from "../pve/files/write.ts";
import { configPath, findSetup, type GuestSetup, setupOf } from "../pve/guests/guest.ts";
import { isSameGuest } from "../pve/guests/identity.ts";
import { readGuestProcesses } from "../pve/guests/processes.ts";
import { syncNode } from "../pve/publish-address.ts";
import { recordDecisions } from "../quorum/splits/decisions.ts";
import { recordStaleInstance } from "../quorum/splits/stale-instance.ts";
import { isRecordOf, readAdjustments } from "../state/records/adjustments.ts";
import { readOpenFailovers, UNDO, updateFailovers } from "../state/records/failover-file.ts";
import { dueStart, willBeStarted } from "../state/records/failovers.ts";
import type { HeldGuest } from "../state/records/holds.ts";
import type { RouterRecord } from "../state/records/routers.ts";
import { readRestores } from "./from-backup/restore.ts";
import { isRouterOf, readRouters, updateRouter } from "./routers.ts";
import { endStarts } from "./start.ts";

/** Returns this node's routers that need another pass. /etc/pve must be current. */
export async function returnRouters(cluster: Cluster): Promise<HeldGuest[]> {
  const held: HeldGuest[] = [];
  for (const router of await readOwnRouters(cluster)) {
    const about = { guest: router.guest, isOwn: false };
    try {
      const reason = await because("it still runs there, and the owner has confirmed its return", () =>
        returnRouter(cluster, router),
      );
      if (reason) held.push({ ...about, state: "waiting", reason });
    } catch (error) {
      console.error(`guest ${router.guest}: ${reasonOf(error)}`);
      held.push({ ...about, state: "failed", reason: reasonOf(error) });
    }
  }
  return held;
}

export async function readOwnRouters({ here }: Cluster): Promise<RouterRecord[]> {
  return (await readRouters(here)).filter(({ node }) => node === here.name);
}

/** Returns what it is waiting for, if anything. */
async function returnRouter(cluster: Cluster, router: RouterRecord): Promise<string | undefined> {
  const { here } = cluster;
  const { guest: id, isReturning } = router;
  const runs = (await readGuestProcesses(here)).some((one) => one.id === id);
  const isBack = (await cluster.config()).homes.get(id) === here.name;
  // The owner's consent ends with the failover, and until then a slow start or a boot may still produce a process.
  const isFailedOver = (await readOpenFailovers(cluster.here, id)).some(
    ({ fromNode }) => fromNode === here.name,
  );
  if (isFailedOver && (isBack ? !isReturning : !runs)) return "its failover has not ended yet";
  if (isBack && isReturning) await finish(cluster, router);
  else if (!isBack && runs && (isFailedOver || isReturning)) {
    const obstacle = await findObstacle(cluster, router);
    if (obstacle) return obstacle.why;
    await updateRouter(cluster, router, { isReturning: true });
    await takeBack(cluster, router);
    await finish(cluster, router);
  }
  await updateRouter(cluster, router);
  return undefined;
}

/** The guest as it runs on the router's node, and as the cluster has it, unless it has been deleted. */
async function readInstances(cluster: Cluster, { guest: id, tool, node, config: text }: RouterRecord) {
  const config = await cluster.config();
  return {
    own: setupOf({ id, tool, home: node, ha: undefined }, text, config.storages),
    other: await findSetup(config, id),
  };
}

/** Why a router that runs on its node cannot return to it now. */
export async function findObstacle(cluster: Cluster, router: RouterRecord) {
  const { guest: id, node } = router;
  const { own, other } = await readInstances(cluster, router);
  if (!other || other.home === node) return undefined;
  const { home, tool } = other;
  if (await hasConflict(cluster.here, id)) return { why: "two guests have this VMID", fix: "tailmox doctor" };
  const isSame =
    (tool === own.tool && isSameGuest(own, other)) ||
    (await readAdjustments(cluster.here)).some((one) => one.node === node && isRecordOf(one, other));
  if (await isBeingStarted(cluster, other))
    return {
      why: `its failover to ${home} has not finished`,
      fix: `on ${home}: tailmox failover ${node} ${id}`,
    };
  if (!isSame)
    return {
      why: `another guest on ${home} has its VMID now`,
      fix: `clone that guest to a free VMID, and then delete guest ${id} on ${home}`,
    };
  if (!(await cluster.isOnline(home))) return undefined;
  // The owner has chosen this instance, so the lock of a migration that has died does not count.
  if (
    (await cluster.isOnline(node)) &&
    (await isMigratingWith(cluster, await cluster.node(node), other).catch(() => true))
  )
    return explain({ kind: "rewriting", lock: "migrate" }, other);
  const there = await cluster.node(home);
  const runsThere = (await readGuestProcesses(there)).some((one) => one.id === id);
  // On one LAN, either instance may be the one that has the uplink.
  if (!runsThere || !(await isRouterOf(cluster, there, id))) return undefined;
  return {
    why: `it is also the router of ${home}, and tailmox cannot tell which instance has the uplink`,
    fix: `while you are on their LAN, shut down the instance that you do not want. For the one on ${home}: ${tool} shutdown ${id}`,
  };
}

/** A failover goes on changing the configuration until it has started the guest, or until its live restore has ended. */
async function isBeingStarted(cluster: Cluster, { id, home }: GuestSetup): Promise<boolean> {
  if (!(await cluster.isOnline(home))) return false;
  for (const record of await readOpenFailovers(cluster.here, id))
    if (willBeStarted(record) && !record.start?.error && (await cluster.isOnline(record.serviceNode)))
      return true;
  return (await readRestores(cluster)).some((one) => one.guest === id && one.node === home && one.live);
}

/** Steps 2 and 3. Any node can take them, but the failover service must not close the new record in between. */
export async function takeBack(cluster: Cluster, router: RouterRecord): Promise<void> {
  const { here } = cluster;
  const { own, other } = await readInstances(cluster, router);
  const open = await readOpenFailovers(cluster.here, own.id);
  await endStarts(cluster, open.filter(dueStart));
  if (other) {
    const sinceMs = open[0]?.takenMs;
    await recordStaleInstance(cluster, {
      winner: own,
      loser: other,
      sinceMs,
      mustStart: false,
      haState: other.ha,
    });
    await takeFromHa(cluster, [other]);
  }
  await recordDecisions(cluster, [{ ...router, isWithdrawal: !(await cluster.isOnline(router.node)) }]);
  const [to, text] = [configPath(own, own.home), withoutTaskLock(router.config, undefined)];
  const action = { verb: "move", object: own.title } as const;
  await here.change({ what: `keep ${own.title} on ${own.home}`, undo: UNDO, action }, async (writer) => {
    if (!other) {
      await updatePveFile(writer, to, (present) => present ?? text);
      return;
    }
    const from = configPath(other, other.home);
    const replaced = await readPveFile(writer, from);
    if (replaced && replaced !== text) await writer.write(backupPath(`${own.id}.conf`), replaced, 0o600);
    await movePveFile(writer, from, to, () => text);
  });
}

async function finish(cluster: Cluster, router: RouterRecord): Promise<void> {
  const { here } = cluster;
  const { own } = await readInstances(cluster, router);
  await syncNode(here);
  await cluster.guests.hasArrived(own.id, here.name);
  await settleCards(cluster, here, own);
  await endFailback(cluster, { guest: own, target: here, failback: { changes: [], warnings: [] } });
  const stalled = (await readOpenFailovers(cluster.here, own.id)).filter(({ obstacle }) => obstacle);
  await updateFailovers(cluster.here, stalled, { obstacle: undefined });
  console.log(`${own.title} still runs on ${here.name}, and has returned to it`);
}
