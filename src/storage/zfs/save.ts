import { dirname } from "node:path/posix";
import { clock } from "../../host/clock.ts";
import { parseGuestConfig, snapshotNames } from "../../pve/guests/config.ts";
import { readSetup } from "../../pve/guests/guest.ts";
import { datasetsIn } from "../../pve/guests/storage.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import { findJob, jobsOf } from "../../pve/replication/jobs.ts";
import { isLarge } from "../../space/churn.ts";
import type { Failover } from "../../state/records/failovers.ts";
import { readSavedConfig } from "../../state/records/saved-configs.ts";
import { SNAPSHOT_BYTES, unlessOutOfSpace } from "../../storage-tools/pool.ts";
import { isCloudInitName, isSaved } from "../../storage-tools/volume-names.ts";
import { hasChangedData } from "../../storage-tools/zfs/changed.ts";
import {
  commonSnapshot,
  extraSnapshots,
  missingStreams,
  sharedSnapshots,
  unsentBytes,
  writtenSince,
} from "../../storage-tools/zfs/compare.ts";
import type { Dataset, Snapshot } from "../../storage-tools/zfs/datasets.ts";
import { readSnapshotUses, type SnapshotUse } from "../../storage-tools/zfs/dependents.ts";
import { isBarrier, isOfJob } from "../../storage-tools/zfs/names.ts";
import { savedName } from "../names.ts";
import { type SaveOptions, type Sides, whyStranded, withoutLeftDisks } from "../unreplicated.ts";
import { addBarriers, isBehindBarrier, readFlushed } from "./barriers.ts";
import { mustSetAside, readAttached } from "./compare.ts";
import { readSetAside, rebuildReplicas, renameVolume, setAside } from "./in-place.ts";
import { lastCommonRun } from "./lineage.ts";
import { readPoolsOf } from "./list.ts";
import { sendIfItFits } from "./send.ts";
import { POSTPONED_MS } from "./upkeep/postpone.ts";
import { readSaved, readVolumes } from "./volumes.ts";

export async function saveChanges(sides: Sides, failover: Failover, options: SaveOptions): Promise<boolean> {
  if (await saveMore(sides, failover, options)) return true;
  await saveUnchangedDisks(sides, failover);
  return false;
}

/**
 * Sends changes to a clone on `home`. A volume that shares no snapshot with that node is renamed where it is, so that no
 * job can touch it. Changes that do not fit stay where they are as well (in-place.ts).
 */
async function saveMore({ config, failed, home }: Sides, failover: Failover, options: SaveOptions) {
  const { transfers, onShortage } = options;
  const [own, live, saved, inPlace] = await Promise.all([
    readWithBarriers(failed, failover),
    home && readLive(config, home, failover),
    home && readSaved(home, failover),
    readSaved(failed, failover),
  ]);
  const old = await withoutLeftDisks(config, failover.guest, failed.name, own.volumes);
  const stranded = live && whyStranded(await readSetup(config, failover.guest), old, live);
  if (stranded) throw new Error(stranded);
  const attached = await readAttached(config, failover.guest, old, live ?? new Map());
  const limits = jobsOf(config, failover.guest).flatMap(({ limitMbit }) => limitMbit ?? []);
  const limitMbit = limits.length > 0 ? Math.min(...limits) : undefined;
  const listed = snapshotNames(parseGuestConfig((await readSavedConfig(config.here, failover)) ?? ""));
  let hasSent = false;
  const staying = new Map<Dataset, string>();
  for (const volume of old.values()) {
    const running = live?.get(volume.name);
    const name = savedName(failover, volume.name);
    const base = running && commonSnapshot(running, volume);
    if (running && volume.origin?.startsWith(`${name}@`)) continue;
    if (!home || !base) {
      if (mustSetAside(volume, running, attached)) await renameVolume(failed, volume.name, name);
      continue;
    }
    if (!isBehindBarrier(volume) && own.hasSpace) return true;
    const bytes = writtenSince(volume, base);
    // ZFS itself writes to a replica that has been rebuilt. `isAllSaved` notices if a barrier has more than was saved.
    if (inPlace.has(name) && (isBehindBarrier(volume) || bytes < SNAPSHOT_BYTES)) continue;
    if ((await readBlockers(failed, volume, running)).some(hasSavedClone)) {
      staying.set(volume, "other data there is based on them");
      continue;
    }
    if (!hasListed(volume, running, listed) && !(await hasChangedData(failed.zfs, volume, base))) continue;
    if (!isBehindBarrier(volume)) {
      staying.set(volume, `${failed.name} had no space for the snapshot with which to send them`);
      continue;
    }
    const clone = saved?.get(name);
    const hasBegun = clone !== undefined && clone.snapshots.length > 0;
    // An older /etc/pve has brought back the record of an earlier save. `isAllSaved` gets these changes a new one.
    if (hasBegun && !commonSnapshot(volume, clone)) continue;
    const stream = nextStream(volume, hasBegun ? clone : running, listed);
    if (!stream) continue;
    const origin = hasBegun ? undefined : `${volume.name}@${base.name}`;
    const shortage =
      failover.shortage ??
      (await transfers.inTurn(stream.bytes, () =>
        sendIfItFits({ from: failed, to: home, name, origin, stream, limitMbit }),
      ));
    if (shortage === undefined) hasSent = true;
    else staying.set(volume, shortage);
  }
  // The rest waits for the last round, because another one would put barriers on the new replicas.
  if (hasSent || !home || !live || staying.size + inPlace.size === 0) return hasSent;
  if (staying.size > 0) onShortage([...new Set(staying.values())].join("; "));
  for (const volume of staying.keys()) await setAside(failed, home, volume, savedName(failover, volume.name));
  await rebuildReplicas(failed, await readSetAside(failed, failover, live));
  return false;
}

