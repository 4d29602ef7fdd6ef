/** The answer to "can this guest start on that node, from which data, and without what?". assess.ts computes it. */

import type { CardReach } from "../cluster/guests/reach.ts";
import { listed } from "../format.ts";
import type { Backup, NodeBackups } from "../pve/guests/backups.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import type { Reason, ReplicaPlan } from "../replica-plan/types.ts";
import type { MirrorUse } from "./directories.ts";
import type { NodeFacts } from "./node-facts.ts";

/** The data from which the guest would start. */
export type Source =
  /** `syncedMs` is the last sync of the disk that is furthest behind. With `isUneven`, another disk has a later one. */
  | { readonly kind: "replica"; readonly syncedMs: number; readonly isUneven?: boolean }
  /** Its disks are on shared storage, or it has none, or a migration brings them along. */
  | { readonly kind: "shared" }
  | { readonly kind: "backup"; readonly backup: Backup }
  | { readonly kind: "none" };

/** The time of the data from which the guest starts. It is undefined if that is current, or if there is none. */
export function dataTimeOf(source: Source): number | undefined {
  return source.kind === "replica"
    ? source.syncedMs
    : source.kind === "backup"
      ? source.backup.timeMs
      : undefined;
}

/** Why a node lacks a volume. With "no-replica", nothing but a job is missing, and with "not-synced" only a run of it. */
export type VolumeCode = Reason | "no-replica" | "not-synced" | "storage-lost";

/** The code of an obstacle or an adjustment in --json. Whatever else a node lacks is told apart by its key. */
export function codeOf({ code }: Pick<Obstacle, "code">): VolumeCode | "unsuitable-node" {
  return code ?? "unsuitable-node";
}

/** A reason why the guest cannot start on the node. */
export interface Obstacle {
  /** It is set for a volume. See `codeOf`. */
  readonly code?: VolumeCode | undefined;
  /** The configuration key, "ha" or "space". */
  readonly key: string;
  /** Such as "pve2 has 4 CPUs, but it needs 8". */
  readonly why: string;
  /** What to do while the guest's own node is up. */
  readonly fix: string;
  /** The fix changes the guest on its own node, so it is of no use in an outage. That is implied by an `override`. */
  readonly needsHome?: boolean | undefined;
  /** The option that lifts the obstacle, which also works when the guest's own node is down. */
  readonly override?: "overcommit" | "mayNotFit" | "changeHardware" | "bridgeMap";
  /** The guest needs more memory than the node has at all, so no other guest can make room for it. */
  readonly isTooLarge?: true;
  /** The argument of --map-bridge that plugs the card into the LAN of the node's site, such as "vmbr0=vmbr0". */
  readonly mapping?: string;
}

/** A change to the guest's configuration with which it starts on the node. */
export interface Adjustment {
  readonly code?: VolumeCode | undefined;
  readonly key: string;
  /** Undefined deletes the key. `withSettings` in edit-config.ts applies it. */
  readonly value: string | undefined;
  /**
   * - "data": a disk, a bind mount or a shared directory is left out
   * - "directory": a directory is replaced with its mirror, or a clone of that with the original directory
   * - "script": a hookscript or cloud-init snippet is left out
   * - "device": a passed-through device is left out
   * - "cd": a drive is emptied or left out
   * - "network": a network card moves to another bridge
   * - "hardware": the virtual hardware changes, or a pinning to the host's CPUs is left out
   * - "state": the memory of a hibernated VM is discarded. It must never be restored, because the disks have changed.
   */
  readonly kind: "data" | "directory" | "script" | "device" | "cd" | "network" | "hardware" | "state";
  readonly summary: Summary;
  /** Such as "usb0 is a device of pve1". */
  readonly why: string;
  /** What makes the adjustment unnecessary, while the guest's own node is up. */
  readonly fix: string;
  /** The data or the scripts that it leaves out. */
  readonly items?: readonly LeftOutItem[];
  /** The mirrors to which `value` leads. */
  readonly mirrors?: readonly MirrorUse[];
  /** It lacks only directories whose first mirror is on its way. A failover still asks, but the owner has nothing to do. */
  readonly awaitsMirror?: true;
  /** What ends the lack of a directory, if that is no choice of the owner. `summary` then names what is lacking. */
  readonly until?: string;
}

/** What the guest starts without, such as "usb0", or with, such as "net0 on vmbr1". */
export type Summary =
  { readonly with: string; readonly without?: never } | { readonly without: string; readonly with?: never };

export interface LeftOutItem {
  /** Its volume, path or mapping, by which the owner's choice is recorded. */
  readonly id: string;
  /** Such as "/mnt/hdd/pictures" or "scsi1". */
  readonly name: string;
  /** Such as "2.1 GB" or "at most 1.4 TB". It is null if that is unknown. */
  readonly size: string | null;
  /** The owner has chosen that the guest fails over without it. */
  readonly isChosen: boolean;
  /** It is a new disk or directory, which the next sync or the first mirror brings. */
  readonly isAwaited?: true;
  /** What brings it instead of a sync, such as "it has failed back". */
  readonly until?: string;
}

