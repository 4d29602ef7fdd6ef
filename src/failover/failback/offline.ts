/**
 * `failback --undo` while the original node has not returned. Its volumes are as the guest left them, so no data moves:
 *
 * 1. The copy is shut down, and its volumes are protected.
 * 2. A record for the copy, the paused jobs and the decision precede the move of the configuration (`takeBack`).
 * 3. When the node returns, both versions of /etc/pve have the guest there, and the failover service saves the copy's data.
 *
 * Every step can be repeated. The records of the original settings end last, so that a second run finds the guest.
 */

import { readPauses, takeFromHa, wantedHaState } from "../../activity/pauses.ts";
import { findHindrance } from "../../activity/read.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import { about, type Remark, sayOnce } from "../../cluster/guests/remarks.ts";
import { UserError } from "../../errors.ts";
import { settleCards } from "../../guest-network/rewire.ts";
import { assertUnmasked } from "../../host/mask.ts";
import { programSteps } from "../../host/program.ts";
import { startService } from "../../host/service.ts";
import { joinResults, type Step } from "../../host/step.ts";
import { endRecords } from "../../migrate/failback.ts";
import { snapshotNames, startupOf } from "../../pve/guests/config.ts";
import { withoutSnapshots } from "../../pve/guests/edit-config.ts";
import { type GuestSetup, readSetup } from "../../pve/guests/guest.ts";
import { lacksQuorum } from "../../pve/membership.ts";
import { readDecision } from "../../quorum/splits/decisions.ts";
import { onlineNodes } from "../../quorum/splits/online.ts";
import { readAdjustments } from "../../state/records/adjustments.ts";
import { readFailovers, readOpenFailovers, updateFailovers } from "../../state/records/failover-file.ts";
import { dueStart, type Failover } from "../../state/records/failovers.ts";
import type { RouterRecord } from "../../state/records/routers.ts";
import { driver } from "../../storage/disks.ts";
import { unlessOutOfSpace } from "../../storage-tools/pool.ts";
import { lockForCommand, releaseRecords } from "../lock.ts";
import { findObstacle, takeBack } from "../return-router.ts";
import { isSameRouter, readRouters, updateRouter } from "../routers.ts";
import { SERVICE } from "../service-unit.ts";
import { endStarts } from "../start.ts";
import { syncAll } from "../steps.ts";
import type { Returning, Staying } from "./find.ts";
import { readOriginalConfig } from "./original-config.ts";
import { type FailbackPlan, formatRoute, type Move } from "./plan.ts";

/** Plans for those of these guests whose original node has been offline ever since their failover. */
export async function planOffline(cluster: Cluster, returning: readonly Returning[]): Promise<FailbackPlan> {
  const moves: Move[] = [];
  const staying: Staying[] = [];
  const losses: Remark[] = [];
  for (const one of returning) {
    const record = await findAwaited(cluster, one);
    if (!record || !(await canContinue(cluster, one, record))) continue;
    const original = await readOriginal(cluster, one, record);
    const obstacle = (await findRefusal(cluster, one, record)) ?? (await findObstacle(cluster, original));
    if (obstacle) staying.push({ guest: one.guest.id, ...obstacle });
    else {
      moves.push({ ...one, way: "off", isOffline: true, step: giveBackStep(cluster, one, original) });
      losses.push(...formatLosses(one, record));
    }
  }
  if (moves.length > 0) await assertUnmasked(cluster.here, [SERVICE.unit]);
  const before = moves.length > 0 ? await programSteps(cluster.here) : [];
  // The copies are shut down in the reverse of their start order.
  return { before, after: [], moves: moves.reverse(), staying, losses: sayOnce(losses) };
}

/** After the stage "away", the volumes on the original node may no longer have its data. */
async function findAwaited(cluster: Cluster, { guest, target }: Returning): Promise<Failover | undefined> {
  if (!(await cluster.config()).members.has(target) || (await cluster.isOnline(target))) return undefined;
  return (await readOpenFailovers(cluster.here, guest.id)).find(
    (one) => one.fromNode === target && one.stage === "away",
  );
}

/** A guest that is on the target already is left from an interrupted undo only if the last decision names that node. */
async function canContinue(cluster: Cluster, { guest, target }: Returning, record: Failover) {
  if (guest.home !== target) return cluster.isOnline(guest.home);
  return !dueStart(record) && (await readDecision(cluster.here, guest.id))?.node === target;
}

async function findRefusal(cluster: Cluster, { guest, target }: Returning, { serviceNode }: Failover) {
  const { here } = cluster;
  const { id, home, disks } = guest;
  const again = "then run the same command again";
  if (await lacksQuorum(here))
    return { why: `${here.name} has no quorum`, fix: `run tailmox recover, ${again}` };
  // The node that ran the failover may have met `target` in another partition, which this /etc/pve would not show.
  if (home !== target && !(await cluster.isOnline(serviceNode)))
    return {
      why: `${serviceNode}, which ran its failover, is offline too, and may have turned the disks on ${target} into replicas`,
      fix: `wait until ${serviceNode} or ${target} is back, ${again}`,
    };
  const shared = disks.find(({ isShared }) => isShared);
  if (shared)
    return {
      why: `${shared.volid} is on shared storage, which has no state from before the failover`,
      fix: `once ${target} is online, to fail back with its present data: tailmox failback ${target} ${id}`,
    };
  const busy = await findHindrance(await cluster.config(), "undo", guest, {
    except: (one) => "failover" in one,
  });
  return busy && { why: busy.why, fix: busy.fix };
}

