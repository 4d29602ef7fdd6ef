/** Finds the volumes and replicas of guests in what a node's probes have listed (src/storage-tools/probes.ts). */

import { dirname } from "node:path/posix";
import { clock } from "../host/clock.ts";
import { type Section, setting } from "../pve/files/section-file.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { lvPath } from "../storage-tools/lvm/list.ts";
import type { StorageFacts } from "../storage-tools/probes.ts";
import { guestOfDisk, isThin, poolOf, shownName } from "../storage-tools/volume-names.ts";
import { isArchiveVolume } from "./thin/archive-volume.ts";
import { type ThinNode, thinNodeOf } from "./thin/pools.ts";
import { withFollowedNames } from "./thin/renamed.ts";
import { type ThinVolume, versionsByGuest, volumesIn } from "./thin/volumes.ts";

type NodeFacts = StorageFacts & { readonly name: string };

/** A node reports its logical volumes under LVM's names. Which guest's replica each one is follows from storage.cfg. */
interface ThinFacts extends Pick<ThinNode, "pools"> {
  readonly node: ThinNode;
  readonly volumes: ReadonlyMap<string, ThinVolume>;
  /** The disks of each guest's newest complete sync. */
  readonly replicas: ReadonlyMap<string, ThinVolume>;
}

/** The replicas of `guests` have the names of their present disks. Returns undefined if LVM could not be read. */
export function thinFactsOf(
  storages: readonly Section[],
  { name, thin }: NodeFacts,
  guests: readonly GuestSetup[] = [],
): ThinFacts | undefined {
  if (!thin) return undefined;
  const last = remembered.get(thin);
  const facts = last?.node.storages === storages ? last : factsOf(thinNodeOf(name, storages, thin));
  remembered.set(thin, facts);
  const renamed = withFollowedNames(facts.node, guests);
  return renamed === facts.node ? facts : factsOf(renamed);
}

function factsOf(node: ThinNode): ThinFacts {
  const volumes = volumesIn(node);
  const replicas = [...volumes].filter(([volume, { syncedMs }]) => guestOfDisk(volume) && syncedMs > 0);
  return { node, pools: node.pools, volumes, replicas: new Map(replicas) };
}

/** Each disk of each guest asks again. */
const remembered = new WeakMap<object, ThinFacts>();

/** Whether the node has listed the kind of storage that would have the guest's replica. */
export function hasListedReplicas(node: NodeFacts, { pools }: GuestSetup): boolean {
  return (pools.some(isThin) ? node.thin : node.datasets) !== undefined;
}

/** Whether the node has the pool for a replica of this volume. On LVM-thin, any pool will do. */
export function hasPoolFor(node: NodeFacts, volume: string): boolean {
  return isThin(volume) || node.datasets?.has(dirname(volume)) === true;
}

/** The guest's scheduled restore points on a node, or undefined if its storage could not be read. */
export function knownPointsOn(
  storages: readonly Section[],
  node: NodeFacts,
  { id, pools }: GuestSetup,
): { readonly name: string; readonly timeMs: number }[] | undefined {
  const thin = thinFactsOf(storages, node);
  if (thin && pools.some((pool) => thin.pools.has(pool)))
    return (versionsByGuest(thin.node).get(id) ?? []).filter(({ kind }) => kind === "point");
  if (!node.zfsPoints || !pools.some((pool) => node.datasets?.has(pool))) return undefined;
  return (node.zfsPoints.get(id) ?? []).map((name) => ({ name, timeMs: timeOfPoint(name) }));
}

/** Listing the times would open each snapshot. The name has the local time of its node, which may be in another zone. */
function timeOfPoint(name: string): number {
  return new Date(name.replace(/^auto-(\d{4})(\d\d)(\d\d)-(\d\d)/, "$1-$2-$3T$4:")).getTime();
}

export function hasArchiveVolume({ thin }: NodeFacts): boolean {
  return thin?.lvs.some(isArchiveVolume) ?? false;
}

/** The thin pools of a node's storages, each with what the backup archives take in it. */
export function listedPoolsOf(storages: readonly Section[], node: NodeFacts) {
  const archives = node.thin?.lvs.find(isArchiveVolume);
  return [...new Set(thinFactsOf(storages, node)?.pools.values())].map((pool) => ({
    ...pool,
    id: lvPath(pool),
    archiveBytes: archives?.vg === pool.vg && archives.pool === pool.name ? (archives.mappedBytes ?? 0) : 0,
  }));
}

/** The replica, why the node cannot tell whether it has one, or undefined if it has none. */
type Found =
  | { readonly syncedMs: number; readonly isLocked?: boolean }
  | { readonly why: string; readonly fix: string }
  | undefined;

export function findReplica(
  storages: readonly Section[],
  node: NodeFacts,
  guest: GuestSetup,
  volume: string,
): Found {
  const { name, datasets } = node;
  const pool = dirname(volume);
  if (!isThin(volume)) {
    if (!datasets)
      return { why: `the ZFS datasets of ${name} could not be read`, fix: `on ${name}: zfs list` };
    if (datasets.has(pool)) return datasets.get(volume);
    return {
      why: `the dataset ${pool} is not imported on ${name}, or its pool is suspended`,
      fix: `on ${name}, check zpool status. If that lacks the pool: zpool import ${poolOf(pool)}`,
    };
  }
  // See `withReplicas`.
  if (datasets?.has(volume)) return datasets.get(volume);
  const thin = thinFactsOf(storages, node, [guest]);
  const fix = `on ${name}: lvs; pvesm status`;
  if (!thin) return { why: `the logical volumes of ${name} could not be read`, fix };
  if (thin.pools.has(pool)) return thin.replicas.get(volume);
  return { why: `${name} does not have the thin pool of the storage ${shownName(pool)}`, fix };
}

/** The node as it will be once a plan has replicated these disks to it. Those on LVM-thin count as datasets too. */
export function withReplicas<Node extends NodeFacts>(
  node: Node,
  disks: readonly { readonly dataset: string }[],
): Node {
  if (!node.datasets && !disks.some(({ dataset }) => isThin(dataset))) return node;
  const syncedMs = clock.now();
  const sent = disks.map(
    ({ dataset }) =>
      [dataset, { syncedMs, isLocked: node.datasets?.get(dataset)?.isLocked ?? false }] as const,
  );
  return { ...node, datasets: new Map([...(node.datasets ?? []), ...sent]) };
}

/**
 * The guest's disks on a node that its present settings do not name. An old replica is not among them, and on ZFS any volume
 * that has been synced may be one.
 */
export function unnamedDisks(
  storages: readonly Section[],
  node: NodeFacts,
  { id, disks }: GuestSetup,
): string[] {
  const pools = storages.map((storage) => setting(storage, "pool"));
  const onZfs = [...(node.datasets ?? [])].flatMap(([name, { syncedMs }]) =>
    syncedMs === 0 && pools.includes(dirname(name)) ? name : [],
  );
  const onThin = thinFactsOf(storages, node)?.node.volumes.keys() ?? [];
  return [...onZfs, ...onThin].filter(
    (name) => DISK.exec(name)?.[1] === id && !disks.some(({ dataset }) => dataset === name),
  );
}

const DISK = /\/(?:vm|subvol)-(\d+)-disk-\d+$/;
