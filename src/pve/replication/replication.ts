import { z } from "zod";
import { UserError } from "../../errors.ts";
import { actionOf } from "../../host/actions.ts";
import { clock } from "../../host/clock.ts";
import type { Argv, Host, Reader, Writer } from "../../host/host.ts";
import { assertNotStopped } from "../../host/interrupt.ts";
import { parseJson } from "../../host/json.ts";
import { readJsonEntry } from "../../host/json-entry.ts";
import { type RunResult, waitFor } from "../../host/run.ts";
import { changeStorage, storageFailure, ZFS_MS } from "../../storage-tools/command.ts";
import { PROXMOX_MS } from "../ask.ts";
import { THIN_JOBS_FILE, ZFS_JOBS_FILE } from "../files/job-files.ts";
import { readPveFile } from "../files/pve-files.ts";
import {
  editSections,
  parseSections,
  type Section,
  type SectionEdit,
  setting,
} from "../files/section-file.ts";
import { editPveFile, type TextUpdate } from "../files/write.ts";
import { readSetup } from "../guests/guest.ts";
import type { Nodes } from "../nodes.ts";
import { isMarked, MIN_LIMIT_MBIT, ownRateEdit } from "./job-rate.ts";
import {
  guestOfJob,
  isSameReplica,
  type JobKind,
  jobsOf,
  kindOfJob,
  parseJob,
  type ReplicaId,
  type ReplicationJob,
} from "./jobs.ts";
import { type JobState, parseReplicationState, REPLICATION_STATE } from "./state.ts";
import { createThinJob, isSyncing, runThinJob, stopRun } from "./thin-jobs.ts";
import { readThinStates, updateThinState } from "./thin-state.ts";

/**
 * The replication jobs of both kinds. `source` is the node that has the job's guest, because a job runs only there. A
 * failed command throws E_COPY_FAILED, and a failed edit of a job file throws E_PVE_WRITE.
 */
export interface Replication {
  /** Reads the jobs of one guest, or of all guests. `jobsOf` takes them from a configuration that was already read. */
  jobs(guest?: string): Promise<ReplicationJob[]>;
  /** How a job's runs from `source` went. It is undefined if the job has never been tried there. */
  state(source: Reader, replica: ReplicaId): Promise<JobState | undefined>;

  /** Creates a disabled job with the guest's first free job number. */
  create(source: Host, replica: ReplicaId, kind?: JobKind): Promise<void>;
  update(source: Host, job: string, settings: JobSettings): Promise<void>;
  /** Enables or disables many jobs in one write to their file, where `pvesr` would take seconds for each. */
  setEnabled(jobs: readonly string[], isEnabled: boolean): Promise<void>;
  /**
   * Reverses the jobs of a guest that has moved to `source`, and records when its replica on `target` was last synced,
   * as a migration does. Without that time, the job would send everything since the guest's last own snapshot again.
   */
  reverse(source: Host, replica: ReplicaId, lastSync: number): Promise<void>;
  /**
   * Deletes a job's entry, and waits for a run that is under way. Snapshots and replica stay: Proxmox's own cleanup would
   * run later, and would delete whatever has the names of the guest's disks.
   */
  deleteEntry(source: Host, job: Pick<ReplicationJob, "id" | "guest">): Promise<void>;

  /** Runs a job to its end. The run survives tailmox, because a killed run may leave the guest's file systems frozen. */
  run(source: Host, job: string, why?: "for a move"): Promise<void>;
  /** Makes a job due, without waiting for its run. */
  scheduleNow(source: Host, job: string): Promise<void>;
  /** Keeps Proxmox's scheduler from running a job on ZFS before this time. Any run and `scheduleNow` end that. */
  postpone(source: Host, replica: ReplicaId, untilMs: number, why?: "without base"): Promise<void>;
  /** Whether no replication run and no migration of a guest is under way on a node, or ends within `waitSeconds`. */
  isIdle(node: Host, guest: string, waitSeconds: number): Promise<boolean>;
  /**
   * Takes or destroys snapshots under the lock of the guest's replication runs, migrations and rollbacks, each of which can
   * fail if snapshots come or go under it. Returns false, and does nothing, if one of those is under way.
   */
  whileIdle(
    node: Host,
    guest: string,
    verb: "snapshot" | "destroy",
    snapshots: readonly string[],
  ): Promise<boolean>;
  /**
   * Kills the receiving ends of the guests' jobs on a node. An import that still waits on a dead connection would roll
   * its volume back when it gives up, even under a running guest (docs/dev/facts/zfs.md#a-lost-host).
   */
  endImports(node: Host, guests: readonly string[]): Promise<void>;
}

/** A setting that is left out stays as it is. */
export interface JobSettings {
  readonly schedule?: string | undefined;
  readonly limitMbit?: number | undefined;
}

export const RUN_MS = 12 * 3_600_000;
/** `zfs` never exits with this status. */
const IS_TAKEN = 75;
const LOCKS = "/var/lock/pve-manager";

