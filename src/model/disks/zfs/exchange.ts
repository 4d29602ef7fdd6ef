/**
 * Makes saved data a guest's live data, and saves the present state in its place. Saved data is a clone of a snapshot of
 * the guest's volume, so the two only change roles and names, and nothing is copied or rolled back
 * (docs/facts/zfs.md#exchanging-a-volume-and-its-clone):
 *
 *     before   volume: ... origin, present state      kept-OLD: clone of origin, saved changes
 *     after    volume: ... origin, saved changes      kept-NEW: clone of origin, present state
 *
 * For a snapshot, a clone of it takes the place of kept-OLD, and the later snapshots stay with kept-NEW.
 *
 * The guest is locked and its jobs are paused meanwhile, so that nothing starts or replicates disks from two histories.
 * Each action is derived from ZFS, so a second call finishes an interrupted one. The replicas follow with their next run.
 */

import { dirname } from "node:path/posix";
import { reasonOf, UserError } from "../../../errors.ts";
import { clock } from "../../../host/clock.ts";
import { waitFor } from "../../../host/run.ts";
import type { StepResult } from "../../../host/step.ts";
import { type GuestSetup, readSetup } from "../../../pve/guests/guest.ts";
import { otherPoolsOf } from "../../../pve/guests/storage.ts";
import type { PveNode } from "../../../pve/nodes.ts";
import { syncNode } from "../../../pve/publish-address.ts";
import { isSaved } from "../../../storage/volume-names.ts";
import { isBarrier, isOfJob, jobPrefix, ORIGIN_PREFIX, runTime } from "../../../storage/zfs/names.ts";
import { beginExchange, endExchange } from "../../activity/pauses.ts";
import type { Cluster } from "../../cluster.ts";
import { changeSettings } from "../../records/adjustments.ts";
import { editFailovers, readFailovers } from "../../records/failover-file.ts";
import { type FormerState, hasSavedData, isOpen, nameOf, type SavedDisk } from "../../records/failovers.ts";
import { type DataSwitch, undoCommand } from "../../records/switches.ts";
import { savePresentConfig, switchConfig } from "../../versions/switch-config.ts";
import { savedName } from "../names.ts";
import { holdOrigins } from "./barriers.ts";
import { copyProperties, makeWritable, snapshotSaved } from "./gather.ts";
import { findSnapshot, forkOf, readTree, volumeOf } from "./lineage.ts";
import { takeTwin } from "./twins.ts";
import { listSaved, readVolumes } from "./volumes.ts";

/**
 * The guest must be stopped and on `change.node`, and `gatherSaved` must have run. It stays stopped.
 * `reserveSpace` and `updateReplica` follow, and may wait until it runs.
 */
export async function makeLive(cluster: Cluster, change: DataSwitch): Promise<void> {
  const node = await cluster.node(change.node);
  const guest = await readSetup(await cluster.config(), change.guest);
  const lock = guest.settings.get("lock");
  if (lock !== undefined && (change.stage === "planned" || lock !== "rollback"))
    throw failure(change, "another task has locked it");
  await pauseGuest(cluster, change);
  await setLock(node, guest, "rollback");
  if (await cluster.guests.isRunning(node, guest)) {
    await setLock(node, guest, undefined);
    throw failure(change, "it was started again");
  }
  await savePresentConfig(node, guest, change);
  // The record and the lock have to survive a power failure, because the new names will.
  await syncNode(node);
  for (const volume of change.restore?.unswitched ?? []) await saveContent(node, change, volume);
  for (const disk of change.disks) await exchange(node, change, disk);
  await switchConfig(cluster, node, guest, change);
  await recordSaved(cluster, node, change);
  await rebaseReplicas(cluster, node, guest, change);
  await setLock(node, guest, undefined);
  await endExchange(cluster, guest.id, "switched");
  await syncNode(node);
}

/** Records that the switch has begun, and waits until no replication run can change the guest's snapshots. */
export async function pauseGuest(cluster: Cluster, change: DataSwitch): Promise<void> {
  const { replication } = cluster;
  const node = await cluster.node(change.node);
  await beginExchange(cluster, change);
  if (!(await waitFor(RUN_MS, 1_000, () => replication.isIdle(node, change.guest, 30))))
    throw failure(change, "a replication run has not ended");
}

