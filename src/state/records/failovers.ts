/**
 * Each record is about data that a guest has left behind on a node. A `Failover` is still being worked on, and goes through
 * the stages that src/failover/failover.ts describes. `SavedData` only waits for the owner. failover-file.ts reads and
 * changes the records, and failover-format.ts knows how they are stored.
 */

import { counted, formatGuests, timeStamp, utcTime } from "../../format.ts";
import { otherPoolsOf, thinPoolsOf } from "../../pve/guests/storage.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { hasThinJob, jobsOf } from "../../pve/replication/jobs.ts";
import { withoutThin } from "../../storage-tools/volume-names.ts";

export type FailoverRecord = Failover | SavedData;
export type OutageRecord = Failover | UnreplicatedData;
export type SavedData = UnreplicatedData | FormerState;

interface Data {
  readonly guest: string;
  /** The node on which the data was written. After an outage, that is the failed node. */
  readonly fromNode: string;
  /** The node whose service saves the data, or has saved it. */
  readonly serviceNode: string;
  /** The time of the failover, or of whatever else has made the guest leave the data. */
  readonly takenMs: number;
  /** The time of the replica or restore point from which the guest has continued. */
  readonly copiedMs: number;
  /** The latest time at which the guest can have written the data. */
  readonly endedMs?: number | undefined;
  /** The pools of the storages on which it has disks. */
  readonly pools: string[];
  /** The pools of the other storages, which may have a disk that was removed from its configuration. */
  readonly otherPools?: string[] | undefined;
  readonly savedDisks: SavedDisk[];
  /** They are from different times, because a sync had reached only some of them. */
  readonly isPartialSync?: boolean | undefined;
  /** The archive from which the guest or the data was restored. `copiedMs` is then the time of that backup. */
  readonly backup?: string | undefined;
  /**
   * The volumes that a guest without a replica had on `fromNode`. From the stage "saved" on, these are only the ones that
   * stay there under their own names, because they are not on ZFS.
   */
  readonly oldDisks?: string[] | undefined;
}

export interface SavedDisk {
  readonly node: string;
  readonly dataset: string;
  readonly bytes: number;
  /** The guid of the guest's snapshot that it is a clone of. A whole disk has none. */
  readonly origin?: string | undefined;
  /** The name of that snapshot, if it is one of the owner's. That happens after a rollback. */
  readonly snapshot?: string | undefined;
}

interface AfterOutage extends Data {
  /** "detected": a node has found the data without `tailmox failover`. It may have had only a replica. */
  readonly cause: "failover" | "detected";
  /** The replication jobs that tailmox disables until the data is saved. */
  readonly jobs: string[];
  /** tailmox lets HA ignore the guest until it has started. This is the state to restore. */
  readonly haState?: string | undefined;
  /** A command of the owner has chosen the guest's other instance. */
  readonly isChosen?: boolean | undefined;
  /** The guest was still running on the failed node, and was stopped there. */
  readonly ranTwice?: boolean | undefined;
  /** A failback has since returned the guest to the node from which it first failed over. */
  readonly failedBack?: boolean | undefined;
  /** Why changes are saved on the failed node. Once it is set, nothing more is sent to the guest's current one. */
  readonly shortage?: string | undefined;
}

export interface Failover extends AfterOutage {
  /** "away": the failed node has not returned. "saved": the data is safe, but the jobs are still disabled. */
  readonly stage: "away" | "saving" | "saved";
  /** It is absent once the guest has started (src/failover/finish.ts). */
  readonly start?: PendingStart | GivenUpStart | FailedLiveRestore | undefined;
  readonly obstacle?: Obstacle | undefined;
  /** `failback --undo` has begun to shut the guest down while the failed node was away. */
  readonly isBeingUndone?: boolean | undefined;
}

/** What remains of a `Failover`. It is "inspected" once somebody has looked at the data. */
interface UnreplicatedData extends AfterOutage {
  readonly stage: "closed" | "inspected";
  readonly start?: GivenUpStart | undefined;
}

/** Data that the guest has left at the owner's request. It says nothing about where the guest belongs. */
export interface FormerState extends Data {
  readonly stage: "closed" | "inspected";
  /**
   * The guest had this state before `failback --undo` or `tailmox restore`, or this was its replica until Proxmox restored a
   * backup over it ("replaced") or deleted it. A "migration" has left it behind, with snapshots that could not move.
   * A replica that has "differed" from its source may be the intact one of the two.
   */
  readonly cause: "undo" | "restore" | "replaced" | "deleted" | "migration" | "differed";
}

export interface StartPlan {
  /** Without it, the service does not reassign the guest. */
  readonly confirmed?: Confirmation | undefined;
  /** The snapshot to which the guest goes back before it starts. */
  readonly fromPoint?: string | undefined;
  /** The last task that had started or stopped the guest on its new node before the failover, or "" if there was none. */
  readonly lastTask?: string | undefined;
  /** How often the service has tried to start it. */
  readonly attempts?: number | undefined;
}