export function openReplication(nodes: Nodes): Replication {
  const jobs = async (guest?: string) => jobsOf(await nodes.config(), guest);
  const pvesr = (source: Host, ...args: string[]) => changeStorage(source, ["pvesr", ...args]);
  const thinJobs = async ({ name }: Reader, guest: string) =>
    parseSections((await nodes.here.text(THIN_JOBS_FILE)) ?? "")
      .filter(({ id }) => guestOfJob(id) === guest)
      .map((job) => parseJob(job, name));
  const isThin = async (source: Reader, replica: ReplicaId) =>
    (await thinJobs(source, replica.guest)).some((job) => isSameReplica(job, replica));
  const existing = async (id: string) => {
    const job = (await jobs(guestOfJob(id))).find((one) => one.id === id);
    if (job) return job;
    throw new UserError("E_COPY_FAILED", `there is no replication job ${id}`, {
      likely: "it has just been removed",
      fix: "tailmox replicate lists all replicas",
    });
  };
  return {
    jobs,
    async state(source, replica) {
      const { guest, target } = replica;
      if (!(await isThin(source, replica)))
        return parseReplicationState(await readStates(source, guest)).find((one) =>
          isSameReplica(one, replica),
        );
      const state = (await readThinStates(source, guest))[target];
      return state && { ...state, guest, target };
    },

    async create(source, { guest, target }, kind) {
      if (kind === "thin")
        return createThinJob(source, await readSetup(await nodes.config(), guest), { target, disable: "1" });
      const taken = (await jobs(guest)).map(({ id }) => id);
      let number = 0;
      while (taken.includes(`${guest}-${number}`)) number += 1;
      await pvesr(source, "create-local-job", `${guest}-${number}`, target, "--disable", "1");
    },
    async update(source, job, settings) {
      const { schedule, limitMbit } = settings;
      if (kindOfJob(job) === "thin")
        return editJobs(source, "update", [job], () => ({
          ...(schedule !== undefined && { schedule }),
          ...(limitMbit !== undefined && { rate: String(limitMbit / 8) }),
        }));
      const isLimited =
        limitMbit !== undefined && (await nodes.config()).jobs.some((one) => one.id === job && isMarked(one));
      if (isLimited) await editJobs(source, "update", [job], (one) => ownRateEdit(one, limitMbit));
      const args = updateArgs(isLimited ? { schedule } : settings);
      if (args.length > 0) await pvesr(source, "update", job, ...args);
    },
    setEnabled: (ids, isEnabled) =>
      editJobs(nodes.here, isEnabled ? "enable" : "disable", ids, () => ({
        disable: isEnabled ? null : "1",
      })),
    async reverse(source, { guest, target }, lastSync) {
      // The scheduler has usually reversed them already.
      const ids = (await nodes.config()).jobs
        .filter((job) => guestOfJob(job.id) === guest)
        .filter((job) => setting(job, "source") !== source.name || setting(job, "target") === source.name)
        .map(({ id }) => id);
      await editJobs(source, "turn round", ids, (job) => ({
        target: parseJob(job, source.name).target,
        source: source.name,
      }));
      const synced = { last_sync: lastSync, last_try: lastSync, fail_count: 0 };
      if (await isThin(source, { guest, target }))
        return updateThinState(source, { guest, target }, () => ({ ...synced, error: "", fix: undefined }));
      const known = rawStates.parse(parseJson(await readStates(source, guest)))[guest];
      await pvesr(source, "set-state", guest, JSON.stringify({ ...known, [`local/${target}`]: synced }));
    },
    async deleteEntry(source, { id, guest }) {
      if (kindOfJob(id) === "thin") {
        const job = (await thinJobs(source, guest)).find((one) => one.id === id);
        await editJobs(source, "delete", [id], () => undefined);
        await stopRun(source, guest);
        return job && updateThinState(source, job, () => undefined);
      }
      await pvesr(source, "delete", id, "--force", "1");
      await changeStorage(source, ["mkdir", "-p", LOCKS]);
      await changeStorage(source, ["flock", migrationLock(guest), "true"]);
    },

    run: async (source, job, why) =>
      kindOfJob(job) === "thin"
        ? runThinJob(source, await existing(job), RUN_MS, why !== undefined)
        : changeStorage(source, ["pvesr", "run", "--id", job], { timeoutMs: RUN_MS, inScope: true }),
    scheduleNow: async (source, job) =>
      kindOfJob(job) === "thin"
        ? updateThinState(source, await existing(job), () => ({ last_try: 0 }))
        : pvesr(source, "schedule-now", job),
    async postpone(source, { guest, target }, untilMs, why) {
      const known = rawStates.parse(parseJson(await readStates(source, guest)))[guest];
      const [key, until] = [`local/${target}`, Math.floor(untilMs / 1000)];
      const old = z.looseObject({}).catch({}).parse(known?.[key]);
      const state = {
        ...old,
        ...(why && { tailmox_lost_base: old.last_sync ?? 0 }),
        last_try: until,
        tailmox_postponed: until,
      };
      await pvesr(source, "set-state", guest, JSON.stringify({ ...known, [key]: state }));
    },
    async isIdle(node, guest, waitSeconds) {
      const hasEnded = async () => !(await isSyncing(node, guest).catch(() => true));
      if ((await thinJobs(node, guest)).length > 0 && !(await waitFor(1_000 * waitSeconds, 500, hasEnded)))
        return false;
      const script = '[ ! -e "$1" ] || flock -w "$2" "$1" true';
      const lock = migrationLock(guest);
      const { exitCode } = await node.change({ what: `sh -c flock ${lock}`, undo: "nothing" }, (writer) =>
        writer.run(["sh", "-c", script, "tailmox", lock, String(waitSeconds)], { timeoutMs: 60_000 }),
      );
      return exitCode === 0;
    },
    async whileIdle(node, guest, verb, snapshots) {
      const argv: Argv = ["zfs", verb, ...snapshots];
      const script = `mkdir -p ${LOCKS} && exec flock -n -E ${IS_TAKEN} "$@"`;
      const result = await node.change(
        {
          what: argv.join(" "),
          undo: "see tailmox help restore",
          action: actionOf(argv),
          hadEffect: (ended: RunResult) => ended.exitCode === 0,
        },
        (writer) =>
          writer.run(["sh", "-c", script, "tailmox", migrationLock(guest), ...argv], { timeoutMs: ZFS_MS }),
      );
      if (result.exitCode !== 0 && result.exitCode !== IS_TAKEN)
        throw storageFailure(node.name, argv, result);
      return result.exitCode === 0;
    },
    endImports(node, guests) {
      const volume = `[:/](vm|subvol)-(${guests.join("|")})-`;
      // `pvesm import` dies first, because it would react to the death of its `zfs recv` with the rollback.
      const imports = [`^[^ ]*perl (-T )?[^ ]*pvesm import [^ ]*${volume}`, `^[^ ]*zfs recv -F .*${volume}`];
      const script = 'for one; do pkill -KILL -f "$one"; pidwait -f "$one"; [ $? -le 1 ] || exit; done';
      return changeStorage(node, ["sh", "-c", script, "tailmox", ...imports]);
    },
  };
}

