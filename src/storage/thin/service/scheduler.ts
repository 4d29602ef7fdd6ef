/**
 * Starts this node's jobs when they are due. Short runs follow each other, so that a paused guest does not wait for LVM's
 * lock. A longer one goes on beside them, and src/storage/admission/ shares the link. While nothing is due, it only reads files.
 */

import { findHindrance } from "../../../activity/read.ts";
import { isRecent } from "../../../ages.ts";
import type { Cluster } from "../../../cluster/cluster.ts";
import { obstacleOf, reasonOf } from "../../../errors.ts";
import { clock } from "../../../host/clock.ts";
import { THIN_JOBS_FILE } from "../../../pve/files/job-files.ts";
import { readGuestVersions } from "../../../pve/files/pve-files.ts";
import { readMembers } from "../../../pve/membership.ts";
import type { ClusterConfig } from "../../../pve/nodes.ts";
import {
  guestOfJob,
  isSameReplica,
  jobsOf,
  kindOfJob,
  type ReplicationJob,
} from "../../../pve/replication/jobs.ts";
import { nextRunMs } from "../../../pve/replication/schedule.ts";
import { isSyncing, startRun } from "../../../pve/replication/thin-jobs.ts";
import { readThinStates, THIN_STATES_DIR, type ThinState } from "../../../pve/replication/thin-state.ts";
import { hasCurrentFiles, untilMembershipChanges } from "../../../quorum/splits/current-files.ts";
import { parseQueue, QUEUE_FILE } from "../../../state/records/initial-syncs.ts";
import { SMALL_MS } from "../../admission/decide.ts";
import { hasTurn } from "../turn.ts";
import { applyFate, dropOrphanedSyncs, fateOf, forgetRuns } from "./follow.ts";

const MINUTE_MS = 60_000;
/** The guests are also read this often if no watched file shows a change. */
const REREAD_MS = 20 * MINUTE_MS;
/** Each run is a process. The admission leaves far fewer than this running, unless LVM hangs or whole disks are compared. */
const MOST_RUNS = 8;
/** A job that waits for its turn asks again after this time. */
const TURN_MS = 10_000;
/** A job that has been due for this long goes before any that becomes due later. */
const PATIENCE_MS = 15 * MINUTE_MS;

/**
 * No job starts for this long after each step of a move. Its guest, or the next one, may be shut down, and each run would
 * make it wait for LVM and for the pool's metadata. If the moves last longer than `PATIENCE_MS`, one job runs at a time.
 */
const MOVE_MS = 2 * MINUTE_MS;

interface Run {
  readonly sinceMs: number;
  /** When to ask systemd whether it has ended. */
  readonly lookMs: number;
}

export class Scheduler {
  /** A run that has given way, or was killed, leaves its job due. This keeps it from starting again at once. */
  private readonly triedMs = new Map<string, number>();
  /** By guest. */
  private readonly runs = new Map<string, Run>();
  /** The jobs that there were at the last search for snapshots without one. */
  private sweptJobs: string | undefined;
  private version: string | undefined;
  /** Since when guests have been moving from or to this node. */
  private movingSinceMs: number | undefined;
  /** When every job was last found to match its guest. */
  private matched: { readonly version: string | undefined; readonly atMs: number } | undefined;
  /** By job, what it and its guest's entry in .vmlist were when they were last found to match. */
  private matches = new Map<string, { readonly seen: string; readonly atMs: number }>();

  constructor(private readonly cluster: Cluster) {}

  /** Does what is due, and then waits until something else may be. */
  async round(): Promise<void> {
    const { here } = this.cluster;
    const ms = (await readMembers(here))?.cluster?.quorate ? await this.work() : MINUTE_MS;
    const paths = [THIN_JOBS_FILE, "/etc/pve/.members", "/etc/pve/.vmlist"];
    this.version = await here.watch({ paths, version: this.version, ms: Math.ceil(ms), everyMs: 15_000 });
  }

