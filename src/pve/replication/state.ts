import { z } from "zod";
import { ageOf, isRecent } from "../../ages.ts";
import type { Probe } from "../../host/gather.ts";
import type { Reader } from "../../host/host.ts";
import { line, parseJson } from "../../host/json.ts";
import { identify } from "../../host/process-id.ts";
import { rememberLast } from "../../host/remember-last.ts";
import { OUT_OF_SPACE } from "../../storage-tools/pool.ts";
import { parseSections, type Section } from "../files/section-file.ts";
import { isSameReplica, jobsOf, parseJob, type ReplicaId, type ReplicationJob } from "./jobs.ts";
import { graceMs, longestPauseMs } from "./schedule.ts";
import { parseThinStates } from "./thin-state.ts";

/** Where each node records the results of the jobs that it runs (docs/dev/facts/proxmox.md#migration-and-replication). */
export const REPLICATION_STATE = "/var/lib/pve-manager/pve-replication-state.json";

/** The fields have Proxmox's names. `last_sync` is the start of the last good run in seconds since 1970, or 0. */
const jobState = z.object({
  fail_count: z.coerce.number().default(0),
  last_sync: z.coerce.number().default(0),
  last_try: z.coerce.number().optional().catch(undefined),
  /** tailmox has put `last_try` there to postpone the job. Proxmox keeps this field, and changes that one with each run. */
  tailmox_postponed: z.number().optional().catch(undefined),
  duration: z.coerce.number().default(0).catch(0),
  error: line.default("").catch(""),
  /** The `last_sync` whose snapshot tailmox has deleted to make room. */
  tailmox_lost_base: z.number().optional().catch(undefined),
  /** Only tailmox's own jobs say what to do about their error. */
  code: line.optional().catch(undefined),
  fix: line.optional().catch(undefined),
  /** Such a job has this while it waits for another transfer. */
  queued: z.object({ bytes: z.number() }).optional().catch(undefined),
});

const stateFile = z.record(z.string().regex(/^\d+$/), z.record(line, jobState));

export type JobState = z.infer<typeof jobState> & ReplicaId;

/** Whether tailmox has begun to delete the snapshot of the last sync, to make room. */
export function mayLackBase(state: JobState): boolean {
  return state.tailmox_lost_base === state.last_sync;
}

export function isPostponed(state: JobState | undefined): boolean {
  return state?.last_try !== undefined && state.last_try === state.tailmox_postponed;
}

/** Adds what THIN_STATES_PROBE has printed to the text of REPLICATION_STATE. */
export function joinStates(zfs = "", thin = ""): string {
  return thin === "" ? zfs : joinerOf(thin)(zfs);
}

/** The monitor sees the same texts of each node in many rounds. */
const joinerOf = rememberLast(
  (thin: string) =>
    rememberLast((zfs: string) => {
      const all = stateFile.safeParse(parseJson(zfs)).data ?? {};
      for (const { guest, targets } of parseThinStates(thin)) all[guest] = { ...all[guest], ...targets };
      return JSON.stringify(all);
    }),
  8,
);

