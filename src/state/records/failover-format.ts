/** How the records of failovers.ts are stored. Other releases depend on every name and sentence here. */

import { z } from "zod";
import { line } from "../../host/json.ts";
import type { StateFile } from "../../host/state-file.ts";
import { nodeName } from "../../pve/membership.ts";
import { SAVED_PREFIX } from "../../storage-tools/volume-names.ts";
import {
  closeFailover,
  dueStart,
  type Failover,
  type FailoverRecord,
  type FormerState,
  givenUp,
  isOfOutage,
  isOpen,
  type Obstacle,
  type OutageRecord,
  type StartPlan,
} from "./failovers.ts";
import { type TestFailover, testFailoverJson } from "./scheduled-tests.ts";

/** It is in /etc/pve, so that any node can continue a failover. */
export const FAILOVERS_FILE = "/etc/pve/tailmox-takeovers.json";

export interface FailoverFile {
  readonly records: readonly FailoverRecord[];
  /** The last test failover of each node. */
  readonly tests: readonly TestFailover[];
}

const failoverJson = z.object({
  guest: z.string().regex(/^\d{1,9}$/),
  lost: nodeName,
  keeper: nodeName,
  takenMs: z.number(),
  copiedMs: z.number(),
  endedMs: z.number().optional(),
  pools: z.array(line),
  otherPools: z.array(line).optional(),
  jobs: z.array(line),
  mustStart: z.boolean(),
  fromPoint: line.optional(),
  confirmed: z
    .object({
      on: nodeName,
      changes: z.array(line),
      risks: z.array(line),
      changeHardware: z.boolean(),
      bridges: z.array(z.tuple([line, line])),
      restoreTo: line.optional(),
    })
    .optional(),
  lastTask: line.optional(),
  notStarted: line.optional(),
  attempts: z.number().optional(),
  isGivenUp: z.boolean().optional(),
  stage: z.enum(["away", "saving", "saved", "kept", "shown"]),
  kept: z.array(
    z.object({
      node: nodeName,
      dataset: z.string().regex(new RegExp(`^\\w[\\w.:/ -]*/${SAVED_PREFIX}[\\w.-]+$`)),
      bytes: z.number(),
      origin: line.optional(),
      snapshot: line.optional(),
    }),
  ),
  backup: line.optional(),
  disks: z.array(z.string().regex(/^\w[\w.-]*:[^\s\p{C}]+$/u)).optional(),
  failedBack: z.boolean().optional(),
  isUndone: z.boolean().optional(),
  reason: z.enum(["restore", "deleted"]).optional(),
  isOfMigration: z.boolean().optional(),
  hasDiffered: z.boolean().optional(),
  trouble: line.optional(),
  shortage: line.optional(),
  detected: z.boolean().optional(),
  // Early builds dropped the next three fields whenever they wrote the file, so their absence proves nothing.
  isPartialSync: z.boolean().optional(),
  isChosen: z.boolean().optional(),
  isBeingUndone: z.boolean().optional(),
  ranTwice: z.boolean().optional(),
  haState: z.string().regex(/^\w+$/).optional(),
});
export type StoredFailover = z.output<typeof failoverJson>;

export const FAILOVERS_STATE: StateFile<FailoverFile> = {
  path: FAILOVERS_FILE,
  schema: z
    .object({
      schemaVersion: z.literal(1),
      takeovers: z.array(failoverJson),
      rehearsals: z.array(testFailoverJson),
    })
    .transform(({ takeovers, rehearsals }) => ({
      records: takeovers.map(decodeFailover),
      tests: rehearsals,
    })),
  encode: ({ records, tests }) => ({ takeovers: records.map(encodeFailover), rehearsals: tests }),
  // Earlier releases leave an empty file if the power fails while they create it.
  mayBeEmpty: true,
  records: "unfinished failovers, and the unreplicated data that was saved",
  fix:
    `run mv ${FAILOVERS_FILE} /root/; then on each node: systemctl restart tailmox-protect, ` +
    "which finds the unreplicated data again in ZFS. Enable disabled replication jobs only after that has run on their targets",
  code: "E_TAKEOVER",
};

