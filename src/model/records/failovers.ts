import { z } from "zod";
import { counted, longTime, utcTime } from "../../format.ts";
import type { Reader } from "../../host/host.ts";
import { line } from "../../host/json.ts";
import { parseState, type StateFile, stateError } from "../../host/state-file.ts";
import { nodeName } from "../../pve/membership.ts";

/** It records what `tailmox failover` has done and has yet to do. It is in /etc/pve, so that any node can continue. */
export const FAILOVERS_FILE = "/etc/pve/tailmox-takeovers.json";
/**
 * Other nodes query, stop and start this unit by name, whichever release they run. Under a new name, an earlier release
 * would take it for absent and work on the same data beside it.
 */
export const FAILOVER_UNIT = "tailmox-takeover.service";

const guest = z.string().regex(/^\d{1,9}$/);

const failoverJson = z.object({
  guest,
  /** The failed node. */
  lost: nodeName,
  /** The node whose service waits for the failed one. */
  keeper: nodeName,
  /** The time of the failover. */
  takenMs: z.number(),
  /** The last sync of the replica from which the guest was started. */
  copiedMs: z.number(),
  /** The latest time at which the guest can have written on the failed node. */
  endedMs: z.number().optional(),
  /** The pools of the ZFS storages on which it has disks. */
  pools: z.array(line),
  /** The pools of the other ZFS storages, which may have a disk that was removed from its configuration. */
  otherPools: z.array(line).optional(),
  /** The replication jobs that tailmox has disabled. */
  jobs: z.array(line),
  /** The guest has yet to be started. The next six fields end with this one (src/guests/failover/finish.ts). */
  mustStart: z.boolean(),
  /** The snapshot to which the guest goes back before it starts. */
  fromPoint: line.optional(),
  /** The plan and the options that the owner confirmed. Without them, the service does not reassign the guest. */
  confirmed: z
    .object({
      on: nodeName,
      /** The names of the settings that are left out or changed. */
      changes: z.array(line),
      risks: z.array(line),
      changeHardware: z.boolean(),
      bridges: z.array(z.tuple([line, line])),
      restoreTo: line.optional(),
    })
    .optional(),
  /** The last task that had started or stopped the guest on its new node before the failover, or "" if there was none. */
  lastTask: line.optional(),
  /** Why the guest has not started. */
  notStarted: line.optional(),
  /** How often the service has tried to start it. */
  attempts: z.number().optional(),
  /** The service does not try again. */
  isGivenUp: z.boolean().optional(),
  /**
   * "away": the failed node has not returned. "saved": the data is safe, but the jobs are still disabled. "kept": only
   * the saved data is left. "shown": somebody has looked at it.
   */
  stage: z.enum(["away", "saving", "saved", "kept", "shown"]),
  /** The datasets with the saved unreplicated data. */
  kept: z.array(
    z.object({
      node: nodeName,
      dataset: z.string().regex(/^\w[\w.:/ -]*\/kept-[\w.-]+$/),
      bytes: z.number(),
      /** The guid of the guest's snapshot that it is a clone of. A whole disk has none. */
      origin: line.optional(),
      /** The name of that snapshot, if it is one of the owner's. That happens after a rollback. */
      snapshot: line.optional(),
    }),
  ),
  /** The archive from which the guest was restored, if it had no replica. `copiedMs` is then the time of that backup. */
  backup: line.optional(),
  /**
   * The volumes that such a guest had on the failed node. From the stage "saved" on, these are only the ones that are kept
   * there under their own names, because they are not on ZFS.
   */
  disks: z.array(z.string().regex(/^\w[\w.-]*:[^\s\p{C}]+$/u)).optional(),
  /** A failback has since returned the guest to the node from which it first failed over. */
  failedBack: z.boolean().optional(),
  /** This is what the guest wrote after a failover that `failback --undo` has reversed. */
  isUndone: z.boolean().optional(),
  /**
   * This is no failover, but a guest's state from before a restore, or the replica of a deleted guest. Such a record has
   * `failedBack` and `isUndone`, so that it says nothing about where the guest belongs. An earlier release may drop this field.
   */
  reason: z.enum(["restore", "deleted"]).optional(),
  /** The last error. */
  trouble: line.optional(),
  /** Why changes were saved on the failed node, instead of being sent to the guest's current one. */
  shortage: line.optional(),
  /** A node found this data by itself, without `tailmox failover`. It may have had only a replica. */
  detected: z.boolean().optional(),
  /** Although this is `detected`, a command of the owner has chosen the other instance. An earlier release may drop this. */
  isChosen: z.boolean().optional(),
  /** The guest was still running on the failed node, and was stopped there. */
  ranTwice: z.boolean().optional(),
  /** HA had frozen the guest, so tailmox lets HA ignore it until it has started. This is the state to restore. */
  haState: z.string().regex(/^\w+$/).optional(),
});
export type Failover = z.output<typeof failoverJson>;

