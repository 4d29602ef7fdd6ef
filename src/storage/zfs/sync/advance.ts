/**
 * An initial sync on ZFS. Before each action it checks that the target has nothing but what came from the guest, since
 * the job would overwrite anything else.
 *
 * - "sending": it performs one `nextAction` after the other, with any existing job disabled. It takes snapshots and sends
 *   them until little is left, creates a disabled job, and renames the last snapshot for that job.
 * - "handing over": it enables and runs the job, verifies the result, and deletes its own snapshots. If the job has
 *   nothing to build on after all, the entry returns to "sending".
 */

import type { Cluster } from "../../../cluster/cluster.ts";
import { assertCapacity, assertSourceRoom, snapshotNeeds } from "../../../cluster/storages/space.ts";
import { UserError } from "../../../errors.ts";
import { because, routinely } from "../../../host/unattended.ts";
import type { InitialSync } from "../../../state/records/initial-syncs.ts";
import {
  commonSnapshot,
  extraSnapshots,
  type Stream,
  writtenSince,
} from "../../../storage-tools/zfs/compare.ts";
import { type Dataset, isChangedByMount } from "../../../storage-tools/zfs/datasets.ts";
import { bytesOf, noteProgress, type SyncControl, UNDO_SYNC, union } from "../../replicas.ts";
import { sendStream } from "../send.ts";
import { makeRoom, planRoom } from "../zfs-space.ts";
import { type Disk, readZfsReplica, type ZfsReplica } from "./facts.ts";
import { assertNoLeftovers, assertOnlyReplicas, assertStaysEncrypted, missingTemplates } from "./refusals.ts";
import {
  handOver,
  hasBases,
  nameBase,
  ownSnapshots,
  pauseJob,
  streamsOf,
  takeSnapshot,
  wasSent,
} from "./snapshots.ts";

export async function advanceSync(cluster: Cluster, sync: InitialSync, control: SyncControl) {
  const config = await cluster.config();
  const target = await cluster.node(sync.target);
  for (const dataset of sync.datasets) await target.zfs.endReceiver(dataset);
  const facts = await readZfsReplica(cluster, config, sync);
  const { job } = facts;
  assertOnlyReplicas(facts, sync);
  if (sync.isAutomatic && sync.sent.length === 0) assertNoLeftovers(facts);
  if (job) await control.onJob();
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
  const action = nextAction(facts, sync);
  // Snapshots and streams are recorded before they exist, because what is not recorded is never cleaned up.
  sync.datasets = union(
    sync.datasets,
    facts.disks.map(({ dataset }) => dataset),
  );
  if (action.kind === "send") sync.sent = union(sync.sent, [action.stream.guid]);
  const mayGoAhead = await control.commit();
  if (!mayGoAhead) return "waiting";
  await perform(cluster, facts, sync, action, control);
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
function nextAction(facts: ZfsReplica, sync: InitialSync): Action {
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
function needsAnotherRound(facts: ZfsReplica, disk: Disk): boolean {
  const own = ownSnapshots(facts, disk);
  return own.length < MAX_ROUNDS && writtenSince(disk.volume, own.at(-1)) > SMALL_BYTES;
}

const MAX_ROUNDS = 6;
const SMALL_BYTES = 20e6;

async function perform(
  cluster: Cluster,
  facts: ZfsReplica,
  sync: InitialSync,
  action: Action,
  control: SyncControl,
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
        assertSourceRoom(
          source.name,
          facts.onSource,
          snapshotNeeds(facts.onSource, action.disks),
          [],
          "replica",
        );
      assertCapacity(source.name, facts.onSource, snapshotNeeds(facts.onSource, action.disks));
      for (const disk of action.disks) await takeSnapshot(facts, disk);
      return;
    case "send":
      return send({ ...facts, onTarget: await withRoom(cluster, facts, action) }, sync, action, control);
    case "prepare job":
      for (const { replica } of facts.disks) await target.zfs.discardPartial(replica);
      // The new job is disabled, so that it does not run before its base snapshot has the right name.
      if (!job) return cluster.replication.create(source, sync);
      await routinely(HANDED_OVER, () => nameBase(facts, job.id));
      sync.stage = "handing over";
      sync.leftBytes = 0;
  }
}

/**
 * Deletes restore points on the target if the streams need their room. Returns the target's datasets as they are
 * afterwards, by which `send` decides whether the stream fits.
 */
async function withRoom(
  cluster: Cluster,
  { target, onTarget }: ZfsReplica,
  { stream, laterBytes }: Action & { readonly kind: "send" },
) {
  const needs = [{ dataset: stream.dataset, bytes: stream.bytes + laterBytes }];
  const request = { node: target.name, purpose: "replica", needs } as const;
  const [short] = await planRoom(cluster, request);
  if (short?.decision.verdict !== "free") return onTarget;
  await makeRoom(cluster, request);
  return new Map([...onTarget, ...(await target.zfs.datasets([stream.dataset]))]);
}

function noTemplate(template: string, { target }: InitialSync): UserError {
  return new UserError("E_COPY_GUEST", `its template ${template} has no replica on ${target} yet`, {
    likely: "the template's initial sync was cancelled or has stalled",
    fix: `tailmox replicate ${template} ${target}`,
  });
}

/** The resume token from which the last attempt of each sync started. */
const lastTokens = new WeakMap<InitialSync, string | undefined>();

/** Sends one stream, and keeps the progress in `sync` up to date. `laterBytes` is the size of the streams after it. */
function send(
  { source, target, onSource, onTarget }: ZfsReplica,
  sync: InitialSync,
  { stream, laterBytes }: Action & { readonly kind: "send" },
  control: SyncControl,
): Promise<void> {
  const { dataset } = stream;
  const partial = onTarget.get(dataset);
  const ends = { from: source, to: target, name: dataset, stream, limitMbit: sync.limitMbit };
  return sendStream(ends, {
    partial,
    undo: UNDO_SYNC,
    properties: isChangedByMount(onSource.get(dataset)) ? { canmount: "noauto" } : {},
    mayBegin(bytes) {
      sync.leftBytes = bytes + laterBytes;
      sync.totalBytes = Math.max(sync.totalBytes, sync.leftBytes);
      assertCapacity(target.name, onTarget, [{ dataset, bytes }]);
      // A new resume token shows that the last attempt has made progress. Its failure is then forgotten, so that a link
      // that fails often but carries something each time is retried without delay.
      if (lastTokens.get(sync) !== partial?.token) sync.trouble = undefined;
      lastTokens.set(sync, partial?.token);
      return true;
    },
    onProgress(sentBytes, leftBytes, elapsedMs) {
      sync.leftBytes = leftBytes + laterBytes;
      noteProgress(sync, sentBytes, elapsedMs);
    },
    async mustStop() {
      if (await control.mustStop()) return true;
      // The target's own guests use up space too. A failed read is ignored, because the stream notices a dead link itself.
      const now = await target.zfs.datasets([dataset]).catch(() => undefined);
      if (now) assertCapacity(target.name, now, [{ dataset, bytes: sync.leftBytes - laterBytes }]);
      return false;
    },
  });
}
