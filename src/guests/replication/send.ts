import { UserError } from "../../errors.ts";
import { longTime } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Cluster } from "../../pve/cluster.ts";
import { type InitialSync, isWithin } from "../../pve/state/initial-syncs.ts";
import { assertCapacity } from "../../pve/zfs/capacity.ts";
import type { Stream } from "../../pve/zfs/compare.ts";
import { isChangedByMount } from "../../pve/zfs/datasets.ts";
import { paced } from "../../pve/zfs/pipe.ts";
import type { ReplicaFacts } from "./facts.ts";
import { UNDO_SYNC } from "./queue.ts";

/** This is long because `zfs send` prints nothing while it walks over blocks that have not changed. */
const STALL_MS = 30 * 60_000;
/** The pipes and ssh buffer less than this, so sending more proves that data arrives. */
const BUFFERED_BYTES = 4e6;
/** The resume token from which the last attempt of each sync started. */
const lastTokens = new WeakMap<InitialSync, string | undefined>();

/**
 * Sends one stream, or the rest of it, and keeps the progress in `sync` up to date. It returns early if the time window
 * closes, the guest moves, or the target leaves the cluster. `laterBytes` is the size of the streams after this one.
 * Throws E_MEMBER_UNREACHED, E_COPY_ROOM or E_COPY_FAILED.
 */
export async function send(
  cluster: Cluster,
  { source, target, onSource, onTarget }: ReplicaFacts,
  sync: InitialSync,
  stream: Stream,
  laterBytes: number,
): Promise<void> {
  const { dataset } = stream;
  const token = onTarget.get(dataset)?.token;
  const remainder = await source.zfs.remainder(stream, token);
  if (!remainder) return target.zfs.discardPartial(onTarget.get(dataset));
  const { bytes } = remainder;
  sync.leftBytes = bytes + laterBytes;
  sync.totalBytes = Math.max(sync.totalBytes, sync.leftBytes);
  assertCapacity(target.name, onTarget, [{ dataset, bytes }]);
  // A link that fails often, but carries something each time, is retried without delay.
  if (lastTokens.get(sync) !== token) sync.trouble = undefined;
  lastTokens.set(sync, token);

  const startedMs = clock.monotonic();
  let [sentBytes, progressMs] = [0, startedMs];
  const onBytes = (count: number) => {
    sentBytes += count;
    progressMs = clock.monotonic();
    sync.leftBytes = Math.max(0, bytes - sentBytes) + laterBytes;
    if (sentBytes > BUFFERED_BYTES) sync.trouble = undefined;
    if (sentBytes > 5 * BUFFERED_BYTES) sync.mbit = (sentBytes * 8) / (progressMs - startedMs) / 1000;
  };
  const stop = new AbortController();
  const check = async () => {
    const config = await cluster.config().catch(() => undefined);
    const isPointless =
      config && !(config.members.has(target.name) && config.homes.get(sync.guest) === source.name);
    if (isPointless || !isWithin(sync.only, new Date(clock.now()))) return stop.abort();
    if (clock.monotonic() - progressMs > STALL_MS) throw stalled(dataset);
    // The target's own guests use up space too. A failed read is ignored, because the stream notices a dead link itself.
    const now = await target.zfs.datasets([dataset]).catch(() => undefined);
    if (now) assertCapacity(target.name, now, [{ dataset, bytes: Math.max(0, bytes - sentBytes) }]);
  };
  const stopChecking = clock.every(30_000, () => check().catch((error: unknown) => stop.abort(error)));
  const { signal } = stop;
  try {
    await target.zfs.receive(dataset, paced(source.zfs.send(remainder, signal), sync.limitMbit, onBytes), {
      what: `${token === undefined ? "receive" : "resume"} ${stream.snapshot}`,
      undo: UNDO_SYNC,
      properties: isChangedByMount(onSource.get(dataset)) ? { canmount: "noauto" } : {},
      signal,
    });
  } catch (error) {
    if (!signal.aborted) throw error;
    if (signal.reason instanceof UserError) throw signal.reason;
  } finally {
    stopChecking();
  }
}

function stalled(dataset: string): UserError {
  return new UserError("E_COPY_FAILED", `no data of ${dataset} has been sent for ${longTime(STALL_MS)}`, {
    likely: "a ZFS pool is not responding",
    fix: "on both nodes: zpool status",
  });
}