const testFailoverJson = z.object({
  node: nodeName,
  atMs: z.number(),
  guests: z.array(
    z.object({
      guest,
      on: nodeName.nullable(),
      ok: z.boolean(),
      /** The result as a message. */
      words: line,
      startMs: z.number(),
      ageMs: z.number(),
    }),
  ),
});
export type TestFailover = z.output<typeof testFailoverJson>;

const records = z.object({
  schemaVersion: z.literal(1),
  takeovers: z.array(failoverJson),
  /** The last test failover of each node. */
  rehearsals: z.array(testFailoverJson),
});
export type FailoverRecords = z.output<typeof records>;

/** For `status` and `doctor`, which report a damaged file as a finding: returns undefined for one. */
export function parseFailovers(text: string): FailoverRecords | undefined {
  return stateError(FAILOVERS_STATE, text) ? undefined : failoversIn(text);
}

export const FAILOVERS_STATE: StateFile<FailoverRecords> = {
  path: FAILOVERS_FILE,
  schema: records,
  // Earlier releases leave an empty file if the power fails while they create it.
  mayBeEmpty: true,
  records: "unfinished failovers, and the unreplicated data that was saved",
  fix:
    `run mv ${FAILOVERS_FILE} /root/; then on each node: systemctl restart tailmox-protect, ` +
    "which finds the unreplicated data again in ZFS. Enable disabled replication jobs only after that has run on their targets",
  code: "E_TAKEOVER",
};

/** Throws E_TAKEOVER for a damaged or newer file. */
export function failoversIn(text: string | undefined): FailoverRecords {
  return parseState(FAILOVERS_STATE, text) ?? { schemaVersion: 1, takeovers: [], rehearsals: [] };
}

/** Whether the failover service still has work to do for it. */
export function isOpen({ stage }: Failover): boolean {
  return stage !== "kept" && stage !== "shown";
}

/** Whether the command or the service is still going to start the guest. */
export function willBeStarted(failover: Failover): boolean {
  return isOpen(failover) && failover.mustStart && !failover.isGivenUp;
}

/** This `trouble` marks the record of an instance that tailmox may not stop (src/guests/failover/instances.ts). */
export const STILL_RUNS = "it still runs there";

/** These words in `trouble` mark a record that waits for space. An earlier release would drop a field of its own. */
export const NO_SPACE = "has no space left";

export function waitsForSpace({ stage, trouble }: Failover): boolean {
  return stage === "saving" && trouble?.includes(NO_SPACE) === true;
}

/** The ways out for a record that waits for space, or undefined for any other. */
export function spaceAdvice(failover: Failover): string | undefined {
  if (!waitsForSpace(failover)) return undefined;
  return (
    `to keep the changes, free up space on ${failover.lost} until zfs list shows some as available; tailmox retries every minute. ` +
    `To inspect them now: tailmox failover --unreplicated ${nameOf(failover)}. To discard them permanently, add --delete`
  );
}

/**
 * The failovers that involve a node. Given the guests' `owners`, they include those whose data is being sent to it. Throws
 * E_TAKEOVER for a damaged or newer file.
 */