/** Parses the text of REPLICATION_STATE. */
export const parseReplicationState = rememberLast((text: string): readonly JobState[] => {
  const guests = stateFile.safeParse(parseJson(text)).data ?? {};
  return Object.entries(guests).flatMap(([guest, targets]) =>
    Object.entries(targets).map(([target, state]) => ({
      ...state,
      guest,
      target: target.replace(/^local\//, ""),
    })),
  );
}, 8);

const processOfRun = z
  .object({ pid: z.coerce.number(), ptime: z.coerce.number() })
  .optional()
  .catch(undefined);

/** The runs that have begun and have not recorded their end, each with its process and the start time of that. */
const runsIn = rememberLast((text: string) => {
  const guests =
    z.record(z.string(), z.record(z.string(), processOfRun)).safeParse(parseJson(text)).data ?? {};
  return Object.entries(guests).flatMap(([guest, targets]) =>
    Object.entries(targets).flatMap(([key, run]) =>
      run ? { ...run, guest, target: key.replace(/^local\//, "") } : [],
    ),
  );
}, 1);

/** The runs that are under way on a node. One whose target has died can hang for hours (docs/dev/facts/zfs.md#a-lost-host). */
export async function readRuns(node: Reader): Promise<ReplicaId[]> {
  const runs = runsIn((await node.text(REPLICATION_STATE)) ?? "");
  const processes = await Promise.all(runs.map(({ pid }) => identify(node, String(pid))));
  return runs.filter(({ pid, ptime }, at) => processes[at] === `${pid} ${ptime}`);
}

/** A run of Proxmox that is under way. Its size is 0 until it sends, and grows with each disk that it begins. */
export interface ZfsRun extends ReplicaId {
  readonly totalBytes: number;
  readonly leftBytes: number;
  readonly ageMs: number | undefined;
}

/** `listed` is the output of LIST_ZFS_RUNS, and `nowMs` the time on the same node. */
export function zfsRuns(
  state: string,
  listed: string,
  jobs: readonly ReplicationJob[],
  nowMs: number,
): ZfsRun[] {
  if (listed === "") return [];
  const lines = listed.split("\n");
  return runsIn(state).flatMap(({ pid, ptime, guest, target }) => {
    const isOwn = (one: ReplicaId) => isSameReplica(one, { guest, target });
    const job = jobs.find(isOwn);
    if (!job || job.isBeingRemoved || !lines.includes(`process ${pid} ${ptime}`)) return [];
    const progress = lines.find((one) => one.startsWith(`job ${job.id} `)) ?? "";
    const [sent = 0, totalBytes = 0] = progress
      .split(" ")
      .slice(2)
      .map((word) => Number(word) || 0);
    const { last_try: begun } = parseReplicationState(state).find(isOwn) ?? {};
    const ageMs = begun ? ageOf(1000 * begun, nowMs) : undefined;
    return { guest, target, totalBytes, leftBytes: Math.max(0, totalBytes - sent), ageMs };
  });
}

/** A job whose last run failed. */
export interface FailedCopy extends ReplicaId {
  /** How many runs in a row have failed. */
  readonly times: number;
  readonly error: string;
  readonly fix?: string;
  /** A job of tailmox has sent nothing, because it would not fit. */
  readonly lacksRoom?: true;
  /** It has failed only a few times, and its replica is not late yet. */
  readonly isRetried?: true;
  /** When the last good run began, in milliseconds since 1970. It is 0 if there was none. */
  readonly lastMs: number;
  /** The node that had no space for the last run, and the ID of the job. */
  readonly outOfSpace?: { readonly node: string; readonly job: string };
}

/** A failed run is tried again after 5 minutes, and then after 10 more. */
const RETRIES = 3;

/** `state` is the text of REPLICATION_STATE, here and below. */
export function failedCopies(
  state: string,
  jobs: readonly ReplicationJob[] = [],
  spaceErrors = "",
  nowMs = Number.POSITIVE_INFINITY,
): FailedCopy[] {
  return parseReplicationState(state).flatMap(
    ({ guest, target, fail_count: times, error, code, fix, last_sync: last }) => {
      if (times === 0) return [];
      const job = jobs.find((one) => isSameReplica(one, { guest, target }));
      const node = job && nodeOutOfSpace(spaceErrors, job);
      const isRetried =
        times < RETRIES && job && isRecent(last * 1000, nowMs, allowedAgeMs(job.schedule, last * 1000) ?? 0);
      return {
        guest,
        target,
        ...(isRetried && { isRetried }),
        times,
        error,
        ...(fix && { fix }),
        ...(code === "E_COPY_ROOM" && { lacksRoom: true as const }),
        lastMs: last * 1000,
        ...(node && { outOfSpace: { node, job: job.id } }),
      };
    },
  );
}

/** A job that should have run again by now, but has not reported a failure. */
export interface LateCopy extends Pick<FailedCopy, "guest" | "target" | "lastMs"> {
  /** The job's ID, such as "100-0". */
  readonly job: string;
  readonly schedule: string;
  /** This is false if the schedule names no further times, such as a date in the past. */
  readonly repeats: boolean;
  readonly isQueued?: true;
  /** Whoever has postponed the job says why, but its replica is late all the same. */
  readonly isPostponed?: true;
}

/** A node runs its jobs one after the other, and each may take long over a slow link. */
const GRACE = { leastMs: 20 * 60_000, mostMs: 60 * 60_000 };

/** The age from which a replica is late. It is undefined for a form of schedule that only a later Proxmox knows. */
function allowedAgeMs(schedule: string, lastMs: number): number | undefined {
  const pauseMs = longestPauseMs(schedule, lastMs);
  if (pauseMs === undefined) return undefined;
  return Number.isFinite(pauseMs) ? pauseMs + graceMs(pauseMs, GRACE) : GRACE.leastMs;
}

/** `config` is the text of the job files. `nowMs` must come from the node that runs the jobs. */
export function lateCopies(state: string, config: string, nowMs: number): LateCopy[] {
  const jobs = parseSections(config).map((section) => parseJob(section, undefined));
  return parseReplicationState(state).flatMap((one) => {
    const { guest, target, fail_count: times, last_sync: last, duration, queued } = one;
    const lastMs = last * 1000;
    if (nowMs - lastMs < GRACE.leastMs) return [];
    const job = jobs.find((one) => isSameReplica(one, { guest, target }));
    // A job that has never run may be new, and one that fails is reported by `failedCopies`.
    if (!job?.isEnabled || times > 0 || last === 0) return [];
    const allowedMs = allowedAgeMs(job.schedule, lastMs);
    if (allowedMs === undefined || nowMs - lastMs < allowedMs + 2 * duration * 1000) return [];
    const repeats = Number.isFinite(longestPauseMs(job.schedule, lastMs));
    return [
      {
        guest,
        target,
        lastMs,
        job: job.id,
        schedule: job.schedule,
        repeats,
        ...(queued && { isQueued: true as const }),
        ...(isPostponed(one) && 1000 * (one.last_try ?? 0) >= nowMs && { isPostponed: true as const }),
      },
    ];
  });
}

export type UntriedJob = ReplicaId & { readonly isThin?: boolean };

/** The enabled jobs of `source` that have never completed a run from there. They are new, or HA has moved their guests. */
export function untriedJobs(
  source: string,
  homes: ReadonlyMap<string, string>,
  jobs: readonly Section[],
  state: string,
): UntriedJob[] {
  const synced = parseReplicationState(state).filter(({ last_sync: last }) => last > 0);
  const byGuest = Map.groupBy(synced, ({ guest }) => guest);
  return jobsOf({ jobs, homes })
    .filter(
      (job) =>
        job.isEnabled &&
        job.source === source &&
        !byGuest.get(job.guest)?.some((one) => isSameReplica(one, job)),
    )
    .map(({ guest, target, kind }) => ({ guest, target, ...(kind === "thin" && { isThin: true }) }));
}

/**
 * A job's state has only the pipeline that failed. What ZFS said is in the log of its last run
 * (docs/dev/facts/zfs.md#full-pools).
 */
export const SPACE_ERRORS_PROBE = {
  argv: ["grep", "-E", "-rso", `cannot (receive|create).*(${OUT_OF_SPACE.source})`, "/var/log/pve/replicate"],
  seconds: 5,
} as const satisfies Probe;

/** The node on which a job's last run ran out of space, if it did. `errors` is the probe's output on its source. */
export function nodeOutOfSpace(errors: string, { id, source, target }: ReplicationJob): string | undefined {
  if (errors.includes(`/${id}:cannot receive`)) return target;
  return errors.includes(`/${id}:cannot create`) ? source : undefined;
}
