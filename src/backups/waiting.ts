/** Finds the archives on this node that have not been copied yet. */

import type { Cluster } from "../cluster/cluster.ts";
import { obstacleOf, reasonOf } from "../errors.ts";
import { folderOf } from "../pve/guests/storage-location.ts";
import type { BackupCopy } from "../state/records/backup-copies.ts";
import { type Archive, listArchives } from "../storage-tools/rsync/archives.ts";
import { readCopies } from "./promises.ts";

export interface Waiting {
  readonly copy: BackupCopy;
  readonly archive: Archive;
}

/** The smallest comes first. `unreadable` says why a storage could not be listed, by its ID. */
export async function findWaiting(cluster: Cluster, node: string) {
  const [{ storages, homes }, copies] = await Promise.all([cluster.config(), readCopies(cluster)]);
  const own = copies.filter(({ guest, from }) => from === node && homes.get(guest) === node);
  const waiting: Waiting[] = [];
  const unreadable = new Map<string, string>();
  for (const [id, onStorage] of Map.groupBy(own, ({ storage }) => storage)) {
    const storage = storages.find((one) => one.id === id);
    const folder = storage && folderOf(storage, "backup");
    const error = await obstacleOf(async () => {
      const archives = folder ? await listArchives(cluster.here, folder) : [];
      waiting.push(...onStorage.flatMap((copy) => nextOf(copy, archives)));
    });
    if (error) unreadable.set(id, reasonOf(error));
  }
  return { waiting: waiting.sort((a, b) => a.archive.bytes - b.archive.bytes), unreadable };
}

/** A copy that takes longer than a day would never end if it changed over to each new archive. */
function nextOf(copy: BackupCopy, archives: readonly Archive[]): Waiting[] {
  const own = archives.filter(({ guest }) => guest === copy.guest);
  const archive = own.find(({ name }) => name === copy.sending) ?? own.at(-1);
  return archive && archive.name !== copy.last?.archive ? [{ copy, archive }] : [];
}
