import { basename, dirname } from "node:path/posix";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { readAttachedDatasets } from "../../pve/guests/attached.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { type Failover, nameOf } from "../../pve/state/failovers.ts";
import { assertCapacity } from "../../pve/zfs/capacity.ts";
import {
  commonSnapshot,
  extraSnapshots,
  missingStreams,
  type Stream,
  writtenSince,
} from "../../pve/zfs/compare.ts";
import type { Dataset, Datasets, Snapshot } from "../../pve/zfs/datasets.ts";
import { jobPrefix, runTime } from "../../pve/zfs/names.ts";
import { paced, type Transfers } from "../../pve/zfs/pipe.ts";
import { withoutLeftDisks } from "./left-disks.ts";
import { isPin, isPinned, readFlushed, readSaved, readVolumes, type Scope } from "./pins.ts";
import { isCloudInitName, isOfJob, mustSetAside } from "./unreplicated.ts";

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

/**
 * A saved dataset is a sibling of its volume, so that it has the same encryption. Proxmox ignores a name of this form.
 */
export function savedName(failover: Pick<Failover, "guest" | "takenMs">, dataset: string): string {
  return `${dirname(dataset)}/kept-${nameOf(failover)}-${basename(dataset)}`;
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

/**
 * Makes progress in saving what the guest's current node lacks, and returns false once nothing is left. It sends
 * changes to a clone on `home`. A volume that shares no snapshot with that node is renamed where it is, so that no job
 * can touch it.
 */
export async function saveMore(
  config: ClusterConfig,
  failed: PveNode,
  home: PveNode | undefined,
  failover: Failover,
  transfers: Transfers,
): Promise<boolean> {
  const [old, live, saved] = await Promise.all([
    readVolumes(failed, failover).then((all) => withoutLeftDisks(config, failover.guest, failed.name, all)),
    home && readVolumes(home, failover),
    home && readSaved(home, failover),
  ]);
  const attached = await readAttached(config, failover.guest, old, live ?? new Map());
  const limits = jobsOf(config, failover.guest).flatMap(({ limitMbit }) => limitMbit ?? []);
  const limitMbit = limits.length > 0 ? Math.min(...limits) : undefined;
  let hasSent = false;
  for (const volume of old.values()) {
    const running = live?.get(volume.name);
    const name = savedName(failover, volume.name);
    const base = running && commonSnapshot(running, volume);
    if (!home || !base) {
      if (mustSetAside(volume, running, attached)) await failed.zfs.rename(volume.name, name);
      continue;
    }
    if (!isPinned(volume)) return true;
    if (writtenSince(volume, base) === 0) continue;
    const clone = saved?.get(name);
    const hasBegun = clone !== undefined && clone.snapshots.length > 0;
    const stream = nextStream(volume, hasBegun ? clone : running);
    if (!stream) continue;
    const origin = hasBegun ? undefined : `${volume.name}@${base.name}`;
    await transfers.inTurn(stream.bytes, () =>
      send({ failed, home, name, origin, stream, limitMbit }, transfers),
    );
    hasSent = true;
  }
  return hasSent;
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

export async function send(
  { failed, home, name, origin, stream, limitMbit }: Transfer,
  { pace }: Partial<Transfers> = {},
): Promise<void> {
  await home.zfs.endReceiver(name);
  const datasets = await home.zfs.selected([name]);
  const token = datasets.get(name)?.token;
  const rest = await failed.zfs.remainder(stream, token);
  if (!rest) return home.zfs.discardPartial(datasets.get(name));
  assertCapacity(home.name, datasets, [{ dataset: name, bytes: rest.bytes }]);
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
  } catch (error) {
    if (!signal.aborted) throw error;
  } finally {
    cancelTimeout();
  }
}

/** Lists the datasets that have been saved for a failover on these nodes. */
export async function listSaved(
  nodes: readonly PveNode[],
  failover: Scope & Pick<Failover, "takenMs">,
): Promise<Failover["kept"]> {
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
  return [...old.values()].every((volume) => {
    const copies = [live?.get(volume.name), saved?.get(savedName(failover, volume.name))];
    const isRolledBack = !extraSnapshots(copies[0], volume).some(isPin);
    const isReplicated = volume.snapshots.some(isOfJob) || commonSnapshot(volume, copies[0]) !== undefined;
    if (isRolledBack || !isReplicated) return true;
    return copies.some((copy) => writtenSince(volume, commonSnapshot(volume, copy)) === 0);
  });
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
    const isUnfinished = later.length === 0 && failover.kept.some(({ origin }) => origin === base.guid);
    if (hasPin || (isUnfinished && volume.written > 0))
      await failed.zfs.rollback(`${volume.name}@${base.name}`);
    const shared = volume.snapshots.filter(({ guid }) => running?.snapshots.some((one) => one.guid === guid));
    runs.push(shared.filter(({ name }) => job && name.startsWith(jobPrefix(job))).map(runTime));
  }
  return Math.max(0, ...runs.flat().filter((time) => runs.every((own) => own.includes(time))));
}