const RUN_MS = 10 * 60_000;

function setLock(node: PveNode, guest: GuestSetup, value: string | undefined): Promise<void> {
  return changeSettings(node, guest, `${value ? "lock" : "unlock"} guest ${guest.id}`, () => [
    { key: "lock", value },
  ]);
}

/** The saved state is complete only with the disks that stay as well. */
async function saveContent(node: PveNode, change: DataSwitch, volume: string): Promise<void> {
  const [aside, name] = [savedName(change, volume), `${ORIGIN_PREFIX}${change.takenMs}`];
  const found = await node.zfs.selected([volume, aside]);
  if (!found.get(volume)?.snapshots.some((one) => one.name === name))
    await node.zfs.snapshot(`${volume}@${name}`);
  if (!found.has(aside)) await node.zfs.clone(`${volume}@${name}`, aside, { readonly: "on" });
  await node.zfs.destroySnapshots(volume, [name]);
}

async function exchange(node: PveNode, change: DataSwitch, disk: DataSwitch["disks"][number]) {
  const { zfs } = node;
  const { volume, saved, origin, from } = disk;
  const aside = savedName(change, volume);
  const read = () => readTree(node, [dirname(volume)], [change.guest]);
  let tree = await read();
  const source = from === undefined ? undefined : findSnapshot(tree, from);
  if (source && !tree.has(saved) && !tree.has(aside)) {
    await zfs.clone(`${source.dataset.name}@${source.snapshot.name}`, saved);
    tree = await read();
  }
  if (tree.has(saved) && tree.has(volume)) {
    if (origin === "") throw failure(change, `${volume} has been created on ${node.name} in the meantime`);
    if (source) await copyProperties(node, volume, saved);
    // The pool need not have room for both reservations.
    if (tree.get(volume)?.reserved) await zfs.set(volume, { refreservation: "none" });
    // Each promotion moves it one level up. Saved data can be a clone of other saved data.
    for (; forkOf(tree, saved, volume); tree = await read()) await zfs.promote(saved);
    await zfs.rename(volume, aside);
  }
  const unused = tree.get(saved);
  if (unused) {
    await takeTwin(node, unused, change.restore?.snapshot);
    await zfs.rename(saved, volume);
  }
  tree = await read();
  const [live, old] = [tree.get(volume), tree.get(aside)];
  if (!live || (origin !== "" && !old?.origin?.startsWith(`${volume}@`)))
    throw failure(change, `${saved} is missing on ${node.name}`);
  await makeWritable(node, volume);
  if (!old) return;
  await zfs.set(aside, { readonly: "on" });
  await snapshotSaved(node, old);
  // No job can reach these snapshots any more.
  await zfs.releaseHeld(aside, old.snapshots);
  // Proxmox cannot roll back past a snapshot that it does not know. One that has a clone stays until that is gone.
  const pins = live.snapshots.filter(
    (one) => isBarrier(one) && !one.isHeld && !old.origin?.endsWith(`@${one.name}`),
  );
  await zfs.destroySnapshots(
    volume,
    pins.map(({ name }) => name),
  );
}

/** Lists the former state like any saved changes, in place of those that are live now. */
async function recordSaved(cluster: Cluster, node: PveNode, change: DataSwitch): Promise<void> {
  const { guest, takenMs, disks, restore } = change;
  const pools = poolsOf(change);
  const scope = { guest, takenMs, pools, otherPools: otherPoolsOf(await cluster.config(), pools) };
  const [savedDisks, tree] = await Promise.all([
    listSaved([node], scope),
    readTree(node, [...pools, ...scope.otherPools], [guest]),
  ]);
  const record: FormerState = {
    ...scope,
    fromNode: change.writtenOn,
    serviceNode: node.name,
    copiedMs: change.sinceMs,
    endedMs: clock.now(),
    // The owner has just chosen to leave this state, so it is no finding that needs attention.
    ...(restore ? { stage: "inspected", cause: "restore" } : { stage: "closed", cause: "undo" }),
    savedDisks,
  };
  // The promotions have changed where the other saved data branches off the guest's volumes.
  const updated = (one: SavedDisk) => {
    if (disks.some(({ saved }) => saved === one.dataset)) return [];
    if (one.node !== node.name || !pools.includes(dirname(one.dataset))) return one;
    const dataset = tree.get(one.dataset);
    const fork = forkOf(tree, one.dataset, volumeOf(one.dataset));
    return dataset ? { ...one, bytes: dataset.used, ...(fork && { origin: fork.guid }) } : [];
  };
  await editFailovers(cluster.here, `list the former state of guest ${guest} as saved`, (all) =>
    all
      .filter((one) => nameOf(one) !== nameOf(record))
      .map((one) =>
        one.guest === guest && !isOpen(one) ? { ...one, savedDisks: one.savedDisks.flatMap(updated) } : one,
      )
      .filter((one) => nameOf(one) !== change.source || isOpen(one) || hasSavedData(one))
      .concat(record),
  );
  await holdOrigins(node, await readFailovers(cluster.here, guest));
}

