/**
 * How the features reach the versions on a node's own storage. A volume is named "POOL/NAME" on every node, and has
 * snapshots. How a driver keeps those is its own business. Each change can be repeated after an interruption.
 * properties.ts says what each can do, and test/unit/storage/contract.ts checks a driver.
 *
 * Features use `driver` of disks.ts, which chooses thin/ for a volume that is named "lvmthin:STORAGE/LV", and zfs/ for
 * the others. What only ZFS needs is in `driver.zfsGuard` and `driver.zfsUpkeep` (zfs/driver.ts). tailmox sends a guest's
 * data to another node only through `withAdmission` (admission/).
 */

import type { Cluster } from "../cluster/cluster.ts";
import type { SpaceNeed } from "../cluster/storages/space.ts";
import { reasonOf, UserError } from "../errors.ts";
import type { Reader } from "../host/host.ts";
import type { GuestConfig } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import type { ClusterConfig, PveNode } from "../pve/nodes.ts";
import type { ReplicaId } from "../pve/replication/jobs.ts";
import type { Decision, Holding, Purpose } from "../space/decide.ts";
import type { Failover, SavedDisk } from "../state/records/failovers.ts";
import type { InitialSync } from "../state/records/initial-syncs.ts";
import type { DataSwitch, DiskSwitch } from "../state/records/switches.ts";
import type { PoolSpace } from "../storage-tools/pool.ts";
import type { FootprintItem } from "./footprint.ts";
import type { Discarded, Removal, RemovalPlan, Replica, ReplicaReader, SyncControl } from "./replicas.ts";
import type { Difference, SaveOptions, Sides, Stranded } from "./unreplicated.ts";
import type { ComparableVolume, SavedScope, Scope, Volume } from "./volume.ts";

/** What every kind of storage has to do in its own way. disks.ts adds the work that only one kind has. */
export interface Driver {
  /** The names of those of the pools that the node has, and of all volumes in them. This is cheap. */
  names(node: PveNode, pools: readonly string[]): Promise<string[]>;
  /** Those of the volumes that exist, and an entry for each of their pools that does. The replicas of `guests` have their disks' names. */
  read(
    node: Reader,
    names: readonly string[],
    guests?: readonly GuestSetup[],
  ): Promise<ReadonlyMap<string, Volume>>;
  /** Finds the volumes by name, because the configuration may no longer list them all. Throws E_TAKEOVER without a pool. */
  volumesOf(node: PveNode, scope: Scope): Promise<ReadonlyMap<string, ComparableVolume>>;
  listSaved(nodes: readonly PveNode[], record: SavedScope): Promise<SavedDisk[]>;
  /** Reads all volumes of these guests. Those of other guests in the same pools are listed without their snapshots. */
  list(cluster: Cluster, nodes: readonly string[], guests: readonly string[]): Promise<Inventory>;
  /** All pools of the kinds that these volumes are on, by the part of a volume's name before the last slash. */
  space(node: Reader, volumes: readonly string[]): Promise<ReadonlyMap<string, PoolSpace>>;
  /** Everything of tailmox that takes space in a node's pools, or keeps a volume there from being freed. */
  footprint(cluster: Cluster, node: PveNode, measureWithinMs?: number): Promise<FootprintItem[]>;
  /** For each set, the bytes that deleting all of it would free. On LVM-thin, a call can take minutes. */
  freed(node: Reader, sets: readonly (readonly Copy[])[], withinMs?: number): Promise<number[]>;
  /** The pools into which a request does not fit as they are. It only reads. Throws E_COPY_ROOM if a pool is damaged. */
  planRoom(cluster: Cluster, request: SpaceRequest): Promise<ShortPool[]>;
  /** Deletes the points that give way, and returns the pools that still lack room. A thin pool throws E_COPY_ROOM instead. */
  makeRoom(cluster: Cluster, request: SpaceRequest): Promise<ShortPool[]>;

