/** tailmox-sync-VMID.service is one run of a job on LVM-thin. It records the result, also for the command that waits for it. */

import type { Cluster } from "../cluster/cluster.ts";
import { RoomError } from "../cluster/storages/space.ts";
import { reasonOf, UserError } from "../errors.ts";
import { clock } from "../host/clock.ts";
import { pollUntil } from "../host/run.ts";
import { routinely } from "../host/unattended.ts";
import { lacksQuorum } from "../pve/membership.ts";
import { guestOfJob, type ReplicationJob } from "../pve/replication/jobs.ts";
import { nextRunMs } from "../pve/replication/schedule.ts";
import { syncUnit } from "../pve/replication/thin-jobs.ts";
import {
  type QueuedSync,
  readThinStates,
  type ThinState,
  updateThinState,
} from "../pve/replication/thin-state.ts";
import { isBeingHandedOver } from "../state/records/migration.ts";
import { syncOnce } from "../storage/thin/run.ts";
import type { SendOptions } from "../storage/thin/send.ts";
import { fateOf } from "../storage/thin/service/follow.ts";
import { queuedSync } from "../storage/thin/turn.ts";

/** How long a run that a command has requested waits for a task of Proxmox, or for a node that has just booted. */
const BUSY_MS = 120_000;
/**
 * A job whose runs have found the guest or the target busy for this long counts as failing, so that the owner learns
 * why.
 */
const PATIENCE_MS = 30 * 60_000;

/**
 * A scheduled run ends at once if the job is paused or the guest is busy. It records no attempt then, so the job stays
 * due.
 */
export function runDueJob(cluster: Cluster, id = ""): Promise<void> {
  return runJob(cluster, id, false);
}

export function runJobNow(cluster: Cluster, id = ""): Promise<void> {
  return runJob(cluster, id, true);
}

async function runJob(cluster: Cluster, id: string, isRequested: boolean): Promise<void> {
  const { here } = cluster;
  const find = async () =>
    (await cluster.replication.jobs(guestOfJob(id))).find(
      (one) => one.id === id && one.source === here.name && (isRequested || one.isEnabled),
    );
  const job = await find();
  if (!job || (!isRequested && (await isBeingHandedOver(here, job.guest)))) return;
  const startedMs = clock.now();
  const record = (result: (old: ThinState) => Partial<ThinState>) =>
    updateThinState(here, job, (old) => ({
      last_try: Math.floor(startedMs / 1000),
      duration: Math.max(0, clock.now() - startedMs) / 1000,
      runs: old.runs + 1,
      ...result(old),
    }));
  // The sync stops if its job is deleted, paused or changed, but not if the file of jobs is unreadable for a moment.
  const mustStop = async () => (await find().catch(() => job))?.target !== job.target;
  let reason = "the guest or its replica changed during the sync";
  const onWait = (why: string) => {
    reason = why;
  };
  let queued: QueuedSync | undefined;
  const onSchedule: SendOptions = {
    kind: "current",
    nextSyncMs: nextRunMs(job.schedule, startedMs),
    onQueued(bytes, waitsFor) {
      queued = queuedSync(job.guest, bytes, waitsFor);
    },
  };
  try {
    const state = (await readThinStates(here, job.guest))[job.target];
    const isForMove = isRequested && state?.isForMove;
    if (state?.queued) await updateThinState(here, job, () => ({ queued: undefined }));
    // `isForMove` is cleared before the run, so that no later run inherits it. It lets a sync delete even the restore
    // point that is kept from before an unusual change.
    if (isForMove) await updateThinState(here, job, () => ({ isForMove: undefined, movedMs: startedMs }));
    const attempt = async () => {
      await assertMayRun(cluster, job);
      return routinely(`job ${id} replicates guest ${job.guest}`, () =>
        syncOnce(cluster, job, {
          mustStop,
          onWait,
          ...(!isRequested && onSchedule),
          isScheduled: !isRequested,
          ...(isForMove && { purpose: "command" }),
        }),
      );
    };
    const outcome = await pollUntil(BUSY_MS, 5_000, attempt, (one) => one !== "busy" || !isRequested);
    if (typeof outcome === "string") {
      if (await mustStop()) return;
      if (queued) return await updateThinState(here, job, () => ({ queued, waitingSinceMs: undefined }));
      const { waitingSinceMs = clock.now() } = (await readThinStates(here, job.guest))[job.target] ?? {};
      if (isRequested || clock.now() - waitingSinceMs > PATIENCE_MS)
        throw cannotRun(
          job,
          reason,
          `wait for that to end. If a task hangs, stop it in the task history of ${here.name}. Otherwise check the other findings of tailmox doctor`,
        );
      return await updateThinState(here, job, () => ({ waitingSinceMs }));
    }
    const cleared = {
      fail_count: 0,
      error: "",
      code: undefined,
      fix: undefined,
      wasOffline: undefined,
      isTargetFull: undefined,
      waitingSinceMs: undefined,
    };
    await record(() => ({ ...cleared, last_sync: Math.floor(outcome.timeMs / 1000) }));
  } catch (error) {
    console.error(reasonOf(error));
    const wasOffline = !(await cluster.isOnline(job.target).catch(() => false));
    const fix =
      error instanceof UserError ? error.fix : `on ${here.name}: journalctl -u ${syncUnit(job.guest)} -n 30`;
    const code = error instanceof UserError ? error.code : undefined;
    const isOfSource = error instanceof RoomError && error.place.node === here.name;
    const isTargetFull = (code === "E_COPY_ROOM" && !isOfSource) || undefined;
    await record((old) => ({
      fail_count: old.fail_count + 1,
      error: reasonOf(error),
      code,
      fix,
      wasOffline,
      isTargetFull,
    }));
  }
}

async function assertMayRun(cluster: Cluster, job: ReplicationJob): Promise<void> {
  const { source, target } = job;
  if (await lacksQuorum(cluster.here)) throw cannotRun(job, `${source} has no quorum`, "tailmox status");
  if (!(await cluster.isOnline(target)))
    throw cannotRun(job, `${target} is offline`, `bring ${target} back online`);
  const config = await cluster.config();
  const section = config.jobs.find(({ id }) => id === job.id);
  if (section && ["deleted", "gone"].includes((await fateOf(config, section, true)).kind))
    throw cannotRun(job, "the job belongs to an earlier guest with this VMID", "try again in two minutes");
}

function cannotRun({ guest }: ReplicationJob, likely: string, fix: string): UserError {
  return new UserError("E_COPY_FAILED", `guest ${guest} could not be synced`, { likely, fix });
}