async function readOriginal(
  { here }: Cluster,
  { guest, target }: Returning,
  record: Failover,
): Promise<RouterRecord> {
  const id = { guest: guest.id, node: target };
  const router = (await readRouters(here)).find((one) => isSameRouter(one, id));
  if (router) return router;
  const text = await readOriginalConfig(here, await readAdjustments(here), guest, target);
  return { ...id, tool: guest.tool, config: withoutSnapshots(text, laterSnapshots(guest, record)) };
}

function laterSnapshots(guest: GuestSetup, { takenMs }: Failover): string[] {
  return snapshotNames(guest).filter(
    (name) => 1000 * Number(guest.sections.get(name)?.get("snaptime")) > takenMs,
  );
}

function formatLosses({ guest, target }: Returning, record: Failover): Remark[] {
  const { title, home } = guest;
  if (home === target) return [`This finishes the interrupted --undo of ${title}.`];
  return [
    about(
      guest,
      (who) =>
        `!! ${target} is offline, so tailmox cannot see whether ${who} runs there. If it does not, it is unavailable until ${target} is back.`,
    ),
    about(
      guest,
      (who) =>
        `!! ${who} continues with the data and settings that it has on ${target}. What it has written on ${home} stays there, and is saved when ${target} returns. Its replication is paused until then.`,
    ),
    ...laterSnapshots(guest, record).map(
      (name) =>
        `!! Snapshot ${name} of ${title} is from after the failover. It leaves the guest, and stays in the saved data.`,
    ),
  ];
}

function giveBackStep(cluster: Cluster, returning: Returning, original: RouterRecord): Step {
  const { guest, target } = returning;
  const hasMoved = guest.home === target;
  const work = hasMoved
    ? "end the records of its failover"
    : `shut it down, or power it off after ${startupOf(guest).downS} s, and reassign it`;
  return {
    name: `guest ${guest.id}`,
    title: `${formatRoute(returning)}: ${work}`,
    usually: "usually under 1 min",
    async do(here, onProgress) {
      if (!hasMoved) {
        onProgress("shutting it down");
        await retireCopy(cluster, returning);
        // The service would close the copy's record while the guest is still on the copy's node.
        await lockForCommand(here, [target], [], onProgress);
        await startService(here, SERVICE);
        await assertStillAway(cluster, returning);
        await takeBack(cluster, original);
        await cluster.guests.hasArrived(guest.id, target);
        await releaseRecords(here, [target]);
      }
      // This writes only to /etc/pve, which any node can do for the offline one.
      await settleCards(cluster, { ...here, name: target }, guest);
      await updateRouter(cluster, original);
      await endRecords(cluster, await readSetup(await cluster.config(), guest.id));
      return joinResults(`belongs to ${target} again`, ...(await syncAll(await onlineNodes(cluster))));
    },
  };
}

async function retireCopy(cluster: Cluster, returning: Returning): Promise<void> {
  const record = await assertStillAway(cluster, returning);
  const { id, home } = returning.guest;
  await endStarts(cluster, (await readFailovers(cluster.here, id)).filter(dueStart));
  const [guest, node] = [await readSetup(await cluster.config(), id), await cluster.node(home)];
  // HA would recover the guest from its offline node. It gets the guest back when that node's record closes.
  const ha = wantedHaState(guest, (await readPauses(await cluster.config())).all) ?? record.haState;
  await updateFailovers(cluster.here, [record], { haState: ha });
  await takeFromHa(cluster, [{ id, ha }]);
  // The timer clears `isBeingUndone` for a guest that runs, so it is set only just before the shutdown.
  await updateFailovers(cluster.here, [record], { isBeingUndone: true });
  if (await cluster.guests.isRunning(node, guest))
    await cluster.guests.shutdown(node, guest, { timeoutS: startupOf(guest).downS, force: true });
  if (await cluster.guests.isRunning(node, guest)) throw outdated(returning, `it still runs on ${home}`);
  await driver.zfsGuard.protect(node, [{ guest: id, pools: [...guest.pools] }]).catch(unlessOutOfSpace);
}

async function assertStillAway(cluster: Cluster, returning: Returning): Promise<Failover> {
  const { guest, target } = returning;
  const record = await findAwaited(cluster, returning);
  if (!record) throw outdated(returning, `${target} has just returned`);
  if ((await cluster.config()).homes.get(guest.id) !== guest.home)
    throw outdated(returning, `it has left ${guest.home}`);
  return record;
}

function outdated({ guest }: Returning, likely: string): UserError {
  return new UserError("E_GUEST_FAILED", `the failover of ${guest.title} has not been undone`, {
    likely,
    fix: "run the same command again. tailmox doctor shows whether the guest runs",
  });
}
