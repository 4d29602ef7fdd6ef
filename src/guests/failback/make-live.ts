/**
 * Makes saved data a guest's live data, and saves the present state in its place. Saved data is a clone of a snapshot of
 * the guest's volume, so the two only change roles and names, and nothing is copied or rolled back
 * (docs/facts/zfs.md#exchanging-a-volume-and-its-clone):
 *
 *     before   volume: ... origin, present state      kept-OLD: clone of origin, saved changes
 *     after    volume: ... origin, saved changes      kept-NEW: clone of origin, present state
 *
 * The guest is locked and its jobs are paused meanwhile, so that nothing starts or replicates disks from two histories.
 * Each action is derived from ZFS, so a second call finishes an interrupted one. The replicas follow with their next run.
 */

import { dirname } from "node:path/posix";
import { reasonOf, UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import { waitFor } from "../../host/run.ts";
import type { StepResult } from "../../host/step.ts";
import type { Cluster } from "../../pve/cluster.ts";
import { updatePveFile } from "../../pve/files/write.ts";
import { configPath, type GuestSetup, readSetup } from "../../pve/guests/guest.ts";
import { datasetOf, otherPoolsOf, storageOf } from "../../pve/guests/storage.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { syncDisk } from "../../pve/publish-address.ts";
import { changeSettings } from "../../pve/state/adjustments.ts";
import { type Failover, isOpen, nameOf, oldDisksOf } from "../../pve/state/failovers.ts";
import { type DataSwitch, setSwitch, undoCommand } from "../../pve/state/switches.ts";
import { jobPrefix, runTime } from "../../pve/zfs/names.ts";
import { savedName } from "../failover/in-place.ts";
import { findCorrections, hasCorrections, readReplicas, withCorrections } from "../failover/outdated.ts";
import { isPin, readSaved, readVolumes } from "../failover/pins.ts";
import { editRecords, UNDO } from "../failover/records.ts";
import { listSaved } from "../failover/save.ts";
import { isOfJob } from "../failover/unreplicated.ts";
import { READ_ONLY, snapshotSaved } from "./gather.ts";

/**
 * The guest must be stopped and on `change.node`, and `gatherSaved` must have run. It stays stopped.
 * `reserveSpace` and `updateReplica` follow, and may wait until it runs.
 */
export async function makeLive(cluster: Cluster, change: DataSwitch): Promise<void> {
  const { here, replication } = cluster;
  const node = await cluster.node(change.node);
  const guest = await readSetup(await cluster.config(), change.guest);
  const sync = () => node.change({ what: "sync", undo: "nothing" }, syncDisk);
  if (change.stage === "planned" && guest.settings.has("lock"))
    throw failure(change, "another task has locked it");
  await setSwitch(here, guest.id, { ...change, stage: "switching" });
  await replication.setEnabled(change.jobs, false);
  if (!(await waitFor(RUN_MS, 1_000, () => replication.isIdle(node, guest.id, 30))))
    throw failure(change, "a replication run has not ended");
  await setLock(node, guest, "rollback");
  if (await cluster.guests.isRunning(node, guest)) {
    await setLock(node, guest, undefined);
    throw failure(change, "it was started again");
  }
  // The record and the lock have to survive a power failure, because the new names will.
  await sync();
  for (const disk of change.disks) await exchange(node, change, disk);
  await matchConfiguration(cluster, node, guest, change);
  await recordSaved(cluster, node, change);
  await rebaseReplicas(cluster, node, guest, change);
  await setLock(node, guest, undefined);
  await replication.setEnabled(change.jobs, true);
  await setSwitch(here, guest.id, { ...change, stage: "switched" });
  await sync();
}

const RUN_MS = 10 * 60_000;

function setLock(node: PveNode, guest: GuestSetup, value: string | undefined): Promise<void> {
  return changeSettings(node, guest, `${value ? "lock" : "unlock"} guest ${guest.id}`, () => [
    { key: "lock", value },
  ]);
}

async function exchange(node: PveNode, change: DataSwitch, { volume, saved }: DataSwitch["disks"][number]) {
  const { zfs } = node;
  const aside = savedName(change, volume);
  const before = await zfs.datasets([volume, saved]);
  if (before.has(saved)) {
    // The pool need not have room for both reservations.
    if (before.get(volume)?.reserved) await node.zfs.set(volume, { refreservation: "none" });
    if (before.get(saved)?.origin?.startsWith(`${volume}@`)) await zfs.promote(saved);
    if (before.has(volume)) await zfs.rename(volume, aside);
    await zfs.rename(saved, volume);
  }
  const after = await zfs.datasets([volume, aside]);
  const [live, old] = [after.get(volume), after.get(aside)];
  if (!live || !old?.origin?.startsWith(`${volume}@`))
    throw failure(change, `${saved} is missing on ${node.name}`);
  await node.zfs.set(aside, { readonly: "on" });
  await snapshotSaved(node, old);
  const own = await node.zfs.ownProperties(volume);
  for (const name of READ_ONLY.filter((one) => one in own)) await zfs.inherit(volume, name);
  // mount-saved.sh moves the mount point there if the pool is full.
  if (own.mountpoint?.startsWith("/run/")) await zfs.inherit(volume, "mountpoint");
  // Proxmox cannot roll back past a snapshot that it does not know. An origin stays, because it has a clone.
  const origin = old.origin.split("@")[1];
  const pins = live.snapshots.filter((one) => isPin(one) && !one.isHeld && one.name !== origin);
  await zfs.destroySnapshots(
    volume,
    pins.map(({ name }) => name),
  );
}

/** The snapshots of the present state have left with it, and so does the memory that they saved. */
async function matchConfiguration(cluster: Cluster, node: PveNode, guest: GuestSetup, change: DataSwitch) {
  const { storages } = await cluster.config();
  const volumes = await readReplicas(node, storages, [guest]);
  const corrections = findCorrections(guest, volumes);
  if (!hasCorrections(corrections)) return;
  for (const volid of corrections.snapshots.flatMap(
    (name) => guest.sections.get(name)?.get("vmstate") ?? [],
  )) {
    const memory = datasetOf(storageOf(storages, volid), volid);
    if (memory && volumes.datasets.has(memory)) await node.zfs.rename(memory, savedName(change, memory));
  }
  await node.change(
    { what: `match the configuration of guest ${guest.id} to its disks`, undo: UNDO },
    (writer) =>
      updatePveFile(
        writer,
        configPath(guest, node.name),
        (text) => text && withCorrections(text, corrections),
      ),
  );
}

/** Lists the former state like any saved changes, in place of those that are live now. The origins keep their holds. */
async function recordSaved(cluster: Cluster, node: PveNode, change: DataSwitch): Promise<void> {
  const { guest, takenMs, disks } = change;
  const pools = poolsOf(change);
  const scope = { guest, takenMs, pools, otherPools: otherPoolsOf(await cluster.config(), pools) };
  const [kept, aside] = await Promise.all([listSaved([node], scope), readSaved(node, scope)]);
  const record: Failover = {
    ...scope,
    lost: change.writtenOn,
    keeper: node.name,
    copiedMs: change.sinceMs,
    endedMs: clock.now(),
    jobs: [],
    mustStart: false,
    stage: "kept",
    kept,
    failedBack: true,
    isUndone: true,
  };
  const updated = (one: Failover["kept"][number]) => {
    if (disks.some(({ saved }) => saved === one.dataset)) return [];
    // What a later failover saved is now a clone of the former state, and needs the same snapshot of the guest.
    const parent = kept.find(({ dataset }) =>
      aside.get(dataset)?.snapshots.some(({ guid }) => guid === one.origin),
    );
    return parent ? { ...one, origin: parent.origin, snapshot: parent.snapshot } : one;
  };
  await editRecords(cluster, `list the former state of guest ${guest} as saved`, ({ takeovers }) => ({
    takeovers: takeovers
      .filter((one) => nameOf(one) !== nameOf(record))
      .map((one) => ({ ...one, kept: one.kept.flatMap(updated) }))
      .filter(
        (one) => nameOf(one) !== change.source || isOpen(one) || one.kept.length + oldDisksOf(one).length > 0,
      )
      .concat(record),
  }));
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
  const [aside, replicas] = await Promise.all([readSaved(node, scope), readVolumes(target, scope)]);
  const guids = [...aside.values()].flatMap(({ snapshots }) => snapshots.map(({ guid }) => guid));
  for (const { name, snapshots } of replicas.values())
    await target.zfs.releaseHeld(
      name,
      snapshots.filter(({ guid }) => guids.includes(guid)),
    );
  await cluster.replication.run(node, job.id);
}

function poolsOf({ disks }: DataSwitch): string[] {
  return [...new Set(disks.map(({ volume }) => dirname(volume)))];
}

function failure(change: DataSwitch, why: string): UserError {
  return new UserError("E_GUEST_FAILED", `the disks of guest ${change.guest} cannot be exchanged`, {
    likely: why,
    fix: undoCommand(change),
  });
}
