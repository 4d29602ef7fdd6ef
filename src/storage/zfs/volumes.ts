import { basename, dirname } from "node:path/posix";
import { UserError } from "../../errors.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { nameOf, type SavedDisk } from "../../state/records/failovers.ts";
import { guestOfDisk, SAVED_PREFIX, withoutThin } from "../../storage-tools/volume-names.ts";
import { hasChangedData } from "../../storage-tools/zfs/changed.ts";
import { commonSnapshot, isUnchangedReplica, writtenSince } from "../../storage-tools/zfs/compare.ts";
import type { Dataset, Snapshot } from "../../storage-tools/zfs/datasets.ts";
import { isBarrier, isOfJob, lastSyncMs, parseJobSnapshot, runTime } from "../../storage-tools/zfs/names.ts";
import type { ComparableVolume, SavedScope, Scope, Volume } from "../volume.ts";

export function readVolumes(node: PveNode, ...scopes: readonly Scope[]) {
  const guests = new Set(scopes.map(({ guest }) => guest));
  return readNamed(node, scopes, (name) => guests.has(guestOfDisk(name) ?? ""));
}

export function readSaved(node: PveNode, record: SavedScope) {
  return readNamed(node, [record], (name) => basename(name).startsWith(`${SAVED_PREFIX}${nameOf(record)}-`));
}

async function readNamed(node: PveNode, scopes: readonly Scope[], isWanted: (name: string) => boolean) {
  // A scope may also name pools on LVM-thin.
  const pools = withoutThin(scopes.flatMap((one) => one.pools ?? []));
  const listed = await node.zfs.names([
    ...pools,
    ...withoutThin(scopes.flatMap((one) => one.otherPools ?? [])),
  ]);
  const names = listed.filter(isWanted);
  const found = await node.zfs.selected(names);
  // The names may be from an earlier listing, and the node may have rebooted since.
  const absent =
    pools.find((pool) => !listed.includes(pool)) ?? names.map(dirname).find((pool) => !found.has(pool));
  if (absent !== undefined) {
    throw new UserError("E_TAKEOVER", `${node.name} does not have the ZFS dataset ${absent}`, {
      likely: "its pool is not imported",
      fix: `on ${node.name}: zpool import`,
    });
  }
  const wanted = [...found.values()].filter(({ name }) => names.includes(name));
  return new Map(wanted.map((one) => [one.name, asComparable(node, one)]));
}

export function asVolume(dataset: Dataset): Dataset & Omit<Volume, keyof Dataset> {
  const { snapshots, origin } = dataset;
  const syncs = snapshots.filter(isOfJob);
  return {
    ...dataset,
    originMs: 1000 * runTime({ name: origin?.split("@")[1] ?? "" }),
    syncs: syncs.map(({ name }) => name),
    syncedMs: lastSyncMs(dataset),
    lastJob: parseJobSnapshot(snapshots.findLast(runTime)?.name ?? "")?.job,
    dataMs: lastSyncMs(dataset) || 1000 * (snapshots.findLast((one) => !isBarrier(one))?.created ?? 0),
    isReceived: isFirstStream(dataset) || syncs.length > 0,
    wasWritten: writtenSince(dataset, syncs.at(-1)) > 0,
    isProtected: snapshots.some(isHeldBarrier),
    hasKeptBase: snapshots.some((one) => one.isHeld && !isBarrier(one)),
  };
}

export type ZfsVolume = Dataset & Omit<ComparableVolume, keyof Dataset>;

function asComparable(node: PveNode, dataset: Dataset): ZfsVolume {
  return {
    ...asVolume(dataset),
    async isReplicaOf(original, home) {
      if (!isFirstStream(dataset)) return commonSnapshot(dataset, original) !== undefined;
      if (original.snapshots.length === 0) return false;
      return (await home.zfs.remainder({ args: [] }, dataset.token)) !== undefined;
    },
    isAheadOf: (original) =>
      dataset.snapshots.length > 0 && !isUnchangedReplica(original, dataset, () => false),
    async hasOwnChanges() {
      const lastSync = dataset.snapshots.findLast(isOfJob);
      return lastSync !== undefined && hasChangedFiles(node, dataset, lastSync);
    },
  };
}

/** Whether a volume consists only of a part of its first stream, from which nothing can be read. */
export function isFirstStream({ token, snapshots }: Dataset): boolean {
  return token !== undefined && snapshots.length === 0;
}

export function isHeldBarrier(snapshot: Snapshot): boolean {
  return isBarrier(snapshot) && snapshot.isHeld;
}

/**
 * Mounting or reading a container's replica writes to it without changing a file. Anything but an empty `zfs diff` counts
 * as a change, and so does a VM's disk that cannot be compared.
 */
export async function hasChangedFiles(
  node: PveNode,
  volume: Dataset,
  base: Snapshot | undefined,
): Promise<boolean> {
  if (writtenSince(volume, base) === 0) return false;
  if (!/\/subvol-[^/]+$/.test(volume.name)) return hasChangedData(node.zfs, volume, base).catch(() => true);
  const last = volume.snapshots.at(-1);
  if (!base || !last || !isBarrier(last) || volume.written > 0) return true;
  // A snapshot in between may have files that were deleted again.
  const later = volume.snapshots.slice(volume.snapshots.indexOf(base) + 1);
  if (later.some((one) => !isBarrier(one) && one.written > 0)) return true;
  return node.zfs.hasChangedFiles(`${volume.name}@${base.name}`, `${volume.name}@${last.name}`);
}

export async function listSaved(nodes: readonly PveNode[], failover: SavedScope): Promise<SavedDisk[]> {
  const found = nodes.map(async (node) => {
    const [saved, volumes] = await Promise.all([readSaved(node, failover), readVolumes(node, failover)]);
    return [...saved.values()].map(({ name, used, origin = "" }) => {
      const [volume = "", snapshot = ""] = origin.split("@");
      const guid = volumes.get(volume)?.snapshots.find((one) => one.name === snapshot)?.guid;
      const isOwners = /^[a-z]/i.test(snapshot) && !isBarrier({ name: snapshot, isHeld: true });
      return { node: node.name, dataset: name, bytes: used, origin: guid, ...(isOwners && { snapshot }) };
    });
  });
  return (await Promise.all(found)).flat();
}

/** Returns a wrapper for nodes, with which each of them lists a pool's names only once. */
export function listingOnce(): (node: PveNode) => PveNode {
  const created = new Set<string>();
  return (node) => withOneListing(node, created);
}

/** `created` has the names that this round has given to datasets. A name too many is harmless, on any node. */
function withOneListing(node: PveNode, created: Set<string>): PveNode {
  const { zfs } = node;
  const listings = new Map<string, Promise<string[]>>();
  const list = (pool: string) => {
    const listing = listings.get(pool) ?? zfs.names([pool]);
    listings.set(pool, listing);
    return listing;
  };
  const noted = (name: string) => {
    if (!name.includes("@")) created.add(name);
    return name;
  };
  return {
    ...node,
    zfs: {
      ...zfs,
      async names(pools) {
        const listed = (await Promise.all(pools.map(list))).flat();
        const added = [...created].filter((name) => listed.includes(dirname(name)));
        return [...new Set([...listed, ...added])];
      },
      createVolume: (dataset, bytes) => zfs.createVolume(noted(dataset), bytes),
      rename: (from, to) => zfs.rename(from, noted(to)),
      clone: (snapshot, dataset, properties) => zfs.clone(snapshot, noted(dataset), properties),
      receive: (dataset, input, options) => zfs.receive(noted(dataset), input, options),
    },
  };
}
