/**
 * Makes a version of a guest live, for a restore, a failover and `failback --undo` alike. A record in /etc/pve
 * (`DataSwitch`) goes through these stages, and a second run continues from the one that it finds:
 *
 *   planned    The guest still runs. Saved data is brought to its node. Another request may replace this one.
 *   switching  It is off and locked, and its jobs are paused, so that nothing starts or replicates disks from two histories.
 *   switched   It is started again, and its replicas are brought up to date.
 *
 * A restore that discards the present state deletes it during "switching", and only then fetches the point.
 */

import { beginExchange, beginSwitch, endExchange, endSwitch, markDiscarded } from "../activity/pauses.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { RoomError } from "../cluster/storages/space.ts";
import { obstacleOf, reasonOf, UserError } from "../errors.ts";
import { settleCards } from "../guest-network/rewire.ts";
import { waitFor } from "../host/run.ts";
import type { StepResult } from "../host/step.ts";
import { startupOf } from "../pve/guests/config.ts";
import { type GuestSetup, readSetup } from "../pve/guests/guest.ts";
import type { PveNode } from "../pve/nodes.ts";
import { syncNode } from "../pve/publish-address.ts";
import { recordDecisions } from "../quorum/splits/decisions.ts";
import { keepCopy } from "../quorum/splits/periods.ts";
import { changeSettings } from "../state/records/adjustments.ts";
import { readFailovers } from "../state/records/failover-file.ts";
import { nameOf } from "../state/records/failovers.ts";
import { deleteSavedConfig } from "../state/records/saved-configs.ts";
import type { DataSwitch, DiskSwitch, RestoreSwitch } from "../state/records/switches.ts";
import { switchFailure, undoCommand } from "../state/records/switches.ts";
import { driver } from "../storage/disks.ts";
import { createCloudInitDrives, readReplicas } from "../versions/outdated.ts";
import { listOwnVolumes, switchVersion } from "../versions/switch.ts";
import { assertSwitchFits, makeRoomForSwitch, withWaysOn } from "../versions/switch-room.ts";

/** Takes the record to the stage "switched". The guest is off afterwards. */
export async function switchDisks(
  cluster: Cluster,
  change: RestoreSwitch,
  onProgress: (message: string) => void,
): Promise<void> {
  const node = await cluster.node(change.node);
  const read = async () => readSetup(await cluster.config(), change.guest);
  if (!change.discard) await gather(cluster, change, onProgress);
  else if (change.stage === "planned") {
    await assertSwitchFits(cluster, change);
    await beginSwitch(cluster, change);
  }
  await pauseGuest(cluster, change);
  await assertStillPossible(cluster, await read(), change);
  const guest = await read();
  if (await cluster.guests.isRunning(node, guest)) {
    onProgress("shutting it down");
    await cluster.guests.shutdown(node, guest, { timeoutS: startupOf(guest).downS, force: true });
  }
  const switching = { ...change, stage: "switching" } as const;
  const next = change.discard ? await discardPresent(cluster, switching, onProgress) : switching;
  onProgress("exchanging its disks");
  await makeLive(cluster, next);
}

/** The point arrives only now, because it does not fit beside the present state. Returns the record as it is afterwards. */
async function discardPresent(
  cluster: Cluster,
  change: RestoreSwitch,
  onProgress: (message: string) => void,
): Promise<RestoreSwitch> {
  const node = await cluster.node(change.node);
  const done = { ...change, discard: "done" } as const;
  if (change.discard === "pending") {
    await lockStopped(cluster, node, await readSetup(await cluster.config(), change.guest), change);
    // The record and the lock have to survive a power failure, because the deletion will.
    await syncNode(node);
    onProgress("deleting its present state");
    await driver.discard(cluster, change);
    await markDiscarded(cluster, change);
    await syncNode(node);
  }
  const volumes = await listOwnVolumes(cluster, change);
  // After an interrupted exchange, a volume that is back has the point's data.
  const disks = change.disks.filter(
    ({ volume, origin }) => origin === undefined && volumes.get(volume)?.needsPromotion !== false,
  );
  if (disks.length > 0) await send(cluster, { ...done, disks }, onProgress);
  return done;
}

/** The stage "planned". Without `limitMbit`, the lowest rate of the guest's jobs applies. */
export async function gather(
  cluster: Cluster,
  change: DataSwitch,
  onProgress: (message: string) => void,
  limitMbit?: number,
): Promise<void> {
  if (change.stage !== "planned") return;
  await makeRoomForSwitch(cluster, change);
  await beginSwitch(cluster, change);
  await send(cluster, change, onProgress, limitMbit).catch(async (error: unknown) => {
    // The guest is untouched, so nothing waits to be finished.
    if (error instanceof RoomError && change.kind === "restore") await endSwitch(cluster, change.guest);
    throw error;
  });
}

async function send(
  cluster: Cluster,
  change: DataSwitch,
  onProgress: (message: string) => void,
  limitMbit?: number,
) {
  const limits = (await cluster.replication.jobs(change.guest)).flatMap((job) => job.limitMbit ?? []);
  const rate = limitMbit ?? limits.sort((a, b) => a - b)[0];
  await withWaysOn(cluster, change, () => driver.gather(cluster, change, rate, onProgress));
}

