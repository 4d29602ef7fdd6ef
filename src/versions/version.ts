/**
 * A version of a guest, which the owner knows as a restore point, is a time, a configuration, and disks on some nodes.
 * A failover, its test, its undo and a restore differ only in which one they choose from list.ts, and in whether they
 * clone it (clone.ts) or make it live (plan-switch.ts).
 */

import type { listBackups } from "../pve/guests/backups.ts";
import type { GuestVolume } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import type { ClusterConfig } from "../pve/nodes.ts";
import type { SavedData } from "../state/records/failovers.ts";
import type { Copy, Inventory } from "../storage/driver.ts";
import type { Label } from "../storage-tools/rsync/archives.ts";

export type Version = DiskVersion | BackupVersion;
export type DiskVersion = Replica | SnapshotVersion | SavedState;

interface Common {
  readonly guest: string;
  /** It is unique among the versions with this VMID. */
  readonly name: string;
  readonly timeMs: number;
  /** The nodes that have it, or the storage of a backup. */
  readonly on: readonly string[];
  /** The space that only this version uses, on one node. */
  readonly bytes: number | undefined;
  readonly tool: GuestSetup["tool"];
  /** It belongs to a deleted guest, whose VMID another guest may have by now. */
  readonly isOfDeleted: boolean;
}

interface OnDisks extends Common {
  /** The configuration that has its settings, in `section` if there is one. It is empty if that is unknown. */
  readonly text: string;
  readonly disks: readonly VersionDisk[];
}

/** Lets any version be asked for a field that only some kinds can have. */
type Without<Key extends string> = Readonly<Partial<Record<Key, never>>>;

/** The newest sync that has reached all disks. */
interface Replica extends OnDisks, Without<"snapshot" | "section" | "saved"> {
  readonly kind: "replica";
  /** A later sync has reached only some of them. */
  readonly hasPartialSync: boolean;
  readonly wasUsed: boolean;
}

/** One of the owner's snapshots, or a scheduled point. */
export interface SnapshotVersion extends OnDisks {
  readonly kind: "snapshot" | "scheduled";
  /** Its own name, which another version may have too. */
  readonly snapshot: string;
  /** The same name, if Proxmox lists the snapshot. */
  readonly section?: string;
  /** The stored settings of a scheduled point are missing, so it has later ones. */
  readonly lacksSettings?: boolean;
  /** The saved data with which it has left the guest. */
  readonly saved?: SavedData;
}

/** The changes on a failed node, a state that the owner has left, or the remains of a deleted guest. */
interface SavedState extends OnDisks, Without<"snapshot" | "section"> {
  readonly kind: "unreplicated" | "saved" | "deleted";
  readonly saved: SavedData;
}

export interface BackupVersion extends Common, Without<"snapshot" | "saved"> {
  readonly kind: "backup";
  readonly backup: Archive & { readonly nodes: readonly string[]; readonly label?: Label };
}

type Archive = Awaited<ReturnType<typeof listBackups>>["listed"][number];

export interface VersionDisk {
  /** It is undefined for a pending disk, and for saved data that the configuration does not name. */
  readonly setting: GuestVolume | undefined;
  /** Its name as the guest's disk. It is undefined on a storage that has no driver. */
  readonly volume: string | undefined;
  readonly copies: readonly Copy[];
}

export interface Versions<Kind extends Version = Version> extends Inventory {
  readonly config: ClusterConfig;
  /** Newest first. Those of the nodes and backup storages in `unknown` are missing. */
  readonly points: readonly Kind[];
  /** The existing ones among the guests that were asked for, with the text of their configuration. */
  readonly guests: ReadonlyMap<string, GuestSetup & { readonly text: string }>;
}