export async function failoversWith(
  reader: Reader,
  node: string,
  owners?: ReadonlyMap<string, string>,
): Promise<Failover[]> {
  const { takeovers } = failoversIn(await reader.text(FAILOVERS_FILE));
  return takeovers.filter(
    ({ guest, stage, lost, keeper, kept }) =>
      lost === node ||
      keeper === node ||
      kept.some((one) => one.node === node) ||
      (stage === "saving" && owners?.get(guest) === node),
  );
}

/** Such as "104-20261225-171203". The time, in UTC, tells several failovers of one guest apart. */
export function nameOf({ guest, takenMs }: Pick<Failover, "guest" | "takenMs">): string {
  return `${guest}-${new Date(takenMs).toISOString().slice(0, 19).replace(/[-:]/g, "").replace("T", "-")}`;
}

/** A time at or after `wantedMs` that gives a new record of this guest a name of its own. */
export function freeTime(failovers: readonly Failover[], guest: string, wantedMs: number): number {
  let takenMs = wantedMs;
  while (failovers.some((one) => nameOf(one) === nameOf({ guest, takenMs }))) takenMs += 1_000;
  return takenMs;
}

/** The argument for --unreplicated: the VMID, unless the guest has several records. */
export function shortName(failover: Failover, all: readonly Failover[]): string {
  const others = all.filter(({ guest, reason }) => guest === failover.guest && !reason);
  return others.length > 1 || failover.reason ? nameOf(failover) : failover.guest;
}

/**
 * A saved dataset that shares no snapshot with the guest, so that it may be the only copy of everything in it. The RAM
 * state of a snapshot that was never replicated counts among the changes, because it cannot be attached as a disk.
 */
export function isWholeDisk({ origin, dataset }: Failover["kept"][number]): boolean {
  return origin === undefined && !/-vm-\d+-state-[^/]+$/.test(dataset);
}

/** The whole disks that are kept on the failed node under their own names. */
export function oldDisksOf({ stage, disks = [] }: Failover): readonly string[] {
  return stage === "away" || stage === "saving" ? [] : disks;
}

/** A record that replaces others takes over their `disks`, because nothing else says that those are saved data. */
export function withDisksOf(failover: Failover, replaced: readonly Failover[]): Failover {
  const disks = [...new Set([failover, ...replaced].flatMap((one) => one.disks ?? []))];
  return disks.length > 0 ? { ...failover, disks } : failover;
}

export function hasSavedData(failover: Failover): boolean {
  return failover.kept.length + oldDisksOf(failover).length > 0;
}

/**
 * For example "changes from guest 104 since 2026-03-01 14:05 UTC", or "1 whole disk from guest 104". It gives no duration,
 * because the guest may have been off for most of the time until `endedMs`.
 */
export function formatSavedData(failover: Failover): string {
  const { guest, copiedMs, kept, reason, takenMs } = failover;
  if (reason === "deleted") return `the disks of deleted guest ${guest}`;
  if (reason === "restore")
    return `a state of guest ${guest} that a restore saved at ${utcTime(takenMs)} UTC`;
  const disks = kept.filter(isWholeDisk).length + oldDisksOf(failover).length;
  const since = `since ${utcTime(copiedMs)} UTC`;
  if (disks === 0) return `changes from guest ${guest} ${since}`;
  return `${counted(disks, "whole disk")} from guest ${guest}${kept.every(isWholeDisk) ? "" : ` and its changes ${since}`}`;
}

/** For example "unreplicated data has been saved: 1 whole disk from guest 104". */
export function describeSavedData(failovers: readonly Failover[]): string {
  const list = failovers.map(formatSavedData).join(", ");
  return `unreplicated data has been saved: ${list}`;
}

export function formatTestFailover({ guests }: TestFailover): string {
  const good = guests.filter(({ ok }) => ok);
  const count = `${good.length} of ${guests.length} ${guests.length === 1 ? "guest" : "guests"} started`;
  if (good.length === 0) return count;
  const slowest = Math.ceil(Math.max(...good.map(({ startMs }) => startMs)) / 1000);
  return `${count}${good.length === 1 ? "" : ", each"} within ${slowest} s, with data up to ${longTime(Math.max(...good.map(({ ageMs }) => ageMs)))} old`;
}
