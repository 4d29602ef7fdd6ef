/**
 * The initial sync. Proxmox's own first run cannot resume, so tailmox-copy.service sends the bulk of a guest's data from
 * the guest's node, and then hands the replica over to a replication job. An entry of the queue has one of four stages:
 *
 * - "by disk": it waits until `replicate --seed-from` has imported its seed disk, which makes it "queued".
 * - "queued": it waits for the entries before it, for its time window, or for a problem to go away.
 * - "sending": the service performs one `nextAction` after the other, with any existing job disabled. It takes snapshots
 *   and sends them until little is left, creates a disabled job, and renames the last snapshot for that job.
 * - "handing over": it enables and runs the job, verifies the result, and deletes its own snapshots and the entry. If the
 *   job has nothing to build on after all, the entry returns to "sending".
 *
 * In any stage, src/guests/replication/give-way.ts cancels the sync of a guest that has been deleted or moved.
 *
 * The service may be killed at any moment, because it derives each action from ZFS and /etc/pve. Before each action it
 * checks that the target has nothing but what came from the guest, since the job would overwrite anything else.
 */

import { messageOf, reasonOf, UserError } from "../errors.ts";
import { assertSourceRoom } from "../guests/replication/auto/room.ts";
import { followSettings, rememberJob } from "../guests/replication/auto/unattended.ts";
import { followGuest, isInTask, readChange } from "../guests/replication/give-way.ts";
import { readQueue, removeQueue, union, writeQueue } from "../guests/replication/queue.ts";
import { type MustStop, send } from "../guests/replication/send.ts";
import { clock } from "../host/clock.ts";
import { because, routinely } from "../host/unattended.ts";
import type { Cluster } from "../model/cluster.ts";
import { type Disk, type ReplicaFacts, readReplica } from "../model/disks/zfs/sync/facts.ts";
import { handOver, hasBases, nameBase, pauseJob } from "../model/disks/zfs/sync/hand-over.ts";
import {
  assertNoLeftovers,
  assertOnlyReplicas,
  assertStaysEncrypted,
  missingTemplates,
  snapshotNeeds,
} from "../model/disks/zfs/sync/refusals.ts";
import {
  bytesOf,
  ownSnapshots,
  streamsOf,
  takeSnapshot,
  wasSent,
} from "../model/disks/zfs/sync/snapshots.ts";
import { type InitialSync, isWithin } from "../model/records/initial-syncs.ts";
import { unlessDamaged } from "../model/replicas/remembered.ts";
import { assertCapacity } from "../storage/zfs/capacity.ts";
import { commonSnapshot, extraSnapshots, type Stream, writtenSince } from "../storage/zfs/compare.ts";
import type { Dataset } from "../storage/zfs/datasets.ts";
import { initialSyncPrefix } from "../storage/zfs/names.ts";

/** Writes the queue to its file. */
type Save = () => Promise<void>;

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
      await clock.sleep(Math.min(60_000, 1_000 + (clock.now() - newestMs) / 5));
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
      if (outcome === "ended") queue.splice(queue.indexOf(sync), 1);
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
        if ((await followGuest(cluster, sync)) === "ended") queue.splice(queue.indexOf(sync), 1);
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
  const what = known?.code === "E_COPY_FAILED" ? reasonOf(error) : messageOf(error);
  if (what !== sync.trouble?.what) console.error(`guest ${sync.guest}: ${reasonOf(error)}`);
  const fix = known?.code === "E_MEMBER_UNREACHED" ? undefined : (known?.fix ?? "journalctl -u tailmox-copy");
  sync.trouble = { sinceMs: sync.trouble?.sinceMs ?? clock.now(), what, fix };
}

