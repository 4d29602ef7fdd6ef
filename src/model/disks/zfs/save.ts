import { UserError } from "../../../errors.ts";
import { size } from "../../../format.ts";
import type { Batch } from "../../../guests/failover/batch.ts";
import { withoutLeftDisks } from "../../../guests/failover/left-disks.ts";
import { clock } from "../../../host/clock.ts";
import type { Reader } from "../../../host/host.ts";
import { readAttachedDatasets } from "../../../pve/guests/attached.ts";
import { type GuestSetup, readSetup } from "../../../pve/guests/guest.ts";
import type { ClusterConfig, PveNode } from "../../../pve/nodes.ts";
import { jobsOf } from "../../../pve/replication/jobs.ts";
import { paced, type Transfers } from "../../../storage/pipe.ts";
import {
  findShortage,
  freeUpAdvice,
  SNAPSHOT_BYTES,
  unlessOutOfSpace,
} from "../../../storage/zfs/capacity.ts";
import { hasChangedData } from "../../../storage/zfs/changed.ts";
import {
  commonSnapshot,
  extraSnapshots,
  missingStreams,
  type Stream,
  writtenSince,
} from "../../../storage/zfs/compare.ts";
import type { Dataset, Datasets, Snapshot } from "../../../storage/zfs/datasets.ts";
import { jobPrefix, runTime } from "../../../storage/zfs/names.ts";
import type { Failover, SavedDisk } from "../../records/failovers.ts";
import { isPin, isPinned, pin, readFlushed, readSaved, readVolumes, type Scope } from "./barriers.ts";
import { isCloudInitName, isOfJob, mustSetAside } from "./compare.ts";
import { readSetAside, rebuildReplicas, savedName, setAside } from "./in-place.ts";

/**
 * Estimates when a node failed from the last entry in the journal of its previous boot. The fallback is the time of the
 * failover.
 */
export async function lastSignOfLife(
  failed: Reader,
  { copiedMs, takenMs }: Pick<Failover, "copiedMs" | "takenMs">,
): Promise<number> {
  const lastEntry = ["-b", "-1", "-n", "1", "-o", "short-unix"];
  const { stdout } = await failed.run(["journalctl", "--no-pager", "-q", ...lastEntry]);
  const ms = Number.parseInt(stdout, 10) * 1000;
  return ms >= copiedMs ? ms : takenMs;
}

/** Searching all configurations is slow, so it is done only if some volume has no counterpart in `live`. */
export async function readAttached(
  config: ClusterConfig,
  guest: string,
  volumes: Datasets,
  live: Datasets,
): Promise<Set<string>> {
  const hasOrphans = [...volumes.keys()].some((name) => !live.has(name));
  return hasOrphans ? readAttachedDatasets(config, guest) : new Set();
}

/** HA may recover a guest on a node without a replica. Its `old` volumes are then the only ones from which it can start. */
export function whyStranded({ home, disks }: GuestSetup, old: Datasets, live: Datasets): string | undefined {
  const names = disks.flatMap(({ dataset }) => dataset ?? []);
  if (!names.some((name) => old.has(name)) || names.some((name) => live.has(name))) return undefined;
  return `its node ${home} has none of its disks (see "If HA chose a node without a replica" in tailmox help failback)`;
}

/**
 * Makes progress in saving what the guest's current node lacks, and returns false once nothing is left. It sends
 * changes to a clone on `home`. A volume that shares no snapshot with that node is renamed where it is, so that no job
 * can touch it. Changes that do not fit stay where they are as well (in-place.ts).
 */
