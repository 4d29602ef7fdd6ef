/** A thin pool has no checksums, and an increment carries any damage of its base along. Only reading both sides finds it. */

import { obstacleOf } from "../../../errors.ts";
import { concurrently } from "../../../host/run.ts";
import type { GuestSetup } from "../../../pve/guests/guest.ts";
import type { PveNode } from "../../../pve/nodes.ts";
import { tagLv } from "../../../storage/thin/lvm.ts";
import { digestLv } from "../../../storage/thin/transfer.ts";
import type { Cluster } from "../../cluster.ts";
import { isDamaged } from "./basis.ts";
import { DAMAGED_TAG, isAmong, replicaIn, unfinishedIn, versionsIn } from "./layout.ts";
import { untilStopped } from "./send.ts";
import { lvOf, readStore, type StoredVersion } from "./store.ts";

/** A sync leaves a version alone only while one of its disks is being read. */
const MOST_ATTEMPTS = 3;
/** By then, a sync that has chosen its base has made its copy. */
const BEGIN_S = 30;

/** It is "unknown" if it was stopped, or if the source lacks that sync. */
type Comparison = "equal" | "different" | "unknown";

/** Reads a replica and its source in full. If they differ, the next sync saves the replica, and makes a new one. */
export async function verifyReplica(
  cluster: Cluster,
  { id, home }: GuestSetup,
  name: string,
  mustStop: () => Promise<boolean>,
): Promise<Comparison> {
  const [source, target] = await Promise.all([cluster.node(home), cluster.node(name)]);
  const comparison = await compare(id, source, target, mustStop);
  if (comparison !== "different") return comparison;
  // The second call catches the copy of a sync that is under way, and may rename it during the first.
  await obstacleOf(() => markDamaged(target, id));
  await cluster.replication.isIdle(source, id, BEGIN_S);
  await markDamaged(target, id);
  return comparison;
}

async function compare(
  guest: string,
  source: PveNode,
  target: PveNode,
  mustStop: () => Promise<boolean>,
): Promise<Comparison> {
  const versionsOn = async (node: PveNode) => versionsIn((await readStore(node)).lvs, guest);
  for (let attempt = 0; attempt < MOST_ATTEMPTS; attempt++) {
    const replica = replicaIn((await readStore(target)).lvs, guest);
    if (replica && isDamaged(replica)) return "different";
    const original = (await versionsOn(source)).find(({ id }) => id === replica?.id);
    if (!replica || !original) continue;
    const sides = [
      [source, original],
      [target, replica],
    ] as const;
    let digests: string[] = [];
    try {
      // A digest gives no sign of life, and has a time limit of its own.
      const isRead = await untilStopped(mustStop, Infinity, async (signal) => {
        digests = await concurrently(sides, ([node, version]) => digestOf(node, version, signal));
      });
      return isRead ? (digests[0] === digests[1] ? "equal" : "different") : "unknown";
    } catch (error) {
      if (isAmong(await versionsOn(source), replica) && isAmong(await versionsOn(target), replica))
        throw error;
    }
  }
  return "unknown";
}

async function digestOf(node: PveNode, { disks }: StoredVersion, signal: AbortSignal): Promise<string> {
  const digests = [];
  for (const { lv } of disks) digests.push(await digestLv(node, lvOf(lv), signal));
  return digests.join();
}

/** The syncs since the compared one have built on it, and the points share its blocks. */
async function markDamaged(node: PveNode, guest: string): Promise<void> {
  const { lvs } = await readStore(node);
  for (const version of [...versionsIn(lvs, guest), ...unfinishedIn(lvs, guest)])
    if (!isDamaged(version))
      for (const { lv } of version.disks) await tagLv(node, lvOf(lv), { add: [DAMAGED_TAG] });
}