/**
 * A job that still looked for its last snapshot would find it on the replica alone, and would then ignore the older ones
 * there (docs/facts/zfs.md#exchanging-a-volume-and-its-clone).
 */
async function rebaseReplicas(cluster: Cluster, node: PveNode, { pools }: GuestSetup, change: DataSwitch) {
  const scope = { guest: change.guest, pools: [], otherPools: [...pools] };
  const live = [...(await readVolumes(node, scope)).values()].filter(({ snapshots }) =>
    snapshots.some(isOfJob),
  );
  for (const job of await cluster.replication.jobs(change.guest)) {
    // The guest must not stay locked because a replica is offline. Without a time, the job finds its base itself.
    const replicas = await cluster
      .node(job.target)
      .then((one) => readVolumes(one, scope))
      .catch(() => undefined);
    const runs = live.map(({ name, snapshots }) =>
      snapshots
        .filter(({ guid }) => replicas?.get(name)?.snapshots.some((one) => one.guid === guid))
        .filter((one) => one.name.startsWith(jobPrefix(job.id)))
        .map(runTime),
    );
    const lastSync = Math.max(0, ...runs.flat().filter((time) => runs.every((own) => own.includes(time))));
    await cluster.replication.reverse(node, job, lastSync);
  }
}

/** Reserves the space of thick volumes again. This is apart from `makeLive`, so that a full pool keeps no guest locked. */
export async function reserveSpace(node: PveNode, { disks }: DataSwitch): Promise<StepResult[]> {
  const warnings: StepResult[] = [];
  for (const { volume } of disks.filter(({ isThick }) => isThick)) {
    await node.zfs.set(volume, { refreservation: "auto" }).catch((error: unknown) =>
      warnings.push({
        warning: `a disk is thin provisioned now (${reasonOf(error)}). Fix, on ${node.name}: zfs set refreservation=auto ${volume}`,
      }),
    );
  }
  return warnings;
}

/** Sends the live data to a replica. Holds on snapshots that have left with the former state would make that fail. */
export async function updateReplica(
  cluster: Cluster,
  change: DataSwitch,
  job: { id: string; target: string },
) {
  const [node, target] = await Promise.all([cluster.node(change.node), cluster.node(job.target)]);
  const scope = { ...change, pools: poolsOf(change) };
  const [tree, replicas] = await Promise.all([
    readTree(node, scope.pools, [change.guest]),
    readVolumes(target, scope),
  ]);
  const aside = [...tree.values()].filter(({ name }) => isSaved(name));
  const guids = aside.flatMap(({ snapshots }) => snapshots.map(({ guid }) => guid));
  for (const { name, snapshots } of replicas.values())
    await target.zfs.releaseHeld(
      name,
      snapshots.filter(({ guid }) => guids.includes(guid)),
    );
  // The first call keeps a base that the run would delete, and the second holds those that the run has brought.
  const failovers = await readFailovers(cluster.here, change.guest);
  await holdOrigins(target, failovers);
  await cluster.replication.run(node, job.id);
  await holdOrigins(target, failovers);
}

export function poolsOf({ disks, restore }: DataSwitch): string[] {
  return [...new Set([...disks.map(({ volume }) => volume), ...(restore?.unswitched ?? [])].map(dirname))];
}

function failure(change: DataSwitch, why: string): UserError {
  return new UserError("E_GUEST_FAILED", `the disks of guest ${change.guest} cannot be exchanged`, {
    likely: why,
    fix: undoCommand(change),
  });
}
