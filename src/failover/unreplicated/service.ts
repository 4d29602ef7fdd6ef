/**
 * The service's work for a node that has failed. It waits for that node, and then takes each record through the stages
 * "away", "saving" and "saved" (../failover.ts), one stage in each round. Here `failed` is the node that the guest has left,
 * and `home` is the node that has it now.
 */

import { resumableJobs, resumeJobs, returnAfterFailover } from "../../activity/pauses.ts";
import { findHindrance, mayBeMigrating } from "../../activity/read.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import { assertNotMoved } from "../../cluster/sites/moved.ts";
import { reasonOf, UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { mapPerNode } from "../../host/limit.ts";
import { hasVolume } from "../../migrate/failback.ts";
import { readGuestNumbers, readOwner } from "../../pve/files/pve-files.ts";
import { findSetup, readSetup } from "../../pve/guests/guest.ts";
import { listRunning, readMembers } from "../../pve/membership.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import { jobsOf, type ReplicationJob } from "../../pve/replication/jobs.ts";
import { hasCurrentFiles } from "../../quorum/splits/current-files.ts";
import { knows, readDecision } from "../../quorum/splits/decisions.ts";
import { listLostPeriods } from "../../quorum/splits/periods.ts";
import { readFailovers, readOpenFailovers, updateFailovers } from "../../state/records/failover-file.ts";
import {
  dueStart,
  type Failover,
  isOpen,
  nameOf,
  nodesWithVolumes,
  willBeStarted,
} from "../../state/records/failovers.ts";
import { isBeingHandedOver } from "../../state/records/migration.ts";
import { deleteSavedConfig } from "../../state/records/saved-configs.ts";
import { driver } from "../../storage/disks.ts";
import { propertiesOf } from "../../storage/properties.ts";
import { returnAdvice, type Sides } from "../../storage/unreplicated.ts";
import { unlessOutOfSpace } from "../../storage-tools/pool.ts";
import { isCloudInitName } from "../../storage-tools/volume-names.ts";
import {
  assertLeftPools,
  forgetSavedDisks,
  locateLeftDisks,
  protectLeftDisks,
} from "../../versions/left-disks.ts";
import { keepOldDisks } from "../../versions/old-disks.ts";
import { rememberIfOff } from "../finish.ts";
import { keepsRunning, leaveRunning, type StopOutcome, stopSecondInstance } from "../instances.ts";
import type { Turn } from "../lock.ts";
import { readRouters, updateRouter } from "../routers.ts";
import { Batch } from "./batch.ts";
import { returnSnapshots, saveThinConfig } from "./own-snapshots.ts";
import { lastSignOfLife, openRecords, reconcile } from "./reconcile.ts";
import { startRound } from "./round.ts";
import { keepWayBack } from "./way-back.ts";

export async function readOwnRecords({ here }: Cluster): Promise<Failover[]> {
  return (await readOpenFailovers(here)).filter((one) => one.serviceNode === here.name);
}

const RETRY_MS = 60_000;
/** An instance that was left running on the failed node has to be stopped soon after the owner starts the guest on its new node. */
const LEFT_RETRY_MS = 15_000;

/** Works on the records of one failed node until all of them are closed, or until the turn is over. */
export async function watchNode({ cluster, isOver }: Turn, name: string): Promise<void> {
  const triedMs = new Map<string, number>();
  const isDue = (key: string, everyMs = RETRY_MS) =>
    clock.monotonic() >= (triedMs.get(key) ?? -everyMs) + everyMs;
  while (!(await isOver())) {
    // This check takes 1.5 s, which is the pause between two rounds.
    if (!(await hasCurrentFiles(cluster))) continue;
    const round = startRound(cluster);
    const open = (await readOwnRecords(cluster)).filter(({ fromNode }) => fromNode === name);
    if (open.length === 0) return;
    const config = await cluster.config();
    const failed = await cluster.node(name).catch(() => undefined);
    if (!config.members.has(name)) {
      const batch = new Batch(round);
      for (const failover of open)
        if (!willBeStarted(failover) && !(await findHindrance(config, "save", { id: failover.guest })))
          await close(round, batch, failover);
      await batch.commit();
    } else if (failed) {
      const due: Failover[] = [];
      for (const one of open) {
        // Nothing can be saved while the guest's node is offline or its restore is interrupted, which may last for weeks.
        const isWaiting =
          one.obstacle ||
          (one.stage !== "away" && (await findHindrance(config, "save", { id: one.guest }))) ||
          !(await cluster.isOnline(config.homes.get(one.guest) ?? name));
        const everyMs = one.obstacle?.kind === "instance runs" ? LEFT_RETRY_MS : RETRY_MS;
        if (isWaiting && !isDue(nameOf(one), everyMs)) continue;
        if (isWaiting) triedMs.set(nameOf(one), clock.monotonic());
        due.push(one);
      }
      await advanceAll(round, name, due);
    } else {
      const due = open.filter((one) => !dueStart(one) && isDue(`jobs ${one.guest}`));
      for (const { guest } of due) triedMs.set(`jobs ${guest}`, clock.monotonic());
      if (due.length > 0) await resumeOtherJobs(round, due);
    }
  }
}

/**
 * Takes each record of a node that has returned one step further. All guests are protected first, and concurrently, because
 * HA will soon migrate its guests back, and a migration runs even a disabled job.
 */
async function advanceAll(cluster: Cluster, lost: string, failovers: readonly Failover[]): Promise<void> {
  const secured = new Set<Failover>();
  const secure: Step = async (batch, failed, failover) => {
    const outcome = await stopAndProtect(cluster, failed, failover);
    if (outcome === "stopped") batch.update(failover, { ranTwice: true });
    const hasEnded =
      outcome === "stopped" || (outcome === "off" && failover.obstacle?.kind === "instance runs");
    if (hasEnded) return batch.update(failover, { endedMs: clock.now(), obstacle: undefined });
    const kind = outcome === "spared" ? "router runs" : outcome === "left" && "instance runs";
    if (kind && kind !== failover.obstacle?.kind) batch.update(failover, { obstacle: { kind } });
    // The step from "away" only records that the node is back, so it is safe while the instance there still runs.
    if (outcome === "off" || (outcome === "running" && failover.stage === "away")) secured.add(failover);
  };
  const step: Step = async (batch, failed, failover) => {
    await advance(cluster, batch, failed, failover);
    if (failover.obstacle) batch.update(failover, { obstacle: undefined });
  };
  await stepAll(cluster, lost, failovers, secure);
  // The transfers come last, because they may take hours.
  for (const stage of ["away", "saved", "saving"])
    await stepAll(
      cluster,
      lost,
      failovers.filter((one) => one.stage === stage && secured.has(one)),
      step,
    );
}

type Step = (batch: Batch, failed: PveNode, failover: Failover) => Promise<void>;

/** Takes a step for each record, and then stores the results and the errors. Guests run concurrently, but the records of one guest do not. */
async function stepAll(
  cluster: Cluster,
  lost: string,
  failovers: readonly Failover[],
  step: Step,
): Promise<void> {
  const batch = new Batch(cluster);
  await mapPerNode([...Map.groupBy(failovers, ({ guest }) => guest).values()], async (own) => {
    for (const failover of own) {
      try {
        await step(batch, await cluster.node(lost), failover);
      } catch (error) {
        console.error(`guest ${failover.guest}: ${reasonOf(error)}`);
        const code = error instanceof UserError ? error.code : undefined;
        const isTransient = code === "E_MEMBER_UNREACHED" || code === "E_PVE_WRITE";
        const kind = code === "E_COPY_ROOM" ? "no space" : "error";
        // A node that is still booting has not imported its pools yet, so an error counts only once corosync sees that node.
        if (!isTransient && (await cluster.isOnline(lost)))
          batch.update(failover, { obstacle: { kind, message: reasonOf(error) } });
      }
    }
  });
  await batch.commit().catch((error: unknown) => console.error(reasonOf(error)));
}

async function stopAndProtect(cluster: Cluster, failed: PveNode, failover: Failover): Promise<StopOutcome> {
  const config = await cluster.config();
  const guest = await findSetup(config, failover.guest);
  if (guest?.home === failed.name || failover.stage === "saved") return "off";
  const mayStop =
    !(await mayBeMigrating(cluster, failed, guest)) && !(await claimsGuest(cluster, failed, failover.guest));
  const outcome = await (mayStop ? stopSecondInstance : leaveRunning)(cluster, failed, failover.guest);
  // Flushing in every round would be slow, and the driver flushes again before anything is rolled back.
  const mayHaveWritten =
    outcome === "stopped" || failover.stage === "away" || failover.obstacle?.kind === "instance runs";
  const how = keepsRunning(outcome) ? "once" : mayHaveWritten ? undefined : "quick";
  // `saveChanges` deals with a pool that has no space for this.
  await driver.zfsGuard.protect(failed, [failover], how).catch(unlessOutOfSpace);
  return outcome;
}

/**
 * Whether `node` may still turn out to own the guest. After a split, SSH works again before /etc/pve has been merged. If
 * the instance on `node` were stopped then, and the merge gave the guest to `node`, the guest would run nowhere.
 */
async function claimsGuest({ here }: Cluster, node: Reader, guest: string): Promise<boolean> {
  const members = await readMembers(node);
  if (!members) return false;
  if ((await listLostPeriods(node)).length > 0) return true;
  if ((await readOwner(node, guest)) !== node.name) return false;
  return (
    members.cluster?.quorate === true ||
    !knows(await readDecision(here, guest), await readDecision(node, guest))
  );
}

async function advance(cluster: Cluster, batch: Batch, failed: PveNode, failover: Failover): Promise<void> {
  const { guest, stage } = failover;
  const update = (changes: Partial<Failover>) => batch.update(failover, changes);
  const config = await cluster.config();
  const owner = config.homes.get(guest);
  if (stage !== "away") await assertLeftPools(config, guest, failed);
  await protectLeftDisks(config, guest, failed);
  if (owner === failed.name) return closeIfGuestStays(cluster, batch, failed, failover);
  if (stage === "away")
    return update({ stage: "saving", endedMs: failover.endedMs ?? (await lastSignOfLife(failed, failover)) });
  // Until the failed node knows that the guest has moved, it may start the guest again.
  if (!(await cluster.isOnline(failed.name)) || (await readOwner(failed, guest)) !== owner) return;
  if (owner !== undefined && config.members.has(owner) && !(await cluster.isOnline(owner))) return;
  if (await findHindrance(config, "save", { id: guest })) return;
  // If the guest has been deleted in the meantime, its volumes are set aside where they are.
  const home = owner === undefined ? undefined : await cluster.node(owner);
  // The next step closes the record, after which the service would no longer start the guest.
  if (stage === "saved" && willBeStarted(failover)) return;
  const sides = { cluster, config, failed, home };
  if (stage === "saved") return restoreReplication(sides, batch, failover);
  // `keepOldDisks` comes first, because it also proves that the pools of a restored guest's disks have been imported.
  let oldDisks: Failover["oldDisks"];
  if (failover.oldDisks) oldDisks = await keepOldDisks(config, failed, failover);
  const onShortage = (shortage: string) => update({ shortage });
  const hasMore = await driver.saveChanges(sides, failover, { transfers: batch.transfers, onShortage });
  if (hasMore) return;
  if (home) await keepWayBack(config, failed, home, failover);
  await forgetSavedDisks(cluster, config, guest, failed);
  const savedDisks = await driver.listSaved(home ? [home, failed] : [failed], failover);
  await saveThinConfig(config, failed, failover, savedDisks);
  update({ stage: "saved", savedDisks, ...(oldDisks && { oldDisks }) });
}

/** Closes the record of a guest that is on the failed node, once nothing is about to move it. */
async function closeIfGuestStays(
  cluster: Cluster,
  batch: Batch,
  failed: PveNode,
  failover: Failover,
): Promise<void> {
  const { guest, fromNode } = failover;
  if (dueStart(failover) || !(await cluster.isOnline(fromNode))) return;
  // Once HA has begun to fence a node, it recovers the guests even if that node returns.
  if (await cluster.ha.isFencing(fromNode)) return;
  // The list of guests lags up to a second behind HA's own file.
  await clock.sleep(1_500);
  // While a router returns to its original node, the record for its copy exists before the guest leaves the copy's node.
  const { members } = await cluster.config();
  const routers = await readRouters(cluster.here);
  if (routers.some((one) => one.guest === guest && one.isReturning && members.has(one.node))) return;
  if ((await readGuestNumbers(cluster.here)).get(guest) !== fromNode) return;
  await returnSnapshots(await cluster.config(), failed, failover);
  if (!failover.oldDisks) {
    // The guest has continued from its own disks. `failedBack` keeps --undo from using what an interrupted save has sent.
    const hasOwnDisks =
      failover.stage !== "saved" && (await driver.listSaved([failed], failover)).length === 0;
    return close(cluster, batch, failover, hasOwnDisks ? { failedBack: true } : undefined);
  }
  await assertNotOnOldDisks(cluster, failed, guest);
  // A second failover may have restored the guest onto this node, beside the disks that it had there before.
  const oldDisks = await keepOldDisks(await cluster.config(), failed, failover);
  await updateFailovers(cluster.here, [failover], { oldDisks });
  await close(cluster, batch, failover, { stage: "saved" });
}

/**
 * The owner may have moved the configuration of a restored guest back by hand, to an instance that was left running. That
 * instance cannot start again, and its disks must not be offered for deletion as saved data.
 */
async function assertNotOnOldDisks(cluster: Cluster, failed: PveNode, id: string): Promise<void> {
  if (!(await listRunning(failed)).includes(id)) return;
  const config = await cluster.config();
  const guest = await readSetup(config, id);
  for (const { volid, storage, isShared } of guest.disks) {
    if (!storage || isShared || isCloudInitName(volid) || (await hasVolume(config, failed, volid))) continue;
    const holder = (await readDecision(cluster.here, id))?.node ?? failed.name;
    const advice =
      holder === failed.name ? "" : `. Its restored disks are on ${holder} (${returnAdvice(guest, holder)})`;
    throw new Error(
      `it still runs there on its former disks, and could not start again, because its configuration names ${volid}${advice}`,
    );
  }
}

/** Turns the failed node's volumes into replicas, and closes the record, whose stage is "saved". */
async function restoreReplication(sides: Sides, batch: Batch, failover: Failover): Promise<void> {
  const { cluster, config, failed } = sides;
  // The record that says "saved" has to survive a power failure, because the rollback will.
  await batch.sync();
  if (failover.savedDisks.length > 0)
    for (const node of await onlineNodesOf(cluster, config, failover))
      await driver.zfsGuard.keepBases(node, [failover]);
  await driver.turnIntoReplica(sides, failover);
  if (failover.savedDisks.length > 0 && (await isProtected(failed, failover))) {
    // A rollback has failed, so the data that was sent looks unreplicated again. With `shortage`, the new record saves it
    // on the failed node, which needs neither a copy nor a rollback.
    const pending = await reconcile(cluster, config, failed, failover.guest, failover.pools, failover);
    const shortage = "the disks there could not be rolled back after an earlier save";
    if (pending?.record) await openRecords(cluster, [{ ...pending.record, shortage }]);
  }
  // If the volumes have stayed protected, `close` opens a new record for what has not been saved.
  await close(cluster, batch, failover);
}

/** Closes a record and enables the jobs that it paused, unless a replica cannot be compared yet. */
async function close(
  cluster: Cluster,
  batch: Batch,
  failover: Failover,
  changes?: Partial<Failover>,
): Promise<void> {
  const { guest, pools } = failover;
  const readOthers = async () =>
    (await readFailovers(cluster.here, guest)).filter((one) => nameOf(one) !== nameOf(failover));
  const config = await cluster.config();
  // An interrupted migration on LVM-thin waits for this record, and `reconcile` would wait for that migration. The targets
  // of thin jobs are therefore not compared then, which is safe because such a job overwrites no disk.
  const isHandedOver = await isBeingHandedOver(cluster.here, guest);
  const resuming = resumableJobs(config, failover, await readOthers())
    .filter(({ kind }) => !(isHandedOver && kind === "thin"))
    .map(({ target }) => target);
  const nodes = await onlineNodesOf(cluster, config, failover);
  const home = nodes.find(({ name }) => name === config.homes.get(guest));
  for (const node of nodes.filter((one) => one !== home)) {
    // Proxmox would run a job on ZFS as soon as it is enabled.
    const isTarget = node.name === failover.fromNode || resuming.includes(node.name);
    if (home && isTarget && jobsOf(config, guest).some(({ kind }) => propertiesOf(kind).hasProxmoxJobs))
      await assertNotMoved(home, node);
    // A third node's replica may be newer than the one that the guest started from, and its job would overwrite it.
    const mustCompare =
      node.name === failover.fromNode ? await isProtected(node, failover) : resuming.includes(node.name);
    const pending = mustCompare ? await reconcile(cluster, config, node, guest, pools, failover) : undefined;
    if (pending?.state === "waiting") return;
    if (pending?.record) await openRecords(cluster, [pending.record]);
    if (!mustCompare && node.name === failover.fromNode) await driver.zfsGuard.release(node, failover);
  }
  const others = await readOthers();
  const isLast = !others.some(isOpen);
  if (home && isLast) await driver.zfsGuard.release(home, failover);
  if (home) await driver.zfsGuard.keepBases(home, others);
  await locateLeftDisks(cluster, config, failover);
  await returnAfterFailover(cluster, [failover]);
  await rememberIfOff(cluster, config, failover);
  if (failover.savedDisks.length === 0 && !failover.oldDisks?.length)
    await deleteSavedConfig(cluster.here, failover);
  if (!config.members.has(failover.fromNode)) await updateRouter(cluster, { guest, node: failover.fromNode });
  // Only the guest's last open record releases the holds on `home`. Any earlier record is therefore closed at once, because
  // two records in one batch would each see an open record, and neither would release them.
  const closing = isLast ? batch : new Batch(cluster);
  if (changes) closing.update(failover, changes);
  closing.close(failover);
  if (!isLast) await closing.commit();
}

async function isProtected(node: PveNode, failover: Failover): Promise<boolean> {
  return [...(await driver.volumesOf(node, failover)).values()].some((one) => one.isProtected);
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

/**
 * Resumes replication to third nodes while the failed node is away, except to one whose replica is newer than the one
 * that the guest started from.
 */
async function resumeOtherJobs(cluster: Cluster, failovers: readonly Failover[]): Promise<void> {
  const readJobs = async () => {
    const [config, records] = [await cluster.config(), await readFailovers(cluster.here)];
    return failovers.flatMap((failover) =>
      resumableJobs(config, failover, records).map((job) => ({ ...job, failover, records })),
    );
  };
  const ready: ReplicationJob[] = [];
  await mapPerNode(await readJobs(), async ({ failover, records, ...job }) => {
    const { id, source = "", target } = job;
    // Once the failed node is back, saving its data is more urgent, so this round ends after one job.
    if ((await cluster.isOnline(failover.fromNode)) && ready.length > 0) return;
    if (!(await cluster.isOnline(target))) return;
    const read = async (name: string) => driver.volumesOf(await cluster.node(name), failover);
    try {
      await assertNotMoved(await cluster.node(source), await cluster.node(target));
      const [live, volumes] = await Promise.all([read(source), read(target)]);
      if ([...live.values()].some((original) => volumes.get(original.name)?.isAheadOf(original))) return;
      const own = records.filter(({ guest }) => guest === failover.guest);
      await driver.zfsGuard.keepBases(await cluster.node(source), own);
      ready.push(job);
    } catch (error) {
      console.error(`job ${id}: ${reasonOf(error)}`);
    }
  });
  // A guest may have moved, or got another record, while the others were compared.
  const ids = (await readJobs())
    .filter(({ id, source }) => ready.some((job) => job.id === id && job.source === source))
    .map(({ id }) => id);
  await resumeJobs(cluster, ids).catch((error: unknown) => console.error(reasonOf(error)));
}