  /** Makes a writable volume with that content. Returns false if the content is gone. */
  clone(node: PveNode, content: Copy, volume: string, isContainer?: boolean): Promise<boolean>;
  /** Makes an empty volume. */
  create(node: PveNode, volume: string, bytes: number): Promise<void>;
  /** Whether `clone` has made this disk of a guest. The volume itself records that, where Proxmox offers no way to write. */
  isCloned(node: PveNode, volume: string): Promise<boolean>;
  /** Changes nothing unless `from` exists and `to` does not. */
  rename(node: PveNode, from: string, to: string): Promise<void>;
  /** Mounts saved data or a clone read-only. With `sinceMs`, it also searches the files that have changed since. */
  mount(node: PveNode, volume: string, sinceMs?: number): Promise<MountedVolume>;
  /** Unmounts and destroys volumes. Throws E_RESTORE_POINT before the first one if saved data is still in use. */
  delete(cluster: Cluster, volumes: readonly Copy[]): Promise<void>;
  /** The scheduled points and the owner's snapshots that `delete` would destroy with a volume, if `alongWith` goes too. It throws as `delete` does. */
  deletedWith(cluster: Cluster, volume: Copy, alongWith: readonly Copy[]): Promise<DiskSnapshot[]>;
  switchNeeds(cluster: Cluster, change: DataSwitch): Promise<SwitchNeeds>;
  /** Permanently frees the space of the stopped guest's present state, so that the point fits. */
  discard(cluster: Cluster, change: DataSwitch): Promise<void>;
  /** The scheduled points and the owner's snapshots that `discard` would destroy. */
  discardedWith(cluster: Cluster, change: DataSwitch): Promise<DiskSnapshot[]>;
  /** Sends saved data to the guest's node, while the guest still runs. src/failover/make-live.ts has the other steps. */
  gather(
    cluster: Cluster,
    change: DataSwitch,
    limitMbit: number | undefined,
    onProgress: (message: string) => void,
  ): Promise<void>;
  /** Gives the stopped guest the version's disks, and its present ones their `savedName`. */
  exchange(cluster: Cluster, change: DataSwitch, wanted: GuestConfig): Promise<void>;

  /**
   * The snapshots of these volumes, oldest first, and any points that have outlived another disk of their guests. It starts
   * one program, because the timer calls it.
   */
  snapshots(node: Reader, volumes: readonly string[]): Promise<UsedSnapshot[]>;
  /** Takes a point of all these volumes or of none. After a kill, the first volume has it only if all do. */
  takePoint(
    cluster: Cluster,
    guest: GuestSetup & { readonly text: string },
    volumes: readonly string[],
    point: string,
  ): Promise<"taken" | "busy" | "changed">;
  /** Returns false if a sync or a migration is in the way. */
  deleteSnapshot(cluster: Cluster, guest: GuestSetup, snapshot: DiskSnapshot): Promise<boolean>;
  /** Those of a guest's snapshots on which a replica or the driver depends. `count` is as in `withoutNeeded`. */
  neededSnapshots(
    cluster: Cluster,
    guest: GuestSetup,
    all: readonly UsedSnapshot[],
    count?: number,
  ): Promise<UsedSnapshot[]>;

  /** Throws E_COPY_GUEST or E_COPY_STORAGE if the guest cannot be replicated there, and what `cluster.node` throws. */
  readReplica(cluster: Cluster, config: ClusterConfig, id: ReplicaId): Promise<Replica>;
  /** The same for many guests that have no job yet. It reads `volumes` once on each node. */
  replicaReader(cluster: Cluster, source: PveNode, volumes: readonly string[]): ReplicaReader;
  /** Takes one step of an initial sync, and records its progress in `sync`. After "ended", a job has taken over. */
  advanceSync(
    cluster: Cluster,
    sync: InitialSync,
    control: SyncControl,
  ): Promise<"advanced" | "waiting" | "ended">;
  /** Deletes what an initial sync has left on any node. Returns false if it has to be called again later. */
  discardSync(cluster: Cluster, sync: InitialSync, extent: Discarded): Promise<boolean>;
  /** `all` has the volumes of all removals. Throws E_COPY_IN_THE_WAY if anything else depends on the replica. */
  planRemoval(
    cluster: Cluster,
    removal: Removal,
    target: PveNode,
    all: readonly string[],
  ): Promise<RemovalPlan>;
  /** Lets the replicas on `nodes` follow a volume that `home` has renamed for another VMID. */
  renumber(home: PveNode, nodes: readonly PveNode[], old: string, renamed: string): Promise<void>;

  /** Returns a reason instead if the volumes must stay as they are. `setup` is undefined for a deleted guest. */
  compare(sides: Sides, scope: Scope, setup: GuestSetup | undefined): Promise<Difference | Stranded | string>;
  /** Whether a new disk has taken the name of one of these replicas, or one is among `stuckReplicas`, so that the guest's job keeps failing. */
  hasReplacedDisk(
    cluster: Cluster,
    node: PveNode,
    guest: string,
    replicas: readonly Volume[],
  ): Promise<boolean>;
  /** Makes progress in saving what `home` lacks, and returns false once nothing is left. Throws E_COPY_ROOM. */
  saveChanges(sides: Sides, failover: Failover, options: SaveOptions): Promise<boolean>;
  /** Makes the volumes a replica of `home`. If they have anything that is not saved, they only stay protected. */
  turnIntoReplica(sides: Sides, failover: Failover): Promise<void>;
  /** Makes whole volumes the saved data of a record, without copying them. */
  setAside(node: PveNode, record: SavedScope, volumes: readonly string[]): Promise<void>;
}

export interface SpaceRequest {
  readonly node: string;
  readonly purpose: Purpose;
  /** A volume need not exist yet. What is freed before the rest arrives counts as a negative need. */
  readonly needs: readonly SpaceNeed[];
  /** The guest for which the claim is made. */
  readonly guest?: string | undefined;
  /** The GUIDs of the snapshots that must stay, such as those that are being restored. */
  readonly spared?: readonly string[];
  /** The guests whose next sync these needs are. */
  readonly incoming?: readonly string[] | undefined;
}