/**
 * A migration renames a disk if an old replica on its target has the name. That replica is no base for saved data: the job
 * has to delete its namesake on the failed node, and would fail for good at the hold on the base.
 */
async function readLive(config: ClusterConfig, home: PveNode, failover: Failover) {
  const volumes = await readVolumes(home, failover);
  if (volumes.size < 2) return volumes;
  const named = datasetsIn(config, await readSetup(config, failover.guest));
  const isSuperseded = (volume: Dataset) =>
    !named.includes(volume.name) && named.some((name) => commonSnapshot(volume, volumes.get(name)));
  return new Map([...volumes].filter(([, volume]) => !isSuperseded(volume)));
}

/** The snapshots that a rollback has to destroy and cannot, because they have a clone or another program's hold. */
async function readBlockers(failed: PveNode, volume: Dataset, running: Dataset | undefined) {
  const later = extraSnapshots(running, volume);
  const uses = later.length > 0 ? await readSnapshotUses(failed, [volume.name]) : [];
  return uses.filter(({ guid, clones, holds }) =>
    later.some((one) => one.guid === guid && (clones.length > 0 || holds > Number(one.isHeld))),
  );
}

/** An interrupted restore leaves such a clone, and so does a save to this node while it had the guest. */
function hasSavedClone({ clones }: SnapshotUse): boolean {
  return clones.some(isSaved);
}

/** Reads the volumes. If one lacks its barrier, only an attempt tells whether there is space for it. */
async function readWithBarriers(node: PveNode, failover: Failover) {
  const volumes = await readVolumes(node, failover);
  if ([...volumes.values()].every((one) => one.snapshots.length === 0 || isBehindBarrier(one)))
    return { volumes, hasSpace: true };
  const hasSpace = await addBarriers(node, [failover]).then(() => true, unlessOutOfSpace);
  return { volumes: await readFlushed(node, failover), hasSpace };
}

/**
 * The guest's own snapshots since the last sync are sent too, because one of them may have data that was deleted later.
 */
export function nextStream(volume: Dataset, arrived: Dataset, listed: readonly string[] = []) {
  if (unsentBytes(volume, arrived) === 0 && !hasListed(volume, arrived, listed)) return undefined;
  return missingStreams(volume, arrived, (one) => !isOfJob(one))[0];
}

/** Whether `other` lacks one of the guest's snapshots. That has to be saved even on a disk that has not changed. */
function hasListed(volume: Dataset, other: Dataset | undefined, listed: readonly string[]): boolean {
  return extraSnapshots(other, volume).some(({ name }) => listed.includes(name));
}

/**
 * Saved changes can become live only together with the other disks as they were then. An empty clone keeps that state,
 * which the next replication run would otherwise delete.
 */
async function saveUnchangedDisks({ config, failed, home }: Sides, failover: Failover): Promise<void> {
  const names = home ? (await readSetup(config, failover.guest)).disks.map(({ dataset }) => dataset) : [];
  if (!home || names.length < 2) return;
  const disks = [...(await readVolumes(failed, failover)).values()].filter(({ name }) =>
    names.includes(name),
  );
  if (disks.length < 2) return;
  const saved = new Map([...(await readSaved(home, failover)), ...(await readSaved(failed, failover))]);
  if (![...saved.values()].some(({ origin }) => origin !== undefined)) return;
  const live = await readVolumes(home, failover);
  for (const disk of disks.filter(({ name }) => !saved.has(savedName(failover, name)))) {
    const base = commonSnapshot(disk, live.get(disk.name));
    if (!base || (await hasChangedData(failed.zfs, disk, base))) continue;
    // The returned node runs none of these disks, so its pool is the less likely one to be full. If it is, --undo
    // refuses later, which is better than a guest that is not replicated.
    await failed.zfs
      .clone(`${disk.name}@${base.name}`, savedName(failover, disk.name), { readonly: "on" })
      .catch(unlessOutOfSpace);
  }
}