export async function saveMore(
  config: ClusterConfig,
  failed: PveNode,
  home: PveNode | undefined,
  failover: Failover,
  batch: Batch,
): Promise<boolean> {
  const { transfers } = batch;
  const [pinned, live, saved, inPlace] = await Promise.all([
    readPinned(failed, failover),
    home && readVolumes(home, failover),
    home && readSaved(home, failover),
    readSaved(failed, failover),
  ]);
  const old = await withoutLeftDisks(config, failover.guest, failed.name, pinned.volumes);
  const stranded = live && whyStranded(await readSetup(config, failover.guest), old, live);
  if (stranded) throw new Error(stranded);
  const attached = await readAttached(config, failover.guest, old, live ?? new Map());
  const limits = jobsOf(config, failover.guest).flatMap(({ limitMbit }) => limitMbit ?? []);
  const limitMbit = limits.length > 0 ? Math.min(...limits) : undefined;
  let hasSent = false;
  const staying = new Map<Dataset, string>();
  for (const volume of old.values()) {
    const running = live?.get(volume.name);
    const name = savedName(failover, volume.name);
    const base = running && commonSnapshot(running, volume);
    if (running && volume.origin?.startsWith(`${name}@`)) continue;
    if (!home || !base) {
      if (mustSetAside(volume, running, attached)) await failed.zfs.rename(volume.name, name);
      continue;
    }
    if (!isPinned(volume) && pinned.hasSpace) return true;
    const bytes = writtenSince(volume, base);
    // ZFS itself writes to a replica that has been rebuilt. `isAllSaved` notices if a pin has more than was saved.
    if (inPlace.has(name) && (isPinned(volume) || bytes < SNAPSHOT_BYTES)) continue;
    if (!(await hasChangedData(failed.zfs, volume, base))) continue;
    if (!isPinned(volume)) {
      staying.set(volume, `${failed.name} had no space for the snapshot with which to send them`);
      continue;
    }
    const clone = saved?.get(name);
    const hasBegun = clone !== undefined && clone.snapshots.length > 0;
    // An older /etc/pve has brought back the record of an earlier save. `isAllSaved` gets these changes a new one.
    if (hasBegun && !commonSnapshot(volume, clone)) continue;
    const stream = nextStream(volume, hasBegun ? clone : running);
    if (!stream) continue;
    const origin = hasBegun ? undefined : `${volume.name}@${base.name}`;
    const shortage = await transfers.inTurn(stream.bytes, () =>
      sendIfItFits({ failed, home, name, origin, stream, limitMbit }, transfers),
    );
    if (shortage === undefined) hasSent = true;
    else staying.set(volume, shortage);
  }
  // The rest waits for the last round, because another one would pin the new replicas.
  if (hasSent || !home || !live || staying.size + inPlace.size === 0) return hasSent;
  if (staying.size > 0) batch.update(failover, { shortage: [...new Set(staying.values())].join("; ") });
  for (const volume of staying.keys()) await setAside(failed, home, volume, savedName(failover, volume.name));
  await rebuildReplicas(failed, await readSetAside(failed, failover, live));
  return false;
}

/** Reads the volumes. If one lacks its pin, only an attempt tells whether there is space for it. */
async function readPinned(node: PveNode, failover: Failover) {
  const volumes = await readVolumes(node, failover);
  if ([...volumes.values()].every((one) => one.snapshots.length === 0 || isPinned(one)))
    return { volumes, hasSpace: true };
  const hasSpace = await pin(node, failover).then(() => true, unlessOutOfSpace);
  return { volumes: await readFlushed(node, failover), hasSpace };
}

/**
 * The guest's own snapshots since the last sync are sent too, because one of them may have data that was deleted later.
 */
export function nextStream(volume: Dataset, arrived: Dataset) {
  if (writtenSince(volume, commonSnapshot(volume, arrived)) === 0) return undefined;
  return missingStreams(volume, arrived, (one) => !isOfJob(one))[0];
}

interface Transfer {
  readonly failed: PveNode;
  readonly home: PveNode;
  /** The dataset that receives the stream. */
  readonly name: string;
  /** For the first stream, the snapshot on `home` of which that dataset becomes a clone. */
  readonly origin: string | undefined;
  readonly stream: Stream;
  /** The lowest rate limit of the guest's jobs. */
  readonly limitMbit: number | undefined;
}

/** A stream is aborted after this time in case it hangs. One that is merely long resumes in the next round. */
const STREAM_MS = 30 * 60_000;

/** Throws E_COPY_ROOM if the stream does not fit. */
export async function send(transfer: Transfer): Promise<void> {
  const { home, name } = transfer;
  const likely = await sendIfItFits(transfer);
  if (likely === undefined) return;
  const fix = freeUpAdvice(home.name, name.split("/")[0]);
  throw new UserError("E_COPY_ROOM", `${name} does not fit on ${home.name}`, { likely, fix });
}