/** A pool into which a request does not fit as it is. */
export interface ShortPool<T extends Holding = Holding> {
  readonly pool: PoolSpace;
  readonly decision: Exclude<Decision<T>, { readonly verdict: "go" }>;
}

/** The space that a switch takes on its node. */
export interface SwitchNeeds {
  /** What other nodes have to send. */
  readonly arriving: readonly SpaceNeed[];
  /** `arriving` is only an upper limit, because a transfer first compares it with similar data. */
  readonly isIncomplete: boolean;
  /** What the exchange itself takes. What a discarded state frees is negative. */
  readonly taken: readonly SpaceNeed[];
}

/** What some nodes have. The methods decide from that, without asking the storage again. */
export interface Inventory {
  /** The volumes and pools of each node that has answered, by name. */
  readonly nodes: ReadonlyMap<string, ReadonlyMap<string, ListedVolume>>;
  /** Why each other node has not. */
  readonly unknown: ReadonlyMap<string, string>;
  /** How one of the copies can take the place of a volume on the switch's node, or undefined if none can. */
  replacement(
    change: Pick<DataSwitch, "guest" | "node" | "takenMs">,
    volume: string,
    copies: readonly Copy[],
  ): DiskSwitch | undefined;
  /** Throws E_RESTORE_POINT unless the switch can succeed in a pool with room, and the replicas can follow it. */
  assertPossible(change: DataSwitch, wanted: GuestConfig, replicas: readonly string[]): Promise<void>;
}

export interface ListedVolume extends Volume {
  /** The GUID of the snapshot on which it depends, unless that is a template's. */
  readonly base: string | undefined;
  /** For saved data, the GUID of the last snapshot that it shares with the guest's volume. */
  readonly fork: string | undefined;
  /** Like `wasWritten`, but without what the storage itself writes. */
  readonly wasUsed: boolean;
  readonly snapshots: readonly DiskSnapshot[];
}

export interface DiskSnapshot {
  readonly volume: string;
  /** It is the same on every node that has this snapshot. */
  readonly guid: string;
  /** The disks of one sync or point share it. A point has a name such as "auto-20261228-2347". */
  readonly name: string;
  /** A "helper" is the driver's own, and is deleted once it is neither in use nor needed. */
  readonly kind: "sync" | "point" | "helper" | "other";
  readonly timeMs: number;
  /** What deleting it would free. */
  readonly bytes?: number | undefined;
  /** It is the point from before an unusual change, and is kept until then (src/space/churn.ts). */
  readonly keptUntilMs?: number | undefined;
}

/** The name of the scheduled point that a snapshot is a part of. */
export function pointOf({ kind, name }: DiskSnapshot): string | undefined {
  return kind === "point" ? name : undefined;
}

export interface UsedSnapshot extends DiskSnapshot {
  readonly isInUse: boolean;
  readonly clones: readonly string[];
}

/** Where one disk of a version is. Without `snapshot`, the volume's present content is meant. */
export interface Copy {
  readonly node: string;
  readonly volume: string;
  readonly snapshot?: DiskSnapshot;
}

/** This is part of --json. */
export interface MountedVolume {
  readonly node: string;
  readonly dataset: string;
  /** On LVM-thin, the device of the clone that is mounted. */
  readonly device?: string;
  readonly folders: readonly string[];
  /** The files that have changed since the last sync, up to 10,000 for each directory. */
  readonly changed: readonly string[];
  readonly unmounted: readonly Unmounted[];
}

/** A file system or other content that is not mounted. This is part of --json. */
export interface Unmounted {
  /** It is null for a disk without partitions. */
  readonly partition: number | null;
  /** The name that blkid gives it, such as "btrfs" or "LVM2_member". */
  readonly type: string;
  readonly cause: "devices" | "seed" | "journal" | "log" | "type" | "error";
}

export function refusal(likely: string, fix: string): UserError {
  return new UserError("E_RESTORE_POINT", "the restore point cannot be used in this way", { likely, fix });
}

/** What `read` returns on each node that answers, and the `unknown` of an inventory. */
export async function readNodes<T>(
  cluster: Cluster,
  { members }: ClusterConfig,
  names: readonly string[],
  read: (node: PveNode) => Promise<T>,
) {
  const unknown = new Map<string, string>();
  const answers = names.map(async (name) => {
    try {
      if (members.size > 1 && !(await cluster.isOnline(name))) throw new Error("it is offline");
      return [[name, await read(await cluster.node(name))] as const];
    } catch (error) {
      unknown.set(name, reasonOf(error));
      return [];
    }
  });
  return { found: new Map((await Promise.all(answers)).flat()), unknown };
}