type PendingStart = StartPlan & { readonly state: "pending"; readonly error?: string | undefined };
/** The service does not try again, but the command does. */
type GivenUpStart = StartPlan & { readonly state: "given up"; readonly error: string };
/** The guest has started, but its disks are incomplete. */
type FailedLiveRestore = { readonly state: "restore failed"; readonly error: string };

/** The plan and the options that the owner has confirmed. */
interface Confirmation {
  readonly on: string;
  /** The names of the settings that are left out or changed. */
  readonly changes: string[];
  readonly risks: string[];
  readonly changeHardware: boolean;
  readonly bridges: [string, string][];
  readonly restoreTo?: string | undefined;
}

/** Why the data cannot be saved. The first two are instances that tailmox may not stop (src/failover/instances.ts). */
export type Obstacle =
  | { readonly kind: "instance runs" | "router runs" }
  | { readonly kind: "no space" | "error"; readonly message: string };

/** Other nodes query, stop and start this unit by name, whichever release they run. */
export const FAILOVER_UNIT = "tailmox-takeover.service";

/** Whether the failover service still has work to do for it. */
export function isOpen(record: FailoverRecord): record is Failover {
  return record.stage !== "closed" && record.stage !== "inspected";
}

export function isOfOutage(record: FailoverRecord): record is OutageRecord {
  return record.cause === "failover" || record.cause === "detected";
}

/** Whether only `tailmox restore` lists it, and `tailmox failover` does not. */
export function isRestorePoint({ cause }: FailoverRecord): boolean {
  return ["restore", "replaced", "deleted", "migration", "differed"].includes(cause);
}

/** Whether the guest has left `fromNode` in an outage, and has not failed back. */
export function isDisplaced(record: FailoverRecord): boolean {
  return isOfOutage(record) && !record.failedBack;
}

/** Returns undefined unless the guest has yet to be started. */
export function dueStart(record: FailoverRecord): PendingStart | GivenUpStart | undefined {
  return isOfOutage(record) && record.start?.state !== "restore failed" ? record.start : undefined;
}

/** Whether the command or the service is still going to start the guest. */
export function willBeStarted(record: FailoverRecord): boolean {
  return dueStart(record)?.state === "pending";
}

export function givenUp(start: PendingStart | GivenUpStart): GivenUpStart {
  return { ...start, state: "given up", error: start.error ?? "the failover was interrupted" };
}

export function closeFailover(failover: Failover): UnreplicatedData {
  const { obstacle: _, ...rest } = failover;
  const start = dueStart(failover);
  return { ...rest, stage: "closed", start: start && givenUp(start) };
}

export function describeObstacle(obstacle: Obstacle): string {
  if ("message" in obstacle) return obstacle.message;
  return obstacle.kind === "router runs"
    ? "it is that node's router, and still runs there"
    : "it still runs there";
}

export function waitsForSpace(record: FailoverRecord): boolean {
  return record.stage === "saving" && record.obstacle?.kind === "no space";
}

/** The ways out for a record that waits for space, or undefined for any other. */
export function spaceAdvice(failover: FailoverRecord): string | undefined {
  if (!waitsForSpace(failover)) return undefined;
  return (
    `to keep the changes, free up space on ${failover.fromNode} until zfs list shows some as available; tailmox retries every minute. ` +
    `To inspect them now: tailmox failover --unreplicated ${nameOf(failover)}. To discard them permanently, add --delete`
  );
}

/** Such as "104-20261225-171203". The time, in UTC, tells several failovers of one guest apart. */
export function nameOf({ guest, takenMs }: Pick<FailoverRecord, "guest" | "takenMs">): string {
  return `${guest}-${new Date(takenMs).toISOString().slice(0, 19).replace(/[-:]/g, "").replace("T", "-")}`;
}

/** Its name as a restore point, such as "saved-1225-171203", in local time. */
export function pointNameOf({ takenMs }: Pick<FailoverRecord, "takenMs">, prefix = "saved"): string {
  return `${prefix}-${timeStamp(takenMs).slice(4)}${String(new Date(takenMs).getSeconds()).padStart(2, "0")}`;
}

/** A time at or after `wantedMs` that gives a new record of this guest a name of its own. */
export function freeTime(
  failovers: readonly Pick<FailoverRecord, "guest" | "takenMs">[],
  guest: string,
  wantedMs: number,
): number {
  let takenMs = wantedMs;
  while (failovers.some((one) => nameOf(one) === nameOf({ guest, takenMs }))) takenMs += 1_000;
  return takenMs;
}

/** The argument for --unreplicated: the VMID, unless the guest has several records. */
export function shortName(failover: FailoverRecord, all: readonly FailoverRecord[]): string {
  const others = all.filter((one) => one.guest === failover.guest && !isRestorePoint(one));
  return others.length > 1 || isRestorePoint(failover) ? nameOf(failover) : failover.guest;
}

