import { UserError } from "../../errors.ts";
import { longTime } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import { readClusterConfig } from "../../pve/nodes.ts";
import { type InitialSync, isWithin } from "../../pve/state/initial-syncs.ts";
import { isChangedByMount } from "../../pve/zfs/datasets.ts";
import { readDatasets, receiver, streamSize } from "../../pve/zfs/zfs.ts";
import type { Stream } from "./compare.ts";
import type { CopyFacts } from "./facts.ts";
import { feed, outputOf, paced } from "./pipe.ts";
import { assertCapacity } from "./refusals.ts";
import { dropPart } from "./snapshots.ts";

/** `zfs send` prints nothing while it walks over blocks that have not changed. */
const STALL_MS = 30 * 60_000;
/** More than the pipes and ssh take in while nothing arrives. */
const BUFFERED_BYTES = 4e6;
/** Where the last try of each copy began. */
const lastTokens = new WeakMap<InitialSync, string | undefined>();

/**
 * Sends one stream, or the rest of it, until it has arrived or the hours for it are over; keeps the figures of `copy` up
 * to date. `laterBytes` come after it. Throws E_MEMBER_UNREACHED, E_COPY_ROOM or E_COPY_FAILED.
 */
export async function send(
  facts: CopyFacts,
  stream: Stream,
  copy: InitialSync,
  laterBytes: number,
): Promise<void> {
  const { source, target, onSource, onTarget } = facts;
  const { dataset } = stream;
  const there = onTarget.get(dataset);
  const words = there?.token === undefined ? stream.words : ["-t", there.token];
  const bytes = await streamSize(source, words);
  if (bytes === undefined) return dropPart(target, there);
  copy.leftBytes = bytes + laterBytes;
  copy.totalBytes = Math.max(copy.totalBytes, copy.leftBytes);
  assertCapacity(target.name, onTarget, [{ dataset, bytes }]);
  // A line that breaks often, but carries something each time, is tried again at once.
  if (lastTokens.get(copy) !== there?.token) copy.trouble = undefined;
  lastTokens.set(copy, there?.token);

  const startedMs = clock.monotonic();
  let [passed, movedMs] = [0, startedMs];
  const count = (more: number) => {
    passed += more;
    movedMs = clock.monotonic();
    copy.leftBytes = Math.max(0, bytes - passed) + laterBytes;
    if (passed > BUFFERED_BYTES) copy.trouble = undefined;
    if (passed > 5 * BUFFERED_BYTES) copy.mbit = (passed * 8) / (movedMs - startedMs) / 1000;
  };
  const stop = new AbortController();
  const check = async () => {
    const cluster = await readClusterConfig(source).catch(() => undefined);
    const isPointless =
      cluster && !(cluster.members.has(target.name) && cluster.homes.get(copy.guest) === source.name);
    if (isPointless || !isWithin(copy.only, new Date(clock.now()))) return stop.abort();
    if (clock.monotonic() - movedMs > STALL_MS) throw stalled(dataset);
    // The guests there take room, too. Whether the line still holds is for the stream's own ssh to say.
    const now = await readDatasets(target, [dataset]).catch(() => undefined);
    if (now) assertCapacity(target.name, now, [{ dataset, bytes: Math.max(0, bytes - passed) }]);
  };
  const stopWatching = clock.every(30_000, () => check().catch((error: unknown) => stop.abort(error)));
  const { signal } = stop;
  try {
    const output = outputOf({ host: source, argv: ["zfs", "send", ...words], signal });
    const options = isChangedByMount(onSource.get(dataset)) ? ["-o", "canmount=noauto"] : [];
    const receiving = { host: target, argv: receiver(dataset, options), signal };
    const what = `${there?.token === undefined ? "receive" : "resume"} ${stream.words.at(-1)}`;
    await target.change({ what, undo: "tailmox replicate --remove (deletes the replica)" }, () =>
      feed(receiving, paced(output, copy.limitMbit, count)),
    );
  } catch (error) {
    if (!signal.aborted) throw error;
    if (signal.reason instanceof UserError) throw signal.reason;
  } finally {
    stopWatching();
  }
}

function stalled(dataset: string): UserError {
  return new UserError("E_COPY_FAILED", `no data of ${dataset} has been sent for ${longTime(STALL_MS)}`, {
    likely: "a ZFS pool is not responding",
    fix: "on both nodes: zpool status",
  });
}
