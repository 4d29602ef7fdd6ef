import { UserError } from "../../errors.ts";
import { longTime } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { ReplicaFacts } from "../../model/disks/zfs/sync/facts.ts";
import { type InitialSync, isWithin } from "../../model/records/initial-syncs.ts";
import { paced } from "../../storage/pipe.ts";
import { assertCapacity } from "../../storage/zfs/capacity.ts";
import type { Stream } from "../../storage/zfs/compare.ts";
import { isChangedByMount } from "../../storage/zfs/datasets.ts";
import { UNDO_SYNC } from "./queue.ts";

/** This is long because `zfs send` prints nothing while it walks over blocks that have not changed. */
const STALL_MS = 30 * 60_000;
/** The pipes and ssh buffer less than this, so sending more proves that data arrives. */
const BUFFERED_BYTES = 4e6;
/** The resume token from which the last attempt of each sync started. */
const lastTokens = new WeakMap<InitialSync, string | undefined>();

export type MustStop = () => Promise<boolean>;

/**
 * Sends one stream, or the rest of it, and keeps the progress in `sync` up to date. It returns early if the time window
 * closes, or if `mustStop` says so. `laterBytes` is the size of the streams after this one.
 * Throws E_MEMBER_UNREACHED, E_COPY_ROOM or E_COPY_FAILED.
 */
export async function send(
  { source, target, onSource, onTarget }: ReplicaFacts,
  sync: InitialSync,
  stream: Stream,
  laterBytes: number,
  mustStop: MustStop,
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
    if ((await mustStop()) || !isWithin(sync.only, new Date(clock.now()))) return stop.abort();
    // The target's own guests use up space too. A failed read is ignored, because the stream notices a dead link itself.
    const now = await target.zfs.datasets([dataset]).catch(() => undefined);
    if (now) assertCapacity(target.name, now, [{ dataset, bytes: Math.max(0, bytes - sentBytes) }]);
  };
  let checking: Promise<void> | undefined;
  const stopChecking = clock.every(30_000, () => {
    if (clock.monotonic() - progressMs > STALL_MS) stop.abort(stalled(dataset));
    checking ??= check()
      .catch((error: unknown) => stop.abort(error))
      .finally(() => {
        checking = undefined;
      });
  });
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
    // `mustStop` changes the queue, which the caller is about to continue with.
    await checking;
  }
}

function stalled(dataset: string): UserError {
  return new UserError("E_COPY_FAILED", `no data of ${dataset} has been sent for ${longTime(STALL_MS)}`, {
    likely: "a ZFS pool is not responding",
    fix: "on both nodes: zpool status",
  });
}
