/** The answer to "can this guest have a replica on that node, and without what?". plan.ts computes it. */

import type { Section } from "../pve/files/section-file.ts";
import type { GuestVolume } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import type { ClusterConfig } from "../pve/nodes.ts";
import type { JobKind } from "../pve/replication/jobs.ts";
import type { Conversion } from "./zfs-advice.ts";

export interface ReplicaPlan {
  readonly guest: GuestSetup;
  readonly target: string;
  /** The kind of job that the guest gets, once nothing blocks it. */
  readonly kind: JobKind;
  /** Each volume once, without CDs. */
  readonly disks: readonly PlannedDisk[];
  /** Its syncs could deadlock it, so only a command that names the guest replicates it. */
  readonly mayHang: boolean;
}

export type PlannedDisk = ReplicatedDisk | UnreplicatedDisk;

interface Disk {
  readonly volume: GuestVolume;
  /** "former" is a volume that only snapshots or pending changes name. */
  readonly use: "system" | "data" | "firmware" | "unused" | "memory" | "former";
}

export interface ReplicatedDisk extends Disk {
  readonly fate: "replicated";
  readonly storage: string;
  /** On LVM-thin, the target may use another storage. */
  readonly targetStorage: string | undefined;
  /** The name is the same on every node, because all nodes share storage.cfg. */
  readonly dataset: string;
}

export interface UnreplicatedDisk extends Disk {
  /** The guest gets its replica without a disk that is "left out", and none at all while one "blocks". */
  readonly fate: "left-out" | "blocks";
  readonly reason: Reason;
  /** What would bring the disk into the replica, or else protect it at another site. */
  readonly remedy: Remedy;
  /** Proxmox's job fails until the disk has `replicate=0`. */
  readonly needsSkip: boolean;
}

/** docs/reference/scripting.md explains these codes, which are stable. */
export type Reason =
  | "bind-mount"
  | "passed-through"
  | "image"
  | "other-owner"
  | "shared-storage"
  | "skipped"
  | "unknown-storage"
  | "unsupported-storage"
  | "disabled-storage"
  | "other-kind"
  | "duplicate-storage"
  | "renamed-storage"
  | "no-thin-on-target"
  | "no-zfs-on-target"
  | "name-clash"
  | "no-room";

export type Remedy =
  /** Without `isMeasured`, it is not known whether the disk fits there. */
  | { readonly code: "move"; readonly storage: Section; readonly isMeasured: boolean }
  /** `tooLargeFor` is the storage to which it could move if there were room. */
  | { readonly code: "back-up"; readonly tooLargeFor?: { readonly storage: string; readonly node: string } }
  | { readonly code: "include"; readonly isMeasured: boolean }
  | { readonly code: "enable-storage"; readonly storage: Section }
  | { readonly code: "merge-storages" }
  | { readonly code: "convert-to-zfs"; readonly conversion: Conversion }
  | { readonly code: "share-zfs" | "rename-volume"; readonly advice: string }
  /** The replica would fit without the disk `without`. */
  | { readonly code: "free-space"; readonly storage: string; readonly without?: GuestVolume | undefined }
  | { readonly code: "remove" }
  | { readonly code: "copy" };

/** What the plan needs to know about the cluster. */
export interface PlanFacts extends Pick<ClusterConfig, "storages" | "homes" | "jobs"> {
  /** The storages of the target, if it is in another cluster yet. */
  readonly targetStorages?: readonly Section[] | undefined;
  /** Without it, no replica is refused for its size, and no move is known to fit. */
  readonly room?: Room | undefined;
}

/** Each answer is undefined if it has not been measured. */
export interface Room {
  /** How much a storage of a node takes before tailmox refuses a replica, or before its pool is reported as filling. */
  freeIn(node: string, storage: Section, purpose: "replica" | "move"): number | undefined;
  /** How much of a volume on `home` the target would have to receive. */
  toSend(dataset: string, home: string, target: string): number | undefined;
}