export interface Assessment {
  readonly node: string;
  readonly source: Source;
  /** The guest starts if there are none. With the source "none" there is at least one. */
  readonly obstacles: readonly Obstacle[];
  /** There is at most one for each key. */
  readonly adjustments: readonly Adjustment[];
  /** What becomes of each card on a bridge, unless it is left out or is an obstacle. */
  readonly cards: readonly CardReach[];
  /** What could not be checked. It does not prevent an attempt, but nobody may promise that the guest starts. */
  readonly unknowns: readonly string[];
  /** What else the user must know before agreeing. */
  readonly remarks: readonly string[];
  /** What a replica on that node has or would have. Only the assessment of a failover has it. */
  readonly plan?: ReplicaPlan | undefined;
  /** In a prediction: it is a router that a failover leaves out unless the user names it. */
  readonly onlyByName?: true;
}

/** The assessment of a node on which the guest has no data to start from. */
export function withoutData(
  node: string,
  obstacles: readonly Obstacle[],
  unknowns: string[] = [],
): Assessment {
  return { node, source: { kind: "none" }, obstacles, adjustments: [], cards: [], unknowns, remarks: [] };
}

export interface AssessOptions {
  /**
   * A migration (the default is a failover) sends the guest's own disks itself, and adjusts nothing: whatever a
   * failover would adjust is an obstacle. The same holds for a restart on the guest's own node.
   */
  readonly purpose?: "failover" | "migration" | "restart";
  /**
   * The nodes that are supposed to fail, such as those of a site, the guest's own included. No guest is placed on them,
   * and the storages that depend on them count as lost even if they answer now. A real failover leaves it out, and goes
   * by what answers.
   */
  readonly lost?: ReadonlySet<string>;
  /** The site that fails, if `lost` stands for one. It takes the storage servers on its LAN along. */
  readonly lostSite?: string | undefined;
  /** The nodes that are still online at a site that is being failed over. They get no guest. */
  readonly avoided?: readonly string[] | undefined;
  /** The nodes that have returned at another location (src/cluster/sites/moved.ts). They get no guest either. */
  readonly moved?: readonly string[] | undefined;
  /** All guests of the cluster. One that serves a storage may itself have a disk on a storage that is lost. */
  readonly guests?: readonly GuestSetup[];
  /** The guests of `lost` that the failover starts, by VMID. `placeGuests` adds those that it places. */
  readonly restarted?: ReadonlyMap<string, Assessment>;
  /** The guest is migrated while it is off and stays off, so only what Proxmox's migration refuses is an obstacle. */
  readonly staysOff?: boolean;
  /** The volumes for which the migration has checked the storages itself, because they get other ones on the way. */
  readonly copiedKeys?: readonly string[] | undefined;
  /** Start it although the node has too little free memory. */
  readonly overcommit?: boolean;
  /** Restore it although its disks would not fit if they were full. */
  readonly mayNotFit?: boolean;
  /** Start it with fewer CPUs, another CPU type or machine version, or without a network card that has no bridge. */
  readonly changeHardware?: boolean;
  /** The bridge to use instead of one that the node lacks or that leads to another LAN there, by the name of that one. */
  readonly bridgeMap?: ReadonlyMap<string, string>;
  /** The node whose devices and directories the configuration names, if that is not the guest's current node. */
  readonly origin?: string;
  /** The facts of the guest's own node, with which its devices, snippets and CPU are compared. `assessOnNodes` finds them itself. */
  readonly home?: NodeFacts;
  /** What `readBackups` has found. A backup is the source on a node that does not have the system disk. */
  readonly backups?: ReadonlyMap<string, NodeBackups>;
  /** What `readOriginals` has found. Without it, a guest lacks its directories on the node from which it has failed over. */
  readonly originals?: readonly OriginalDirectory[];
}

/** A setting that a guest had on `node` before it failed over to clones, and whose directories are still there. */
export interface OriginalDirectory {
  readonly guest: string;
  readonly node: string;
  readonly key: string;
  readonly value: string;
  readonly paths: readonly string[];
  /** The time since the guest left them. */
  readonly ageMs: number;
  /** An interrupted failback has replaced some of their files, which may not match the others. */
  readonly isMixed: boolean;
}

/** Whether the guest's services may do damage with this adjustment, such as by writing to an empty mount point. */
export function isRisky({ kind }: Adjustment): boolean {
  return kind === "data" || kind === "script";
}

/** Whether the adjustment is risky, and the owner has not chosen it. A failover then asks, and the guest is not protected. */
export function needsConsent(adjustment: Adjustment): boolean {
  return isRisky(adjustment) && adjustment.items?.every(({ isChosen }) => isChosen) !== true;
}

export type Verdict = "starts" | "adjusted" | "unknown" | "blocked" | "unprotected";

export function verdictOf({ source, obstacles, adjustments, unknowns }: Assessment): Verdict {
  if (source.kind === "none") return unknowns.length > 0 ? "unknown" : "unprotected";
  if (obstacles.length > 0) return "blocked";
  if (unknowns.length > 0) return "unknown";
  return adjustments.length > 0 ? "adjusted" : "starts";
}

/** Such as "without usb0 and mp0, with net0 on vmbr1", or "" if there are none. */
export function formatAdjustments(adjustments: readonly Adjustment[]): string {
  // "Without the CD in ide2 and usb0" would seem to name two drives.
  const ordered = adjustments.toSorted((a, b) => Number(a.kind === "cd") - Number(b.kind === "cd"));
  return (["without", "with"] as const)
    .flatMap((word) => {
      const parts = [...new Set(ordered.flatMap(({ summary }) => summary[word] ?? []))];
      return parts.length > 0 ? `${word} ${listed(parts)}` : [];
    })
    .join(", ");
}