/**
 * A saved dataset that shares no snapshot with the guest, so that it may be the only copy of everything in it. The RAM
 * state of a snapshot that was never replicated counts among the changes, because it cannot be attached as a disk.
 */
export function isWholeDisk({ origin, dataset }: SavedDisk): boolean {
  return origin === undefined && !/-vm-\d+-state-[^/]+$/.test(dataset);
}

/** The whole disks that are kept on the failed node under their own names. */
export function oldDisksOf({ stage, oldDisks = [] }: FailoverRecord): readonly string[] {
  return stage === "away" || stage === "saving" ? [] : oldDisks;
}

/** A record that replaces others takes over their `oldDisks`, because nothing else says that those are saved data. */
export function withDisksOf(failover: FailoverRecord, replaced: readonly FailoverRecord[]): FailoverRecord {
  const oldDisks = [...new Set([failover, ...replaced].flatMap((one) => one.oldDisks ?? []))];
  return oldDisks.length > 0 ? { ...failover, oldDisks } : failover;
}

export function hasSavedData(failover: FailoverRecord): boolean {
  return failover.savedDisks.length + oldDisksOf(failover).length > 0;
}

export function hasWholeDisks(record: FailoverRecord): boolean {
  return record.savedDisks.some(isWholeDisk) || oldDisksOf(record).length > 0;
}

/**
 * For example "changes from guest 104 since 2026-03-01 14:05 UTC", or "1 whole disk from guest 104". It gives no duration,
 * because the guest may have been off for most of the time until `endedMs`.
 */
export function formatSavedData(failover: FailoverRecord): string {
  const { guest, copiedMs, savedDisks, cause, takenMs } = failover;
  if (cause === "deleted") return `the disks of deleted guest ${guest}`;
  if (cause === "differed") return `a replica of guest ${guest} that differed from its source`;
  if (isRestorePoint(failover))
    return `a state of guest ${guest} that a ${cause === "migration" ? cause : "restore"} saved at ${utcTime(takenMs)} UTC`;
  const disks = savedDisks.filter(isWholeDisk).length + oldDisksOf(failover).length;
  const since = `since ${utcTime(copiedMs)} UTC`;
  if (disks === 0) return `changes from guest ${guest} ${since}`;
  return `${counted(disks, "whole disk")} from guest ${guest}${savedDisks.every(isWholeDisk) ? "" : ` and its changes ${since}`}`;
}

/** Names each kind of data once, as in "changes from guests 100, 101; the disks of deleted guest 104". */
export function summarizeSavedData(records: readonly FailoverRecord[]): string {
  if (records.length === 1) return records.map(formatSavedData).join();
  const kinds = records.flatMap((record) => kindsOf(record).map((kind) => ({ kind, guest: record.guest })));
  return [...Map.groupBy(kinds, ({ kind }) => kind)]
    .map(
      ([kind, own]) =>
        `${kind} ${formatGuests([...new Set(own.map(({ guest }) => guest))].sort((a, b) => Number(a) - Number(b)))}`,
    )
    .join("; ");
}

function kindsOf(record: FailoverRecord): string[] {
  if (record.cause === "deleted") return ["the disks of deleted"];
  if (record.cause === "differed") return ["differing replicas of"];
  if (isRestorePoint(record)) return ["former states of"];
  if (!hasWholeDisks(record)) return ["changes from"];
  return record.savedDisks.every(isWholeDisk) ? ["whole disks from"] : ["whole disks from", "changes from"];
}

/** For example "unreplicated data has been saved: 1 whole disk from guest 104". */
export function describeSavedData(failovers: readonly FailoverRecord[]): string {
  const list = failovers.map(formatSavedData).join(", ");
  return `unreplicated data has been saved: ${list}`;
}

/** The pools of a record about a guest's volumes. Thin ones count only if the guest has a job, which earlier releases lack. */
export function poolsToSearch(
  config: Pick<ClusterConfig, "jobs" | "homes" | "storages">,
  guest: string,
  used: readonly string[],
) {
  const thin = hasThinJob(config, guest) ? thinPoolsOf(config) : [];
  const pools = thin.length > 0 ? [...used] : withoutThin(used);
  return { pools, otherPools: [...otherPoolsOf(config, []), ...thin].filter((one) => !pools.includes(one)) };
}

/** The nodes that have the guest or a replica of it. For a deleted guest, they are the two nodes that the record names. */
export function nodesWithVolumes(
  config: ClusterConfig,
  { guest, serviceNode, fromNode }: FailoverRecord,
): string[] {
  const home = config.homes.get(guest);
  const names =
    home === undefined
      ? [serviceNode, fromNode]
      : [home, ...jobsOf(config, guest).map(({ target }) => target)];
  return [...new Set(names)].filter((name) => config.members.has(name));
}
