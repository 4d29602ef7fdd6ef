import type { PveNode } from "../pve/nodes.ts";
import type { Usage } from "../storage-tools/pool.ts";

/** What the features see of a volume on one node. */
export interface Volume extends Usage {
  readonly name: string;
  /** The size that the guest sees. It is 0 if there is no limit. */
  readonly size?: number;
  /** The snapshot of which it is a clone, and the time of the sync that took that snapshot, or 0. */
  readonly origin: string | undefined;
  readonly originMs: number;
  /** They begin with the oldest. A snapshot keeps its GUID and its time, in seconds since 1970, when it is sent. */
  readonly snapshots: readonly { readonly name: string; readonly guid: string; readonly created?: number }[];
  /** The names of the syncs whose state it still has, including those of an initial sync. */
  readonly syncs: readonly string[];
  /** The start of the newest run of a job that has reached it, or 0, and that job's ID. */
  readonly syncedMs: number;
  readonly lastJob: string | undefined;
  /** Like `syncedMs`, but without such a run it is the time of its newest snapshot. */
  readonly dataMs: number;
  /** Whether replication may have brought it to this node. */
  readonly isReceived: boolean;
  /** Whether anything was written to it since its last sync. */
  readonly wasWritten: boolean;
  /** See `protect`. */
  readonly isProtected: boolean;
  /** See `keepBases`. No job can delete such a volume. */
  readonly hasKeptBase?: boolean;
  /** It is a replica that Proxmox does not see until `promote`. */
  readonly needsPromotion?: boolean;
}

/** A guest's volume that can be compared with the `original` of the same name on the guest's present node. */
export interface ComparableVolume extends Volume {
  /** Whether it is a replica of that volume, or the beginning of one. */
  isReplicaOf(original: Volume, home: PveNode): Promise<boolean>;
  /** Whether a sync could overwrite anything. This is quick, and errs towards yes. */
  isAheadOf(original: Volume): boolean;
  /** Whether its content has really changed since its last sync. */
  hasOwnChanges(): Promise<boolean>;
}

/** Where to look for one guest's volumes. `pools` must be available, and `otherPools` are searched if the node has them. */
export interface Scope {
  readonly guest: string;
  readonly pools?: readonly string[];
  readonly otherPools?: readonly string[] | undefined;
}

/** Where to look for the data that one record has saved. */
export type SavedScope = Scope & { readonly takenMs: number };