  private async work(): Promise<number> {
    const { cluster } = this;
    for (const [guest, { sinceMs, lookMs }] of this.runs) {
      if (lookMs > clock.monotonic()) continue;
      if (await isSyncing(cluster.here, guest)) this.noteRun(guest, sinceMs);
      else this.runs.delete(guest);
    }
    let plan = await this.plan(cluster);
    if (plan.chores.length > 0 || plan.due.length > 0) {
      if (!(await hasCurrentFiles(cluster))) return 15_000;
      const guarded = untilMembershipChanges(cluster);
      plan = await this.plan(guarded);
      for (const chore of plan.chores) await logFailure(chore);
      for (const job of plan.due) if (this.mayStart(job)) await logFailure(() => this.start(guarded, job));
    }
    // A node that has only replicas gets work through a change of the watched files.
    if (this.runs.size === 0 && !plan.hasJobs && plan.chores.length === 0 && this.matched) return REREAD_MS;
    const looks = [...this.runs.values()].map(({ lookMs }) => lookMs - clock.monotonic());
    return Math.max(
      1_000,
      Math.min(MINUTE_MS, this.isBusy() ? Infinity : plan.nextMs - clock.now(), ...looks),
    );
  }

  private noteRun(guest: string, sinceMs: number): void {
    const ageMs = clock.monotonic() - sinceMs;
    const ms = Math.min(ageMs < SMALL_MS ? SMALL_MS - ageMs : MINUTE_MS / 2, 2_000 + ageMs / 5);
    this.runs.set(guest, { sinceMs, lookMs: clock.monotonic() + ms });
  }

  private isBusy(): boolean {
    const isNew = ({ sinceMs }: Run) => clock.monotonic() - sinceMs < SMALL_MS;
    return this.runs.size >= this.mostRuns() || [...this.runs.values()].some(isNew);
  }

  private mostRuns(): number {
    if (this.movingSinceMs === undefined) return MOST_RUNS;
    return clock.monotonic() - this.movingSinceMs < PATIENCE_MS ? 0 : 1;
  }

  private mayStart({ guest }: ReplicationJob): boolean {
    return !this.isBusy() && !this.runs.has(guest);
  }

  private async plan(cluster: Cluster) {
    const { here } = cluster;
    // A job exists before its state, so in this order a new state is never taken for one that is left over.
    const states = await this.readStates();
    const isMoving = states.some(({ movedMs = 0 }) => isRecent(movedMs, clock.now(), MOVE_MS));
    this.movingSinceMs = isMoving ? (this.movingSinceMs ?? clock.monotonic()) : undefined;
    const [config, members] = await Promise.all([cluster.config(), readMembers(here)]);
    const jobs = jobsOf(config).filter(({ kind, source }) => kind === "thin" && source === here.name);
    const chores = await this.followGuests(cluster, config);
    for (const state of states)
      if (!jobs.some((job) => isSameReplica(job, state))) chores.push(() => forgetRuns(config, state));
    const ids = [...config.jobs.map(({ id }) => id), ...config.members.keys()].join();
    if (ids !== this.sweptJobs)
      chores.push(async () => {
        await dropOrphanedSyncs(config);
        this.sweptJobs = ids;
      });
    const times = [];
    for (const job of jobs.filter((one) => one.isEnabled && this.mayStart(one))) {
      const state = states.find((one) => isSameReplica(one, job));
      const scheduledMs = dueMs(job, state, members?.nodes.get(job.target)?.online === true);
      const triedMs = (this.triedMs.get(job.id) ?? -Infinity) - clock.monotonic() + clock.now();
      const ms = Math.max(scheduledMs, triedMs + MINUTE_MS / 2);
      const isQueued = ms <= clock.now() && !(await hasTurn(here, job, state?.queued));
      times.push({ job, ms: isQueued ? clock.now() + TURN_MS : ms });
    }
    // The job that would first miss a whole run comes first, so that a short schedule holds.
    const due = times
      .filter(({ ms }) => ms <= clock.now())
      .map(({ job, ms }) => ({ job, lateMs: Math.min(nextRunMs(job.schedule, ms), ms + PATIENCE_MS) }))
      .sort((a, b) => a.lateMs - b.lateMs)
      .map(({ job }) => job);
    return { chores, due, hasJobs: jobs.length > 0, nextMs: Math.min(...times.map(({ ms }) => ms)) };
  }