/** Whether `run` has given up on a lock of Proxmox, which runs one job of a node at a time. */
export function isBehindOtherJob(error: unknown): boolean {
  return error instanceof UserError && /can't lock file/.test(error.likely);
}

export const BEHIND_OTHER_JOB = "waiting for another job";

/** Repeats `work` until its job has had its turn. That can take hours, so it is not for a guest that is down. */
export async function afterOtherJobs(
  onProgress: (message: string) => void,
  work: () => Promise<void>,
): Promise<void> {
  const startedMs = clock.monotonic();
  for (;;) {
    try {
      return await work();
    } catch (error) {
      if (!isBehindOtherJob(error) || clock.monotonic() - startedMs > RUN_MS) throw error;
    }
    assertNotStopped();
    onProgress(BEHIND_OTHER_JOB);
    await clock.sleep(5_000);
  }
}

/** The options of `pvesr update` for these settings. Proxmox counts the rate in MB/s. */
export function updateArgs({ schedule, limitMbit }: JobSettings): string[] {
  return [
    ...(schedule === undefined ? [] : ["--schedule", schedule]),
    ...(limitMbit === undefined ? [] : ["--rate", String(Math.max(MIN_LIMIT_MBIT, limitMbit) / 8)]),
  ];
}

/**
 * Asks Proxmox to delete jobs together with their replicas, which its scheduler does later. Failures are not reported,
 * so the caller has to watch the jobs disappear.
 */
export async function requestJobRemoval(writer: Writer, jobs: readonly string[]): Promise<void> {
  for (const id of jobs) await writer.run(["pvesr", "delete", id], { timeoutMs: PROXMOX_MS });
}

/** Every replication run and every migration of a guest holds this lock. */
function migrationLock(guest: string): string {
  return `${LOCKS}/pve-migrate-${guest}`;
}

/** Most replication runs end within this time. */
export const REPLICATION_S = 30;

/** The text of REPLICATION_STATE, which may lack the other guests. */
async function readStates(source: Reader, guest: string): Promise<string> {
  return (
    (await readJsonEntry(source, REPLICATION_STATE, guest)) ?? (await source.text(REPLICATION_STATE)) ?? ""
  );
}

const rawStates = z.record(z.string(), z.record(z.string(), z.unknown())).catch({});

export async function editJobs(
  host: Host,
  verb: string,
  ids: readonly string[],
  edit: (job: Section) => SectionEdit,
): Promise<void> {
  for (const [kind, own] of Map.groupBy(ids, kindOfJob)) {
    const path = kind === "thin" ? THIN_JOBS_FILE : ZFS_JOBS_FILE;
    const update: TextUpdate = (text) =>
      text && (editSections(text, (job) => (own.includes(job.id) ? edit(job) : {})) || undefined);
    const text = await readPveFile(host, path);
    if (update(text) === text) continue;
    await editPveFile(host, path, `${verb} job ${own.join(", ")}`, update, "see tailmox help failover");
  }
}