export function decodeFailover(stored: StoredFailover): FailoverRecord {
  const { stage } = stored;
  const data = {
    ...commonFields(stored),
    fromNode: stored.lost,
    serviceNode: stored.keeper,
    savedDisks: stored.kept,
    oldDisks: stored.disks,
  };
  const failover = {
    ...data,
    ...outageFields(stored),
    start: decodeStart(stored),
    cause: stored.detected ? "detected" : "failover",
  } as const;
  if (stage !== "kept" && stage !== "shown")
    return { ...failover, stage, isBeingUndone: stored.isBeingUndone, obstacle: decodeObstacle(stored) };
  const cause = formerCause(stored);
  const saved = cause ? { ...data, cause } : closeFailover({ ...failover, stage: "saved" });
  return { ...saved, stage: stage === "kept" ? "closed" : "inspected" };
}

export function encodeFailover(record: FailoverRecord): StoredFailover {
  const { stage } = record;
  const data = {
    ...commonFields(record),
    lost: record.fromNode,
    keeper: record.serviceNode,
    kept: record.savedDisks,
    disks: record.oldDisks,
    stage: stage === "closed" ? "kept" : stage === "inspected" ? "shown" : stage,
    ...CAUSES[record.cause],
  } as const;
  if (!isOfOutage(record)) return { ...data, jobs: [], mustStart: false, failedBack: true, isUndone: true };
  const { start } = record;
  const due = dueStart(record);
  return {
    ...data,
    ...outageFields(record),
    ...(due && planFields(due)),
    mustStart: due !== undefined,
    ...(start && { notStarted: start.error, isGivenUp: start.state !== "pending" || undefined }),
    isBeingUndone: isOpen(record) ? record.isBeingUndone : undefined,
    trouble: isOpen(record) && record.obstacle ? encodeObstacle(record.obstacle) : undefined,
  };
}

function commonFields(record: StoredFailover | FailoverRecord) {
  const { guest, takenMs, copiedMs, endedMs, pools, otherPools, backup, isPartialSync } = record;
  return { guest, takenMs, copiedMs, endedMs, pools, otherPools, backup, isPartialSync };
}

function outageFields(record: StoredFailover | OutageRecord) {
  const { jobs, haState, isChosen, ranTwice, failedBack, shortage } = record;
  return { jobs, haState, isChosen, ranTwice, failedBack, shortage };
}

function planFields({ confirmed, fromPoint, lastTask, attempts }: StartPlan): StartPlan {
  return { confirmed, fromPoint, lastTask, attempts };
}

const CAUSES = {
  failover: {},
  detected: { detected: true },
  undo: {},
  restore: { reason: "restore" },
  migration: { reason: "restore", isOfMigration: true },
  differed: { reason: "restore", hasDiffered: true },
  replaced: { reason: "restore", detected: true },
  deleted: { reason: "deleted", detected: true },
} as const;

function formerCause({
  reason,
  detected,
  isUndone,
  isOfMigration,
  hasDiffered,
  kept,
}: StoredFailover): FormerState["cause"] | undefined {
  if (isOfMigration) return "migration";
  if (hasDiffered) return "differed";
  if (reason) return reason === "restore" && detected ? "replaced" : reason;
  if (!isUndone) return undefined;
  // Early releases dropped `reason`. Such data must not begin to expire, but a deletion that has begun must be finished.
  return detected && kept.length === 0 ? "deleted" : "undo";
}

function decodeStart(stored: StoredFailover): Failover["start"] {
  const error = stored.notStarted;
  if (!stored.mustStart) return error === undefined ? undefined : { state: "restore failed", error };
  const start = { state: "pending", ...planFields(stored), error } as const;
  return stored.isGivenUp ? givenUp(start) : start;
}

const STILL_RUNS = "it still runs there";
const ROUTER_RUNS = "it is that node's router, and still runs there";
const NO_SPACE = "has no space left";

function decodeObstacle({ trouble }: StoredFailover): Obstacle | undefined {
  if (trouble === undefined) return undefined;
  if (trouble === STILL_RUNS) return { kind: "instance runs" };
  if (trouble === ROUTER_RUNS) return { kind: "router runs" };
  return { kind: trouble.includes(NO_SPACE) ? "no space" : "error", message: trouble };
}

function encodeObstacle(obstacle: Obstacle): string {
  if (!("message" in obstacle)) return obstacle.kind === "router runs" ? ROUTER_RUNS : STILL_RUNS;
  const { kind, message } = obstacle;
  return kind === "no space" && !message.includes(NO_SPACE) ? `the storage ${NO_SPACE}: ${message}` : message;
}