export async function turnIntoReplica(sides: Sides, failover: Failover): Promise<void> {
  const { cluster, config, failed, home } = sides;
  if (!(await isAllSaved(sides, failover))) return;
  const job = findJob(config, { guest: failover.guest, target: failed.name });
  const lastSync = home ? await rollBack(config, failed, home, failover, job?.id) : 0;
  if (lastSync === undefined) return;
  for (const read of [readVolumes, readSaved]) {
    for (const { name, snapshots } of (await read(failed, failover)).values())
      await failed.zfs.releaseHeld(name, snapshots.filter(isBarrier));
  }
  if (!home || !job || job.isEnabled) return;
  await cluster.replication.reverse(home, job, lastSync);
  // Proxmox would send it whether it fits or not. The guest's node lets the run begin when it does (upkeep/runs.ts).
  if (await hasMuchToSend(failed, home, failover))
    await cluster.replication.postpone(home, job, clock.now() + POSTPONED_MS);
}

async function hasMuchToSend(failed: PveNode, home: PveNode, failover: Failover): Promise<boolean> {
  const [old, live] = await Promise.all([readVolumes(failed, failover), readVolumes(home, failover)]);
  const bytes = [...live.values()].reduce((sum, one) => sum + unsentBytes(one, old.get(one.name)), 0);
  const pools = await readPoolsOf(failed, [...live.keys()].map(dirname));
  return [...pools.values()].some((pool) => isLarge({ bytes }, pool));
}

/**
 * This asks ZFS and not the record, because an older /etc/pve may have brought back a record that says "saved" about a
 * volume that has been written to since.
 */
async function isAllSaved({ config, failed, home }: Sides, failover: Failover): Promise<boolean> {
  const [old, live, saved] = await Promise.all([
    readFlushed(failed, failover).then((all) => withoutLeftDisks(config, failover.guest, failed.name, all)),
    home && readVolumes(home, failover),
    home && readSaved(home, failover),
  ]);
  for (const volume of old.values()) {
    const copies = [live?.get(volume.name), saved?.get(savedName(failover, volume.name))];
    const isRolledBack = !extraSnapshots(copies[0], volume).some(isBarrier);
    const isReplicated = volume.snapshots.some(isOfJob) || commonSnapshot(volume, copies[0]) !== undefined;
    if (isRolledBack || !isReplicated) continue;
    const shared = copies.map((copy) => commonSnapshot(volume, copy));
    const newest = volume.snapshots.findLast((one) => shared.includes(one));
    if (await hasChangedData(failed.zfs, volume, newest)) return false;
  }
  return true;
}

/**
 * Rolls the failed node's volumes back, as the job would. Everything must have been saved before. Returns the time of
 * the job's newest snapshot that all of them share with the guest's current node, or 0 if there is none. If saved data
 * is in the way, it changes nothing and returns undefined, and the next record saves that volume in place.
 */
async function rollBack(
  config: ClusterConfig,
  failed: PveNode,
  home: PveNode,
  failover: Failover,
  job: string | undefined,
): Promise<number | undefined> {
  const [old, live] = await Promise.all([readVolumes(failed, failover), readVolumes(home, failover)]);
  const volumes = [...(await withoutLeftDisks(config, failover.guest, failed.name, old)).values()];
  // Only the barriers prove that the data has been saved, so all of them stay if a rollback is bound to fail.
  for (const volume of volumes) {
    const running = live.get(volume.name);
    if (!commonSnapshot(volume, running) || !extraSnapshots(running, volume).some(isBarrier)) continue;
    const blockers = await readBlockers(failed, volume, running);
    if (blockers.some(hasSavedClone)) return undefined;
    if (blockers[0]) throw new Error(describeBlocker(blockers[0]));
  }
  const shared: (readonly Snapshot[])[] = [];
  for (const volume of volumes) {
    const running = live.get(volume.name);
    if (running && isCloudInitName(volume.name)) await failed.zfs.destroy(volume.name);
    const base = commonSnapshot(volume, running);
    if (!base) continue;
    const later = extraSnapshots(running, volume);
    const hasBarrier = later.some(isBarrier);
    if (hasBarrier) {
      // The holds make these snapshots disappear together. One that outlived the snapshot that was saved would look
      // like new data to a service that was killed in between.
      const pathOf = ({ name }: Snapshot) => `${volume.name}@${name}`;
      await failed.zfs.hold(later.filter(({ isHeld }) => !isHeld).map(pathOf));
      // They are destroyed by name and not with rollback -r, because a failback by HA may add a snapshot in the
      // meantime, and builds on it.
      await failed.zfs.destroySnapshots(
        volume.name,
        later.map(({ name }) => name),
      );
      await failed.zfs.release(later.map(pathOf));
    }
    // The service may have been killed between the release and the rollback.
    const isUnfinished = later.length === 0 && failover.savedDisks.some(({ origin }) => origin === base.guid);
    if (hasBarrier || (isUnfinished && volume.written > 0))
      await failed.zfs.rollback(`${volume.name}@${base.name}`);
    shared.push(sharedSnapshots(volume, running));
  }
  return job === undefined ? 0 : lastCommonRun(job, shared);
}

function describeBlocker({ dataset, name, clones: [clone] }: SnapshotUse): string {
  const user = clone === undefined ? "another program's hold (see zfs holds)" : `the clone ${clone}`;
  return `${dataset}@${name} has ${user}, which prevents the rollback`;
}
