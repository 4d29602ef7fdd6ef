/** tailmox-backup-copies.service, which src/backups/part.ts describes and starts. */

import { lacksRoom, sendArchive } from "../backups/copy.ts";
import { makeRequestedBackups } from "../backups/first-backup.ts";
import {
  isSamePromise,
  type PlannedBackup,
  planBackups,
  readCopies,
  recordObstacle,
} from "../backups/promises.ts";
import { findWaiting, onlineTargets, type Waiting } from "../backups/waiting.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { obstacleOf, reasonOf } from "../errors.ts";
import { clock } from "../host/clock.ts";
import { hasCurrentFiles } from "../quorum/splits/current-files.ts";
import { onlineNode } from "../quorum/splits/online.ts";
import { planListing } from "../settings/parts/backup-listing.ts";

/** A first copy can take days. After this long, it pauses whenever a smaller archive is waiting. */
const TURN_MS = 60 * 60_000;

/** Copies the waiting archives of this node, one at a time. The timer starts it again for those that have failed. */
export async function copyBackups(cluster: Cluster): Promise<void> {
  const node = await cluster.ownName();
  const tried = new Set<string>();
  const firstOf = async (some: readonly PlannedBackup[]) =>
    (await findWaiting(cluster, node, some)).waiting.find(({ archive }) => !tried.has(archive.name));
  let planned: readonly PlannedBackup[] = [];
  const findAmongAll = async () => {
    planned = await planBackups(cluster, node);
    return firstOf(planned);
  };
  // Reading all guests before each copy would grow with their square. The earlier plans only say whose turn it is, and that
  // guest is read again.
  const findNext = async () => {
    for (let first = await firstOf(planned); first; first = await firstOf(planned)) {
      const { id } = first.guest;
      const own = await planBackups(cluster, node, {}, id);
      planned = [...planned.filter(({ guest }) => guest.id !== id), ...own];
      const next = await firstOf(own);
      if (next) return next;
    }
    return findAmongAll();
  };
  // After a boot, /etc/pve may still give this node a guest that has been failed over.
  while (await hasCurrentFiles(cluster)) {
    await makeRequestedBackups(cluster, node);
    const next = await findNext();
    if (!next) return;
    let lookMs = clock.monotonic() + TURN_MS;
    const mustStop = async () => {
      if (!(await readCopies(cluster)).some((one) => isSamePromise(one, next.copy))) return true;
      if (clock.monotonic() < lookMs) return false;
      lookMs = clock.monotonic() + TURN_MS;
      return ((await findAmongAll())?.archive.bytes ?? Infinity) < next.archive.bytes;
    };
    if ((await tryTargets(cluster, next, mustStop)) === "ended") tried.add(next.archive.name);
  }
}

async function tryTargets(
  cluster: Cluster,
  next: Waiting,
  mustStop: () => Promise<boolean>,
): Promise<"ended" | "paused"> {
  const { copy, archive } = next;
  const targets = await onlineTargets(cluster, next);
  for (const name of targets) {
    let isPaused = false;
    const error = await obstacleOf(async () => {
      const to = await onlineNode(cluster, name);
      isPaused = to !== undefined && !(await sendArchive(cluster, next, to, mustStop));
      // Until then `status` does not know the copy. If this fails, that node's timer makes up for it.
      if (to && !isPaused)
        await obstacleOf(async () => (await planListing(cluster, to, name, copy.guest))?.());
    });
    if (!error) return isPaused ? "paused" : "ended";
    console.log(`${archive.name} was not copied to ${name}: ${reasonOf(error)}`);
    // The last write of the record may have timed out after it took effect. Nothing would then end the obstacle.
    const isRecorded = (await readCopies(cluster)).some(({ last }) => last?.archive === archive.name);
    if (isRecorded || error.code === "E_MEMBER_UNREACHED") break;
    const code = lacksRoom(error) ? "no-room" : "failed";
    if (name === targets[0])
      await recordObstacle(cluster, copy, { code, node: name, reason: reasonOf(error) });
    if (code === "failed") break;
  }
  return "ended";
}