async function advance(
  cluster: Cluster,
  sync: InitialSync,
  save: Save,
  mustStop: MustStop,
): Promise<"advanced" | "waiting" | "ended"> {
  const { here } = cluster;
  const config = await cluster.config();
  if (sync.isAutomatic) await followSettings(config, sync).catch(unlessDamaged);
  if (sync.stage === "by disk" || !isWithin(sync.only, new Date(clock.now()))) return "waiting";
  const target = await cluster.node(sync.target);
  for (const dataset of sync.datasets) await target.zfs.endReceiver(dataset);
  const facts = await readReplica(cluster, config, sync);
  const { job } = facts;
  assertOnlyReplicas(facts, sync);
  if (sync.isAutomatic && sync.sent.length === 0) assertNoLeftovers(facts);
  if (job) await rememberJob(config, sync);
  if (job && sync.stage === "handing over" && hasBases(facts)) {
    await routinely(HANDED_OVER, () => handOver(cluster, config, facts, job.id, sync));
    console.log(
      `guest ${sync.guest}: initial sync to ${sync.target} complete; job ${job.id} keeps the replica up to date`,
    );
    return "ended";
  }
  sync.stage = "sending";
  const [template] = missingTemplates(facts);
  if (template !== undefined) throw noTemplate(template, sync);
  await assertStaysEncrypted(facts);
  await pauseJob(cluster, facts);
  // Earlier releases held these snapshots, which keeps a migration from freeing the disks.
  for (const { dataset, volume } of facts.disks)
    await here.zfs.releaseHeld(
      dataset,
      volume.snapshots.filter(({ name }) => name.startsWith(initialSyncPrefix(sync.target))),
    );
  const action = nextAction(facts, sync);
  // Snapshots and streams are recorded before they exist, because what is not recorded is never cleaned up.
  sync.datasets = union(
    sync.datasets,
    facts.disks.map(({ dataset }) => dataset),
  );
  if (action.kind === "send") sync.sent = union(sync.sent, [action.stream.guid]);
  await save();
  // A task may have begun while the target was read.
  if (await isInTask(here, sync)) return "waiting";
  await perform(cluster, facts, sync, action, mustStop);
  return "advanced";
}

const HANDED_OVER = "the replication job takes over from the initial sync";

type Action =
  /** The source has lost snapshots that were sent, so the replica has to go back to one that both still have. */
  | { readonly kind: "rewind"; readonly volume: Dataset; readonly replica: Dataset }
  | { readonly kind: "snapshot"; readonly disks: readonly Disk[] }
  | { readonly kind: "send"; readonly stream: Stream; readonly laterBytes: number }
  | { readonly kind: "prepare job" };

/** The facts must have passed `assertOnlyReplicas`, because a rewind discards data on the target. */
function nextAction(facts: ReplicaFacts, sync: InitialSync): Action {
  for (const { volume, replica } of facts.disks) {
    if (replica && extraSnapshots(volume, replica).some(wasSent(facts, sync)))
      return { kind: "rewind", volume, replica };
  }
  const [stream, ...later] = facts.disks.flatMap((disk) => streamsOf(facts, disk));
  const due = facts.disks.filter(
    (disk) => ownSnapshots(facts, disk).length === 0 || (!stream && needsAnotherRound(facts, disk)),
  );
  if (due.length > 0) return { kind: "snapshot", disks: due };
  return stream ? { kind: "send", stream, laterBytes: bytesOf(later) } : { kind: "prepare job" };
}

/**
 * Proxmox's run cannot resume, so it should be left with little to send. The rounds are limited because a guest may
 * write faster than the link can carry.
 */
function needsAnotherRound(facts: ReplicaFacts, disk: Disk): boolean {
  const own = ownSnapshots(facts, disk);
  return own.length < MAX_ROUNDS && writtenSince(disk.volume, own.at(-1)) > SMALL_BYTES;
}

const MAX_ROUNDS = 6;
const SMALL_BYTES = 20e6;

async function perform(
  cluster: Cluster,
  facts: ReplicaFacts,
  sync: InitialSync,
  action: Action,
  mustStop: MustStop,
): Promise<void> {
  const { source, target, job } = facts;
  switch (action.kind) {
    case "rewind": {
      const { volume, replica } = action;
      const common = commonSnapshot(replica, volume);
      await target.zfs.discardPartial(replica);
      return because(`guest ${sync.guest} no longer has a snapshot that its initial sync had sent`, () =>
        common
          ? target.zfs.rollback(`${replica.name}@${common.name}`, { destroyNewer: true })
          : target.zfs.destroy(replica.name),
      );
    }
    case "snapshot":
      // The pool may have filled up since this was planned.
      if (sync.isAutomatic)
        assertSourceRoom(source.name, facts.onSource, snapshotNeeds(action.disks), [], "low");
      assertCapacity(source.name, facts.onSource, snapshotNeeds(action.disks));
      for (const disk of action.disks) await takeSnapshot(facts, disk);
      return;
    case "send":
      return send(facts, sync, action.stream, action.laterBytes, mustStop);
    case "prepare job":
      for (const { replica } of facts.disks) await target.zfs.discardPartial(replica);
      // The new job is disabled, so that it does not run before its base snapshot has the right name.
      if (!job) return cluster.replication.create(source, sync);
      await routinely(HANDED_OVER, () => nameBase(facts, job.id));
      sync.stage = "handing over";
      sync.leftBytes = 0;
  }
}

function noTemplate(template: string, { target }: InitialSync): UserError {
  return new UserError("E_COPY_GUEST", `its template ${template} has no replica on ${target} yet`, {
    likely: "the template's initial sync was cancelled or has stalled",
    fix: `tailmox replicate ${template} ${target}`,
  });
}
