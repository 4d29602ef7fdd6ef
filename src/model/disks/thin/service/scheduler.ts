/** Starts this node's jobs when they are due, one after the other as Proxmox does. While nothing is due, it only reads files. */

import { obstacleOf, reasonOf } from "../../../../errors.ts";
import { clock } from "../../../../host/clock.ts";
import { THIN_JOBS_FILE } from "../../../../pve/files/job-files.ts";
import { readMembers } from "../../../../pve/membership.ts";
import type { ClusterConfig } from "../../../../pve/nodes.ts";
import { isSameReplica, jobsOf, kindOfJob, type ReplicationJob } from "../../../../pve/replication/jobs.ts";
import { nextRunMs } from "../../../../pve/replication/schedule.ts";
import { isSyncing, startRun } from "../../../../pve/replication/thin-jobs.ts";
import { readThinStates, THIN_STATES_DIR, type ThinState } from "../../../../pve/replication/thin-state.ts";
import { findHindrance } from "../../../activity/read.ts";
import type { Cluster } from "../../../cluster.ts";
import { parseQueue, QUEUE_FILE } from "../../../records/initial-syncs.ts";
import { hasCurrentFiles, untilMembershipChanges } from "../../../splits/current-files.ts";
import { applyFate, dropOrphanedSyncs, fateOf, forgetRuns } from "./follow.ts";

const MINUTE_MS = 60_000;
/** The guests are also read this often if no watched file shows a change. */
const REREAD_MS = 20 * MINUTE_MS;

export class Scheduler {
  /** A run that has given way, or was killed, leaves its job due. This keeps it from starting again at once. */
  private readonly triedMs = new Map<string, number>();
  private running: { readonly guest: string; readonly sinceMs: number } | undefined;
  /** The jobs that there were at the last search for snapshots without one. */
  private sweptJobs: string | undefined;
  private version: string | undefined;
  /** When every job was last found to match its guest. */
  private matched: { readonly version: string | undefined; readonly atMs: number } | undefined;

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
    if (this.running && !(await isSyncing(cluster.here, this.running.guest))) this.running = undefined;
    let plan = await this.plan(cluster);
    if (plan.chores.length > 0 || plan.due.length > 0) {
      if (!(await hasCurrentFiles(cluster))) return 15_000;
      const guarded = untilMembershipChanges(cluster);
      plan = await this.plan(guarded);
      for (const chore of plan.chores) await logFailure(chore);
      for (const job of plan.due) if (!this.running) await logFailure(() => this.start(guarded, job));
    }
    // A node that has only replicas gets work through a change of the watched files.
    if (!this.running && !plan.hasJobs && plan.chores.length === 0 && this.matched) return REREAD_MS;
    if (!this.running) return Math.max(1_000, Math.min(MINUTE_MS, plan.nextMs - clock.now()));
    return Math.min(MINUTE_MS, 2_000 + (clock.monotonic() - this.running.sinceMs) / 5);
  }

  private async plan(cluster: Cluster) {
    const { here } = cluster;
    // A job exists before its state, so in this order a new state is never taken for one that is left over.
    const states = await this.readStates();
    const [config, members] = await Promise.all([cluster.config(), readMembers(here)]);
    const jobs = jobsOf(config).filter(({ kind, source }) => kind === "thin" && source === here.name);
    const chores = await this.followGuests(cluster, config);
    for (const state of states)
      if (!jobs.some((job) => isSameReplica(job, state))) chores.push(() => forgetRuns(config, state));
    const ids = config.jobs.map(({ id }) => id).join();
    if (ids !== this.sweptJobs)
      chores.push(async () => {
        await dropOrphanedSyncs(config);
        this.sweptJobs = ids;
      });
    const times = jobs
      .filter(({ isEnabled }) => isEnabled && !this.running)
      .map((job) => {
        const state = states.find((one) => isSameReplica(one, job));
        const ms = dueMs(job, state, members?.nodes.get(job.target)?.online === true);
        const restMs = (this.triedMs.get(job.id) ?? -Infinity) + MINUTE_MS / 2 - clock.monotonic();
        return { job, ms: restMs > 0 ? Math.max(ms, clock.now() + restMs) : ms };
      });
    // The job that has waited longest comes first, so that a frequent or a failing one cannot starve it.
    const order = ({ id }: ReplicationJob) => this.triedMs.get(id) ?? -1;
    const due = times
      .flatMap(({ job, ms }) => (ms <= clock.now() ? job : []))
      .sort((a, b) => order(a) - order(b));
    return { chores, due, hasJobs: jobs.length > 0, nextMs: Math.min(...times.map(({ ms }) => ms)) };
  }

  /** Reading every guest is most of a round's work. .vmlist changes whenever a guest's configuration is written. */
  private async followGuests(cluster: Cluster, config: ClusterConfig): Promise<(() => Promise<void>)[]> {
    const { matched, version } = this;
    if (matched && matched.version === version && clock.monotonic() - matched.atMs < REREAD_MS) return [];
    this.matched = undefined;
    const chores: (() => Promise<void>)[] = [];
    let isMatched = true;
    for (const job of config.jobs.filter(({ id }) => kindOfJob(id) === "thin")) {
      const fate = await fateOf(config, job, false);
      if (fate.kind === "unchanged") continue;
      isMatched = false;
      if (fate.kind !== "unsettled") chores.push(() => applyFate(cluster, job, fate));
    }
    if (isMatched) this.matched = { version, atMs: clock.monotonic() };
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
    if (await startRun(here, id, "due")) this.running = { guest, sinceMs: clock.monotonic() };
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
