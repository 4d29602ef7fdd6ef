/**
 * The initial sync. Proxmox's own first run cannot resume, so tailmox-copy.service sends the bulk of a guest's data from
 * the guest's node, and then hands the replica over to a replication job. An entry of the queue has one of four stages:
 *
 * - "by disk": it waits until `replicate --seed-from` has imported its seed disk, which makes it "queued".
 * - "queued": it waits for the entries before it, for its time window, or for a problem to go away.
 * - "sending", and then "handing over": the storage driver takes one step after the other, until a job takes over.
 *
 * In any stage, src/replication/give-way.ts cancels the sync of a guest that has been deleted or moved.
 *
 * The service may be killed at any moment, because the driver derives each step from the disks and /etc/pve.
 */

import { findHindrance } from "../activity/read.ts";
import { ageOf, isRecent } from "../ages.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { unlessDamaged } from "../cluster/replicas/remembered.ts";
import { messageOf, reasonOf, UserError } from "../errors.ts";
import { clock } from "../host/clock.ts";
import { BEHIND_OTHER_JOB, isBehindOtherJob, RUN_MS } from "../pve/replication/replication.ts";
import { followSettings, rememberJob } from "../replication/auto/unattended.ts";
import { followGuest, readChange } from "../replication/give-way.ts";
import { flushJobs, readQueue, removeQueue, writeQueue } from "../replication/queue.ts";
import { type InitialSync, isWithin } from "../state/records/initial-syncs.ts";
import { driver } from "../storage/disks.ts";
import { GivingWayError, type SyncControl } from "../storage/replicas.ts";

/** Writes the queue to its file. */
type Save = () => Promise<void>;
type MustStop = SyncControl["mustStop"];

/** Works through this node's queue, one stream at a time, and removes its own unit when the queue is empty. */
export async function runSyncService(cluster: Cluster): Promise<void> {
  const queue = await readQueue(cluster.here);
  for (const sync of queue) sync.seenMs ??= clock.now();
  let saving = Promise.resolve();
  const save: Save = () => {
    const write = () => writeQueue(cluster.here, queue);
    saving = saving.then(write, write);
    return saving;
  };
  const stopHeartbeat = clock.every(5_000, () =>
    save().catch((error: unknown) => console.error(messageOf(error))),
  );
  try {
    while (queue.length > 0) {
      if (await advanceFirst(cluster, queue, save)) continue;
      // The longer a problem has lasted, the less often the sync is retried.
      const newestMs = Math.max(...queue.map(({ trouble }) => trouble?.sinceMs ?? 0));
      await clock.sleep(Math.min(60_000, 1_000 + (ageOf(newestMs, clock.now()) ?? Infinity) / 5));
    }
  } finally {
    stopHeartbeat();
  }
  await save();
  await removeQueue(cluster.here);
}

/** Advances the first sync that can make progress, and returns whether there was one. */
async function advanceFirst(cluster: Cluster, queue: InitialSync[], save: Save): Promise<boolean> {
  const unreachable = new Set<string>();
  for (const sync of [...queue]) {
    if (!queue.includes(sync)) continue;
    try {
      const state = await followGuest(cluster, sync);
      if (state === "ready" && unreachable.has(sync.target)) continue;
      const outcome =
        state === "ready" ? await advance(cluster, sync, save, watcher(cluster, queue, sync)) : state;
      if (outcome === "ended") await dequeue(cluster, queue, sync);
      // The error is cleared outside the time window too, because nothing checks then whether it still applies.
      sync.trouble = undefined;
      if (outcome !== "waiting") return true;
    } catch (error) {
      if (error instanceof UserError && error.code === "E_MEMBER_UNREACHED") unreachable.add(sync.target);
      recordError(sync, error);
      // A stream that has given way to Proxmox keeps its turn, whereas one that keeps failing lets the others go first.
      const isRepeated = clock.monotonic() - (failedMs.get(sync) ?? -Infinity) < REPEATED_MS;
      failedMs.set(sync, clock.monotonic());
      if (sync.stage === "sending" && !isRepeated) return false;
    } finally {
      if (sync.stage === "sending") sync.stage = "queued";
    }
  }
  return false;
}

async function dequeue(cluster: Cluster, queue: InitialSync[], sync: InitialSync): Promise<void> {
  await flushJobs(cluster);
  if (queue.includes(sync)) queue.splice(queue.indexOf(sync), 1);
}

/** When each sync last failed. */
const failedMs = new WeakMap<InitialSync, number>();
const REPEATED_MS = 60 * 60_000;
/** After this long, a stream pauses so that a stalled sync before it can try again. */
const RETRY_MS = 15 * 60_000;

/** One stream can take days. The result looks after the rest of the queue meanwhile, and says whether the stream must end. */
function watcher(cluster: Cluster, queue: InitialSync[], active: InitialSync): MustStop {
  const startedMs = clock.monotonic();
  return async () => {
    for (const sync of queue.filter((one) => one !== active)) {
      try {
        if ((await followGuest(cluster, sync)) === "ended") await dequeue(cluster, queue, sync);
        // It only waits for its turn now, and nothing checks before then whether its last error still applies.
        else if (queue.indexOf(sync) > queue.indexOf(active)) sync.trouble = undefined;
      } catch (error) {
        recordError(sync, error);
      }
    }
    const hasOvertaken = queue.slice(0, queue.indexOf(active)).some(({ trouble }) => trouble);
    if (hasOvertaken && clock.monotonic() - startedMs > RETRY_MS) return true;
    // A file that cannot be read at the moment is no reason to stop.
    const change = await readChange(cluster, active).catch(() => undefined);
    return change !== undefined && change.kind !== "ready";
  };
}

function recordError(sync: InitialSync, error: unknown): void {
  const known = error instanceof UserError ? error : undefined;
  const reason = known?.code === "E_COPY_FAILED" ? reasonOf(error) : messageOf(error);
  const what = isBehindOtherJob(error) ? BEHIND_OTHER_JOB : reason;
  if (what !== sync.trouble?.what) console.error(`guest ${sync.guest}: ${reasonOf(error)}`);
  const sinceMs = sync.trouble?.sinceMs ?? clock.now();
  // A fix tells `setup` and `migrate` that waiting is of no use.
  const endsByItself =
    known?.code === "E_MEMBER_UNREACHED" ||
    (isBehindOtherJob(error) && isRecent(sinceMs, clock.now(), RUN_MS)) ||
    (error instanceof GivingWayError && isRecent(sinceMs, clock.now(), GIVING_WAY_MS));
  const fix = endsByItself ? undefined : (known?.fix ?? "journalctl -u tailmox-copy");
  sync.trouble = { sinceMs, what, fix };
}

/** A restore point or the copy of a directory locks a guest for far less time. */
const GIVING_WAY_MS = 5 * 60_000;

async function advance(
  cluster: Cluster,
  sync: InitialSync,
  save: Save,
  mustStop: MustStop,
): Promise<"advanced" | "waiting" | "ended"> {
  const config = await cluster.config();
  if (sync.isAutomatic) await followSettings(config, sync).catch(unlessDamaged);
  if (sync.stage === "by disk" || !isWithin(sync.only, new Date(clock.now()))) return "waiting";
  return driver.advanceSync(cluster, sync, {
    onJob: () => rememberJob(config, sync),
    async commit() {
      await save();
      // A task may have begun while the target was read.
      return !(await findHindrance(config, "sync", { id: sync.guest }, { target: sync.target }));
    },
    mustStop: async () => (await mustStop()) || !isWithin(sync.only, new Date(clock.now())),
  });
}
