/** Finds the archives on this node that have not been copied yet, and the nodes to which they may go. */

import { isFuture, isRecent } from "../ages.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { obstacleOf, reasonOf } from "../errors.ts";
import { clock } from "../host/clock.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { folderOf } from "../pve/guests/storage-location.ts";
import { pauseOfCopies } from "../replica-plan/backup-age.ts";
import type { BackupCopy } from "../state/records/backup-copies.ts";
import { type Archive, listArchives, parseArchiveName } from "../storage-tools/rsync/archives.ts";
import { isOfGuest, stayOf } from "./labels.ts";
import { isSamePromise, type PlannedBackup, planBackups, readCopies } from "./promises.ts";

export interface Waiting {
  readonly guest: GuestSetup;
  readonly copy: BackupCopy;
  /** The nodes that may take its copy. */
  readonly targets: readonly string[];
  readonly archive: Archive;
  /** It is from before the guest's stay, and perhaps of a discarded instance, so it is only better than nothing. */
  readonly isEarlier: boolean;
}

/** The smallest comes first. `unreadable` says why a storage could not be listed, by its ID. */
export async function findWaiting(cluster: Cluster, node: string, planned?: readonly PlannedBackup[]) {
  const [{ storages }, stored] = await Promise.all([cluster.config(), readCopies(cluster)]);
  // A stored promise that the timer has yet to end may be that of another guest, or of a discarded instance.
  const own = (planned ?? (await planBackups(cluster, node))).flatMap(({ guest, copy, targets }) =>
    copy && stored.some((one) => isSamePromise(one, copy)) ? { guest, copy, targets } : [],
  );
  const waiting: Waiting[] = [];
  const unreadable = new Map<string, string>();
  for (const [id, onStorage] of Map.groupBy(own, ({ copy }) => copy.storage)) {
    const storage = storages.find((one) => one.id === id);
    const folder = storage && folderOf(storage, "backup");
    const error = await obstacleOf(async () => {
      const archives = folder ? await listArchives(cluster.here, folder) : [];
      waiting.push(...onStorage.flatMap((one) => nextOf(one, archives)));
    });
    if (error) unreadable.set(id, reasonOf(error));
  }
  return { waiting: waiting.sort((a, b) => a.archive.bytes - b.archive.bytes), unreadable };
}

function nextOf(promised: Omit<Waiting, "archive" | "isEarlier">, archives: readonly Archive[]): Waiting[] {
  const { guest, copy } = promised;
  const own = archives.filter((one) => isOfGuest(one, guest) !== false);
  const newest =
    own.findLast(({ label, timeMs }) => label?.stay || !isFuture(timeMs, clock.now())) ?? own.at(-1);
  // A copy that takes longer than a day would never end if it changed over to each new archive.
  const begun = own.find(({ name }) => name === copy.sending);
  const archive = begun ?? newest;
  if (!archive || [copy.last?.archive, copy.passedOver].includes(archive.name)) return [];
  const isEarlier = !isNew(archive, copy);
  return isEarlier && copy.last && !begun ? [] : [{ ...promised, archive, isEarlier }];
}

/** Whether it was made during the guest's stay, and after the last archive that was copied. */
function isNew({ label, timeMs }: Archive, copy: BackupCopy): boolean {
  const { last, sinceMs } = copy;
  if (label?.stay) return label.stay === stayOf(copy) && label.serial > (last?.serial ?? 0);
  // The owner's backups do not pass through the hook, so only this node's clock tells.
  const afterMs = Math.max(sinceMs, parseArchiveName(last?.archive ?? "")?.timeMs ?? 0);
  return timeMs > afterMs || isFuture(afterMs, clock.now());
}

/** A node that is off at night gets its copy in the morning. After that, half a day is left until the last one is out of date. */
const PATIENCE_MS = 6 * 3_600_000;

/** The nodes to try, in their order. A change of the node costs a complete copy, so it needs a reason. */
export async function onlineTargets(cluster: Cluster, { copy, targets }: Waiting): Promise<string[]> {
  const online: string[] = [];
  for (const name of new Set([copy.to, ...targets])) if (await cluster.isOnline(name)) online.push(name);
  // Until its first copy has arrived, a guest goes to the first node that has room for it.
  if (online.includes(copy.to)) return copy.last ? [copy.to] : online;
  const nowMs = clock.now();
  const sinceMs = copy.last?.atMs ?? (copy.sending === undefined ? 0 : copy.sinceMs);
  return isRecent(sinceMs, nowMs, pauseOfCopies(copy, nowMs) + PATIENCE_MS) ? [] : online;
}
