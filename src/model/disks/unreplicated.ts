/**
 * The part of a driver that looks after what a guest has written on a node that no longer owns it. The feature decides
 * when, in this order: `protect`, `compare`, and then either `release`, or `saveChanges` and `turnIntoReplica`. Each of
 * these derives its progress from the disks. If a driver's syncs never overwrite a guest's volume, it has nothing to do in
 * `protect`, `release`, `keepBases`, `leave` and `reattach`, and offers `findLeftOver` instead.
 */

import type { Host } from "../../host/host.ts";
import { allVolumesOf, isReplicated } from "../../pve/guests/config.ts";
import { configPath, type GuestSetup, readSetup } from "../../pve/guests/guest.ts";
import { datasetIn } from "../../pve/guests/storage.ts";
import { datasetLeftOn } from "../../pve/guests/storage-on-node.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import type { Transfers } from "../../storage/pipe.ts";
import type { Cluster } from "../cluster.ts";
import { leftOutOn } from "../guests/left-out.ts";
import { readAdjustments } from "../records/adjustments.ts";
import type { Failover, FailoverRecord, SavedDisk } from "../records/failovers.ts";
import type { SavedScope, Scope, Volume } from "./volume.ts";

export interface UnreplicatedDriver {
  /**
   * Keeps any sync from overwriting what has been written so far. "quick" may miss the last writes. "once" is for a guest
   * that keeps running, and leaves it at the protection that is there.
   */
  protect(node: PveNode, scopes: readonly Scope[], how?: "quick" | "once"): Promise<void>;
  release(node: PveNode, scope: Scope): Promise<void>;
  /** The guests of other nodes that have to be compared here although nothing protects their volumes, each with its pools. */
  findLeftOver(config: ClusterConfig, node: PveNode): Promise<ReadonlyMap<string, string[]>>;
  /** Ends the syncs of these guests that are arriving on a node, and discards the unfinished ones of `volumes`. */
  endTransfers(
    cluster: Cluster,
    node: Host,
    guests: readonly string[],
    volumes?: readonly string[],
  ): Promise<void>;
  /** Returns a reason instead if the volumes must stay as they are. `setup` is undefined for a deleted guest. */
  compare(sides: Sides, scope: Scope, setup: GuestSetup | undefined): Promise<Difference | string>;
  /** Whether a new disk has taken the name of one of these replicas, or one is among `stuckReplicas`, so that the guest's job keeps failing. */
  hasReplacedDisk(
    cluster: Cluster,
    node: PveNode,
    guest: string,
    replicas: readonly Volume[],
  ): Promise<boolean>;
  /** Makes progress in saving what `home` lacks, and returns false once nothing is left. Throws E_COPY_ROOM. */
  saveChanges(sides: Sides, failover: Failover, options: SaveOptions): Promise<boolean>;
  /** The changes at which `saveChanges` has thrown, because the failed node has no space at all. */
  readWaiting(failed: PveNode, home: PveNode, record: SavedScope): Promise<WaitingChanges[]>;
  /** Makes the volumes a replica of `home`. If they have anything that is not saved, they only stay protected. */
  turnIntoReplica(sides: Sides, failover: Failover): Promise<void>;
  /** Makes whole volumes the saved data of a record, without copying them. */
  setAside(node: PveNode, record: SavedScope, volumes: readonly string[]): Promise<void>;
  /** Keeps syncs from deleting what the saved data of these records is based on, or lets them again. */
  keepBases(node: PveNode, records: readonly FailoverRecord[], to?: "hold" | "release"): Promise<void>;
  /** Puts left disks out of the reach of syncs, under their own names. `reattach` reverses that. */
  leave(node: PveNode, volumes: readonly string[]): Promise<void>;
  reattach(node: PveNode, volumes: readonly string[]): Promise<void>;
}

export interface Sides {
  readonly cluster: Cluster;
  readonly config: ClusterConfig;
  /** The node that may have unreplicated data. */
  readonly failed: PveNode;
  /** The guest's current node. It is undefined if the guest has been deleted. */
  readonly home: PveNode | undefined;
}

export interface Difference {
  readonly hasData: boolean;
  /** The last sync that the differing volumes share with the guest, or else the present time. */
  readonly copiedMs: number;
  /** The last sync that they have received. It is undefined if they were written to afterwards. */
  readonly receivedMs: number | undefined;
}

export interface SaveOptions {
  readonly transfers: Transfers;
  /** This is told why changes stay on the failed node. */
  onShortage(reason: string): void;
}

export interface WaitingChanges {
  readonly volume: string;
  readonly disk: SavedDisk;
  /** Destroys the changes, and keeps the replica. This needs no space. */
  discard(): Promise<void>;
}

/** HA may recover a guest on a node without a replica. Its `old` volumes are then the only ones from which it can start. */
export function whyStranded(
  { home, disks }: GuestSetup,
  old: ReadonlyMap<string, Volume>,
  live: ReadonlyMap<string, Volume>,
): string | undefined {
  const names = disks.flatMap(({ dataset }) => dataset ?? []);
  if (!names.some((name) => old.has(name)) || names.some((name) => live.has(name))) return undefined;
  return `its node ${home} has none of its disks (see "If HA chose a node without a replica" in tailmox help failback)`;
}

/** The replicas of disks that the guest no longer replicates, and that its job fails to delete because of saved data. */
export function stuckReplicas<T extends Volume>(
  { storages }: ClusterConfig,
  guest: GuestSetup,
  replicas: readonly T[],
): T[] {
  const volumes = allVolumesOf(guest).filter(isReplicated);
  // A disk on a storage that is not defined at the moment may be any of them.
  if (volumes.some(({ storageId }) => storageId && !storages.some(({ id }) => id === storageId))) return [];
  const wanted = volumes.map(({ volid }) => datasetIn(storages, volid));
  return replicas.filter(
    ({ name, syncs, hasKeptBase }) => hasKeptBase && syncs.length > 0 && !wanted.includes(name),
  );
}

/** How a guest that was moved without its disks gets back to them. */
export function returnAdvice(guest: GuestSetup, node: string): string {
  return guest.ha === undefined
    ? `to return it to them: mv ${configPath(guest, guest.home)} ${configPath(guest, node)}`
    : 'see "If HA chose a node without a replica" in tailmox help failback';
}

/** The volumes that a guest left on a node (src/guests/left-disks.ts). A deleted guest has none, so its disks are saved like any others. */
export async function readLeftVolumes(
  config: ClusterConfig,
  guest: string,
  node: string,
): Promise<readonly string[]> {
  const records = await readAdjustments(config.here);
  if (!config.homes.has(guest) || !records.some((one) => one.guest === guest)) return [];
  return leftOutOn(records, await readSetup(config, guest), node)?.volumes ?? [];
}

export async function readLeftDatasets(config: ClusterConfig, guest: string, node: string) {
  return (await readLeftVolumes(config, guest, node)).flatMap(
    (id) => datasetLeftOn(config.storages, id, node) ?? [],
  );
}

/** A left disk that still has a job's snapshot stays among the volumes, because saving it is then its only protection. */
export async function withoutLeftDisks<T extends Volume>(
  config: ClusterConfig,
  guest: string,
  node: string,
  volumes: ReadonlyMap<string, T>,
): Promise<ReadonlyMap<string, T>> {
  const names = await readLeftDatasets(config, guest, node);
  return new Map([...volumes].filter(([name, { syncs }]) => !names.includes(name) || syncs.length > 0));
}