/** A replication run or a pruning may have deleted the point while the plan was waiting for confirmation. */
async function assertStillPossible(
  cluster: Cluster,
  guest: GuestSetup,
  change: RestoreSwitch,
): Promise<void> {
  const volumes = await listOwnVolumes(cluster, change);
  const members = [...(await cluster.config()).members.keys()];
  const others = change.discard ? (await driver.list(cluster, members, [change.guest])).nodes.values() : [];
  const snapshots = [volumes, ...others].flatMap((one) => [...one.values()]).flatMap((one) => one.snapshots);
  const isGone = ({ from, saved }: DiskSwitch) =>
    from !== undefined && !volumes.has(saved) && !snapshots.some(({ guid }) => guid === from);
  const hasBegun = guest.settings.get("lock") === "rollback";
  if (hasBegun || (guest.home === change.node && !change.disks.some(isGone))) return;
  await endExchange(cluster, change, "cancelled");
  throw new UserError("E_NO_POINT", `${change.point} is no longer on the node of ${guest.title}`, {
    likely:
      "it was deleted, a replication run has replaced it, or the guest has moved. The guest keeps its data",
    fix: `choose again: tailmox restore ${change.guest} --list`,
  });
}

/** The guest must be stopped and on `change.node`, and `gather` must have run. It stays stopped. */
export async function makeLive(cluster: Cluster, change: DataSwitch): Promise<void> {
  const node = await cluster.node(change.node);
  const guest = await readSetup(await cluster.config(), change.guest);
  await lockStopped(cluster, node, guest, change);
  await switchVersion(cluster, node, guest, change);
  await setLock(node, guest, undefined);
  await endExchange(cluster, change, "switched");
  await syncNode(node);
}

async function lockStopped(cluster: Cluster, node: PveNode, guest: GuestSetup, change: DataSwitch) {
  await recordDecisions(cluster, [change]);
  const lock = guest.settings.get("lock");
  if (lock !== undefined && (change.stage === "planned" || lock !== "rollback"))
    throw switchFailure(change, "another task has locked it");
  await pauseGuest(cluster, change);
  await setLock(node, guest, "rollback");
  if (await cluster.guests.isRunning(node, guest)) {
    await setLock(node, guest, undefined);
    throw switchFailure(change, "it was started again");
  }
}

/** Records that the switch has begun, and waits until no replication run can change the guest's snapshots. */
async function pauseGuest(cluster: Cluster, change: DataSwitch): Promise<void> {
  const { replication } = cluster;
  const node = await cluster.node(change.node);
  await beginExchange(cluster, change);
  if (!(await waitFor(RUN_MS, 1_000, () => replication.isIdle(node, change.guest, 30))))
    throw switchFailure(change, "a replication run has not ended");
}

const RUN_MS = 10 * 60_000;

function setLock(node: PveNode, guest: GuestSetup, value: string | undefined): Promise<void> {
  return changeSettings(node, guest, `${value ? "lock" : "unlock"} guest ${guest.id}`, () => [
    { key: "lock", value },
  ]);
}

/** What follows the exchange before the guest may start. It can be repeated. */
export async function prepareStart(cluster: Cluster, change: DataSwitch): Promise<StepResult[]> {
  const [config, node, failovers] = await Promise.all([
    cluster.config(),
    cluster.node(change.node),
    readFailovers(cluster.here),
  ]);
  const guest = await readSetup(config, change.guest);
  if (change.source !== undefined && !failovers.some((one) => nameOf(one) === change.source))
    await deleteSavedConfig(cluster.here, change.source);
  await settleCards(cluster, node, guest);
  await createCloudInitDrives(node, guest, await readReplicas(node, config.storages, [guest]));
  // The protection against a run from a failed node has left with the former state.
  for (const record of failovers.filter((one) => one.guest === guest.id && one.stage === "away"))
    await driver.zfsGuard.protect(node, [record], "once");
  const copy = await keepCopy(node).then(
    () => [],
    (error: unknown) => [{ warning: reasonOf(error) }],
  );
  return [...copy, ...(await driver.zfsUpkeep.reserve(node, change))];
}

/** Brings the replicas up to date, and ends the record. An undo throws E_COPY_FAILED where a restore only warns. */
export async function finishSwitch(
  cluster: Cluster,
  change: DataSwitch,
  onProgress: (message: string) => void,
): Promise<StepResult[]> {
  const results: StepResult[] = [];
  for (const job of (await cluster.replication.jobs(change.guest)).filter(({ isEnabled }) => isEnabled)) {
    onProgress(`replicating to ${job.target}`);
    const likely = (await cluster.isOnline(job.target))
      ? await driver.send(cluster, change, job).then(() => undefined, reasonOf)
      : "it is offline";
    if (likely !== undefined && change.kind === "undo") {
      throw new UserError(
        "E_COPY_FAILED",
        `guest ${change.guest} is back on ${change.node} with its original data, but its replica on ${job.target} does not have that data yet`,
        { likely, fix: `correct the cause, then run: ${undoCommand(change)}` },
      );
    }
    const warning = `the replica on ${job.target} is not up to date, and its job will try again (${likely})`;
    results.push(likely === undefined ? `replicated to ${job.target}` : { warning });
  }
  // The timer tries again, and reports what keeps failing.
  await obstacleOf(() => driver.zfsUpkeep.tidy(cluster, change.guest));
  await endSwitch(cluster, change.guest);
  return results;
}
