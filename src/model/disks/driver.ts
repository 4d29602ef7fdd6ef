/**
 * How the features reach the versions on a node's own storage. A volume is named "POOL/NAME" on every node, and has
 * snapshots. How a driver keeps those is its own business. Each change can be repeated after an interruption.
 * test/unit/model/disks/contract.ts checks a driver.
 */

import { UserError } from "../../errors.ts";
import type { Reader } from "../../host/host.ts";
import type { StepResult } from "../../host/step.ts";
import type { GuestConfig } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import type { PveNode } from "../../pve/nodes.ts";
import type { ReplicationJob } from "../../pve/replication/jobs.ts";
import type { PoolSpace } from "../../storage/pool.ts";
import type { Cluster } from "../cluster.ts";
import type { DataSwitch, DiskSwitch } from "../records/switches.ts";
import type { Volume } from "./volume.ts";

export interface VersionDriver {
  /** Reads all volumes of these guests. Those of other guests in the same pools are listed without their snapshots. */
  list(cluster: Cluster, nodes: readonly string[], guests: readonly string[]): Promise<Inventory>;
  /** All pools of the kinds that these volumes are on, by the part of a volume's name before the last slash. */
  space(node: Reader, volumes: readonly string[]): Promise<ReadonlyMap<string, PoolSpace>>;
  /** Makes a writable volume with that content. Returns false if the content is gone. */
  clone(node: PveNode, content: Copy, volume: string, isContainer?: boolean): Promise<boolean>;
  create(node: PveNode, volume: string, bytes: number): Promise<void>;
  /** Changes nothing unless `from` exists and `to` does not. */
  rename(node: PveNode, from: string, to: string): Promise<void>;
  /** Mounts saved data or a clone read-only. With `sinceMs`, it also searches the files that have changed since. */
  mount(node: PveNode, volume: string, sinceMs?: number): Promise<MountedVolume>;
  /** Unmounts and destroys volumes. Throws E_RESTORE_POINT before the first one if saved data is still in use. */
  delete(cluster: Cluster, volumes: readonly Copy[]): Promise<void>;
  /** Reads a replica and its source in full. If they differ, the next sync repairs the replica. */
  verify(
    cluster: Cluster,
    guest: GuestSetup,
    target: string,
    mustStop: () => Promise<boolean>,
  ): Promise<Comparison>;
  readonly points: PointDriver;
  readonly live: LiveDriver;
}

/** It is "needless" if the storage checks its own data, and "unknown" if it was stopped or the source lacks that sync. */
export type Comparison = "equal" | "different" | "unknown" | "needless";

/** Scheduled restore points, and what they mean for the owner's own snapshots. */
export interface PointDriver {
  /** Whether this volume's snapshots depend on nothing. They then block no rollback, and stay when the guest goes back. */
  areIndependent(volume: string): boolean;
  /**
   * The snapshots of these volumes, oldest first, and any points that have outlived another disk of their guests. It starts
   * one program, because the timer calls it.
   */
  snapshots(node: Reader, volumes: readonly string[]): Promise<UsedSnapshot[]>;
  /** Takes a point of all these volumes or of none. After a kill, the first volume has it only if all do. */
  take(
    cluster: Cluster,
    guest: GuestSetup & { readonly text: string },
    volumes: readonly string[],
    point: string,
  ): Promise<"taken" | "busy" | "changed">;
  /** Returns false if a sync or a migration is in the way. */
  delete(cluster: Cluster, guest: GuestSetup, snapshot: DiskSnapshot): Promise<boolean>;
  /** Those of a guest's snapshots on which a replica or the driver depends. `count` is as in `withoutNeeded`. */
  needed(
    cluster: Cluster,
    guest: GuestSetup,
    all: readonly UsedSnapshot[],
    count?: number,
  ): Promise<UsedSnapshot[]>;
  /** Whether tailmox is the reason why Proxmox has failed to delete one of its own snapshots. */
  obstructs(node: PveNode, volumes: readonly string[], snapshot: string): Promise<boolean>;
  /** Takes such a snapshot off the volumes, whatever depends on it. */
  clear(node: PveNode, volumes: readonly string[], snapshot: string): Promise<void>;
}

/** The steps that make a version live, in their order (src/guests/make-live.ts). */
interface LiveDriver {
  /** Sends saved data to the guest's node, while the guest still runs. */
  gather(
    cluster: Cluster,
    change: DataSwitch,
    limitMbit: number | undefined,
    onProgress: (message: string) => void,
  ): Promise<void>;
  /** Gives the stopped guest the version's disks, and its present ones their `savedName`. */
  exchange(cluster: Cluster, change: DataSwitch, wanted: GuestConfig): Promise<void>;
  /** Lets the paused jobs continue from what the replicas share with the new disks. */
  rebase(cluster: Cluster, change: DataSwitch): Promise<void>;
  /** Reserves the space of thick volumes again. It only warns, so that a full pool keeps no guest off. */
  reserve(node: PveNode, change: DataSwitch): Promise<StepResult[]>;
  send(cluster: Cluster, change: DataSwitch, job: ReplicationJob): Promise<void>;
  /** Whether `tidy` has work, which has had to wait for all replicas. */
  isUntidy(cluster: Cluster, guest: GuestSetup, all: readonly DiskSnapshot[]): Promise<boolean>;
  tidy(cluster: Cluster, guest: string): Promise<void>;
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
  /** Throws E_RESTORE_POINT or E_COPY_ROOM unless the switch can succeed, and the replicas can follow it. */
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
}

export function refusal(likely: string, fix: string): UserError {
  return new UserError("E_RESTORE_POINT", "the restore point cannot be used in this way", { likely, fix });
}
