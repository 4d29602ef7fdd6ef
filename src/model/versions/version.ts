/** Every version of a guest is a restore point: a time, a configuration, and disks on some nodes. */

import type { Blocker } from "../../guests/restore/scheduled/eligible.ts";
import type { listBackups } from "../../pve/guests/backups.ts";
import type { GuestVolume } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import type { Datasets, Snapshot } from "../../storage/zfs/datasets.ts";
import type { FailoverRecord } from "../records/failovers.ts";

export type PointKind =
  | "replica"
  | "snapshot"
  | "scheduled"
  | "unreplicated"
  | "saved"
  | "deleted"
  | "backup";

export interface Point {
  readonly guest: string;
  /** It is unique among the points with this VMID. */
  readonly name: string;
  readonly kind: PointKind;
  readonly timeMs: number;
  /** The nodes that have it, or the storage of a backup. */
  readonly on: readonly string[];
  /** The space that only this point uses, on one node. */
  readonly bytes: number | undefined;
  readonly tool: GuestSetup["tool"];
  /** The configuration that has its settings, in `section` if there is one. It is empty if that is unknown. */
  readonly text: string;
  /** The name of a snapshot or a scheduled point, which another point may have too. */
  readonly snapshot?: string;
  /** The same name, if Proxmox lists the snapshot. */
  readonly section?: string;
  /** The stored settings of a scheduled point are missing, so it has later ones. */
  readonly lacksSettings?: boolean;
  readonly disks: readonly PointDisk[];
  /** The saved data that it is a part of. */
  readonly saved?: FailoverRecord;
  /** It belongs to a deleted guest, whose VMID another guest may have by now. */
  readonly isOfDeleted: boolean;
  readonly backup?: Archive & { readonly nodes: readonly string[] };
}

export interface PointDisk {
  /** It is undefined for saved data that the configuration does not name. */
  readonly setting: GuestVolume | undefined;
  /** The dataset's name as the guest's disk. It is undefined for a disk that is not on a node's own ZFS. */
  readonly volume: string | undefined;
  readonly copies: readonly Copy[];
}

/** Without `snapshot`, the dataset's present content is meant. */
export interface Copy {
  readonly node: string;
  readonly dataset: string;
  readonly snapshot?: Snapshot;
}

export interface Points {
  /** Newest first. */
  readonly points: readonly Point[];
  /** The existing ones among the guests that were asked for. */
  readonly guests: ReadonlyMap<string, GuestSetup>;
  /** The snapshots that keep those guests from getting scheduled points. */
  readonly blockers: ReadonlyMap<string, Blocker | undefined>;
  /** The datasets of those guests on each node that has answered. */
  readonly trees: ReadonlyMap<string, Datasets>;
  /** The nodes and backup storages that could not be asked, with the reason. Their points are missing. */
  readonly unknown: ReadonlyMap<string, string>;
}

export type Archive = Awaited<ReturnType<typeof listBackups>>["listed"][number];