/** Returns what was lacking if the stream does not fit. */
async function sendIfItFits(
  { failed, home, name, origin, stream, limitMbit }: Transfer,
  { pace }: Partial<Transfers> = {},
): Promise<string | undefined> {
  await home.zfs.endReceiver(name);
  const datasets = await home.zfs.selected([name]);
  const token = datasets.get(name)?.token;
  const rest = await failed.zfs.remainder(stream, token);
  if (!rest) return home.zfs.discardPartial(datasets.get(name)).then(() => undefined);
  const shortage = findShortage(datasets, [{ dataset: name, bytes: rest.bytes }]);
  if (shortage)
    return `${shortage.parent} on ${home.name} lacked ${size(shortage.missing)} for ${size(rest.bytes)} of changes and a safety margin`;
  const controller = new AbortController();
  const { signal } = controller;
  const cancelTimeout = clock.after(STREAM_MS, () => controller.abort());
  try {
    await home.zfs.receive(name, paced(failed.zfs.send(rest, signal), limitMbit, undefined, pace), {
      what: `receive ${name}`,
      undo: "tailmox failover --unreplicated",
      properties: { ...(token === undefined && origin !== undefined && { origin }), readonly: "on" },
      signal,
    });
    return undefined;
  } catch (error) {
    if (signal.aborted) return undefined;
    unlessOutOfSpace(error);
    return `${home.name} ran out of space while it received ${size(rest.bytes)}`;
  } finally {
    cancelTimeout();
  }
}

/** Lists the datasets that have been saved for a failover on these nodes. */
export async function listSaved(
  nodes: readonly PveNode[],
  failover: Scope & Pick<Failover, "takenMs">,
): Promise<SavedDisk[]> {
  const found = nodes.map(async (node) => {
    const [saved, volumes] = await Promise.all([readSaved(node, failover), readVolumes(node, failover)]);
    return [...saved.values()].map(({ name, used, origin = "" }) => {
      const [volume = "", snapshot] = origin.split("@");
      const guid = volumes.get(volume)?.snapshots.find((one) => one.name === snapshot)?.guid;
      const isOwners = snapshot !== undefined && /^(?!tailmox-lost-|recv-)[a-z]/i.test(snapshot);
      return { node: node.name, dataset: name, bytes: used, origin: guid, ...(isOwners && { snapshot }) };
    });
  });
  return (await Promise.all(found)).flat();
}

/**
 * This asks ZFS and not the record, because an older /etc/pve may have brought back a record that says "saved" about a
 * volume that has been written to since.
 */
export async function isAllSaved(
  config: ClusterConfig,
  failed: PveNode,
  home: PveNode | undefined,
  failover: Failover,
): Promise<boolean> {
  const [old, live, saved] = await Promise.all([
    readFlushed(failed, failover).then((all) => withoutLeftDisks(config, failover.guest, failed.name, all)),
    home && readVolumes(home, failover),
    home && readSaved(home, failover),
  ]);
  for (const volume of old.values()) {
    const copies = [live?.get(volume.name), saved?.get(savedName(failover, volume.name))];
    const isRolledBack = !extraSnapshots(copies[0], volume).some(isPin);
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
 * the job's newest snapshot that all of them share with the guest's current node, or 0 if there is none.
 */
export async function turnIntoReplicas(
  config: ClusterConfig,
  failed: PveNode,
  home: PveNode,
  failover: Failover,
  job: string | undefined,
): Promise<number> {
  const [old, live] = await Promise.all([readVolumes(failed, failover), readVolumes(home, failover)]);
  const runs: number[][] = [];
  for (const volume of (await withoutLeftDisks(config, failover.guest, failed.name, old)).values()) {
    const running = live.get(volume.name);
    if (running && isCloudInitName(volume.name)) await failed.zfs.destroy(volume.name);
    const base = commonSnapshot(volume, running);
    if (!base) continue;
    const later = extraSnapshots(running, volume);
    const hasPin = later.some(isPin);
    if (hasPin) {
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
    if (hasPin || (isUnfinished && volume.written > 0))
      await failed.zfs.rollback(`${volume.name}@${base.name}`);
    const shared = volume.snapshots.filter(({ guid }) => running?.snapshots.some((one) => one.guid === guid));
    runs.push(shared.filter(({ name }) => job && name.startsWith(jobPrefix(job))).map(runTime));
  }
  return Math.max(0, ...runs.flat().filter((time) => runs.every((own) => own.includes(time))));
}
