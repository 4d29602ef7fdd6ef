/** A thin pool has no checksums, and an increment carries any damage of its base along. Only reading both sides finds it. */

import type { Cluster } from "../../cluster/cluster.ts";
import { obstacleOf } from "../../errors.ts";
import { concurrently } from "../../host/run.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { tagLv } from "../../storage-tools/lvm/lvm.ts";
import { digestLv } from "../../storage-tools/lvm/transfer.ts";
import { isDamaged } from "./basis.ts";
import { DAMAGED_TAG, isAmong, replicaIn, unfinishedIn, versionsIn } from "./layout.ts";
import { untilStopped } from "./send.ts";
import { lvOf, readStore, type StoredVersion } from "./store.ts";

/** A sync leaves a version alone only while one of its disks is being read. */
const MOST_ATTEMPTS = 3;
/** An interruption loses at most this much reading, which takes a hard disk two minutes. */
const STEP_BYTES = 2 ** 34;
/** By then, a sync that has chosen its base has made its copy. */
const BEGIN_S = 30;

/** It is "unknown" if it was stopped, or if the source lacks that sync. */
type Comparison = "equal" | "different" | "unknown";

/** How far each volume of the source has been found equal, in bytes. */
type Read = Readonly<Record<string, number>>;

/** A comparison goes on from what an earlier one has reported. */
export interface Progress {
  readonly read: Read;
  onRead(read: Read): Promise<void>;
}

interface Sides {
  readonly guest: string;
  readonly source: PveNode;
  readonly target: PveNode;
}

/** Reads a replica and its source in full. If they differ, the next sync saves the replica, and makes a new one. */
export async function verifyReplica(
  cluster: Cluster,
  { id, home }: GuestSetup,
  name: string,
  mustStop: () => Promise<boolean>,
  progress: Progress = { read: {}, onRead: async () => undefined },
): Promise<Comparison> {
  const [source, target] = await Promise.all([cluster.node(home), cluster.node(name)]);
  let comparison = "unknown" as Comparison;
  // A digest gives no sign of life, and has a time limit of its own.
  await untilStopped(mustStop, Infinity, async (signal) => {
    comparison = await compare({ guest: id, source, target }, progress, signal);
  });
  if (comparison !== "different") return comparison;
  // The second call catches the copy of a sync that is under way, and may rename it during the first.
  await obstacleOf(() => markDamaged(target, id));
  await cluster.replication.isIdle(source, id, BEGIN_S);
  await markDamaged(target, id);
  return comparison;
}

/**
 * Each step compares the versions that are current then. Damage is carried along from version to version, so the steps
 * need not see the same one, and none has to be kept for days.
 */
async function compare(
  sides: Sides,
  { read: before, onRead }: Progress,
  signal: AbortSignal,
): Promise<Comparison> {
  let read = before;
  for (let attempt = 1; attempt <= MOST_ATTEMPTS; attempt++) {
    signal.throwIfAborted();
    const replica = replicaIn((await readStore(sides.target)).lvs, sides.guest);
    if (replica && isDamaged(replica)) return "different";
    const original = (await versionsOn(sides.source, sides.guest)).find(({ id }) => id === replica?.id);
    if (!replica || !original) continue;
    const index = original.disks.findIndex(({ volume, lv }) => (read[volume] ?? 0) < lv.sizeBytes);
    const [disk, copy] = [original.disks[index], replica.disks[index]];
    if (original.disks.length !== replica.disks.length) return "different";
    if (!disk || !copy) return "equal";
    const from = read[disk.volume] ?? 0;
    const ends = [
      [sides.source, disk],
      [sides.target, copy],
    ] as const;
    try {
      const [one, other] = await concurrently(ends, ([node, { lv }]) =>
        digestLv(node, lvOf(lv), signal, [from, from + STEP_BYTES]),
      );
      if (one !== other) return "different";
    } catch (error) {
      if (attempt === MOST_ATTEMPTS && (await isOnBoth(sides, replica))) throw error;
      continue;
    }
    read = { ...read, [disk.volume]: from + STEP_BYTES };
    await onRead(read);
    attempt = 0;
  }
  signal.throwIfAborted();
  return "unknown";
}

async function versionsOn(node: PveNode, guest: string): Promise<StoredVersion[]> {
  return versionsIn((await readStore(node)).lvs, guest);
}

async function isOnBoth({ guest, source, target }: Sides, version: StoredVersion): Promise<boolean> {
  return (
    isAmong(await versionsOn(source, guest), version) && isAmong(await versionsOn(target, guest), version)
  );
}

/** The syncs since the compared one have built on it, and the points share its blocks. */
async function markDamaged(node: PveNode, guest: string): Promise<void> {
  const { lvs } = await readStore(node);
  for (const version of [...versionsIn(lvs, guest), ...unfinishedIn(lvs, guest)])
    if (!isDamaged(version))
      for (const { lv } of version.disks) await tagLv(node, lvOf(lv), { add: [DAMAGED_TAG] });
}