  /**
   * Reading every guest would be most of a round's work, and a failover causes a round for each guest. So this reads only
   * those that .vmlist shows to have been written. `start` reads a guest again before its run.
   */
  private async followGuests(cluster: Cluster, config: ClusterConfig): Promise<(() => Promise<void>)[]> {
    const { matched, version } = this;
    if (matched && matched.version === version && clock.monotonic() - matched.atMs < REREAD_MS) return [];
    this.matched = undefined;
    const chores: (() => Promise<void>)[] = [];
    let isMatched = true;
    const [earlier, versions] = [this.matches, await readGuestVersions(cluster.here)];
    this.matches = new Map();
    for (const job of config.jobs.filter(({ id }) => kindOfJob(id) === "thin")) {
      const guest = guestOfJob(job.id);
      const seen = JSON.stringify([job.settings, config.homes.get(guest), versions.get(guest)]);
      const last = versions.get(guest) === undefined ? undefined : earlier.get(job.id);
      if (last?.seen === seen && clock.monotonic() - last.atMs < REREAD_MS) {
        this.matches.set(job.id, last);
        continue;
      }
      const fate = await fateOf(config, job, false);
      if (fate.kind === "unchanged") {
        this.matches.set(job.id, { seen, atMs: clock.monotonic() });
        continue;
      }
      isMatched = false;
      if (fate.kind !== "unsettled") chores.push(() => applyFate(cluster, job, fate));
    }
    const atMs = Math.min(clock.monotonic(), ...[...this.matches.values()].map((one) => one.atMs));
    if (isMatched) this.matched = { version, atMs };
    return chores;
  }

  private async readStates() {
    const { here } = this.cluster;
    const guests = (await here.list(THIN_STATES_DIR)).flatMap(
      (name) => /^(\d+)\.json$/.exec(name)?.[1] ?? [],
    );
    const read = async (guest: string) =>
      Object.entries(await readThinStates(here, guest)).map(([target, state]) => ({
        ...state,
        guest,
        target,
      }));
    return (await Promise.all(guests.map(read))).flat();
  }

  private async start(cluster: Cluster, { id, guest, target }: ReplicationJob): Promise<void> {
    const { here } = cluster;
    this.triedMs.set(id, clock.monotonic());
    const config = await cluster.config();
    const section = config.jobs.find((one) => one.id === id);
    if (!section) return;
    const fate = await fateOf(config, section, true);
    if (fate.kind !== "unchanged") return applyFate(cluster, section, fate);
    const queue = parseQueue((await here.text(QUEUE_FILE)) ?? "")?.copies ?? [];
    if (queue.some((one) => isSameReplica(one, { guest, target }))) return;
    if (await findHindrance(config, "sync", { id: guest }, { target })) return;
    if (await startRun(here, id, "due")) this.noteRun(guest, clock.monotonic());
  }
}

/** A job that fails is retried after 1, 2, 4 and at most 30 minutes, but not while its target is offline. */
function dueMs({ schedule }: ReplicationJob, state: ThinState | undefined, isOnline: boolean): number {
  const triedMs = 1000 * (state?.last_try ?? 0);
  // A time in the future means that the clock has been set back.
  if (!state || triedMs === 0 || triedMs > clock.now() + MINUTE_MS) return 0;
  if (state.fail_count === 0) return nextRunMs(schedule, triedMs);
  if (!isOnline) return Infinity;
  return state.wasOffline
    ? 0
    : triedMs + 1000 * state.duration + MINUTE_MS * Math.min(30, 2 ** (state.fail_count - 1));
}

/** One guest's trouble must not hold up the others. */
async function logFailure(work: () => Promise<void>): Promise<void> {
  const error = await obstacleOf(work);
  if (error) console.error(reasonOf(error));
}
