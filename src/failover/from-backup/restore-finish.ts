import type { Cluster } from "../../cluster/cluster.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { readFailovers } from "../../state/records/failover-file.ts";
import { dueStart } from "../../state/records/failovers.ts";
import type { RestoreRecord } from "../../state/records/restores.ts";
import { attachDisks, discardRestore, readRestores } from "./restore.ts";
import { isLive, startLive } from "./restore-live.ts";

/** The restore from which a guest has yet to start on its present node. One of an earlier failover may be on record too. */
export async function readOwnRestore(
  cluster: Cluster,
  { id, home }: GuestSetup,
): Promise<RestoreRecord | undefined> {
  const own = (await readRestores(cluster)).filter(
    (one) => one.guest === id && one.node === home && !one.isTest,
  );
  if (own.length === 0) return undefined;
  const waiting = (await readFailovers(cluster.here, id)).filter(dueStart);
  return own.findLast(({ from, backup }) =>
    waiting.some((one) => one.fromNode === from && one.backup === backup),
  );
}

/**
 * Gives a guest that has been reassigned its restored disks, or begins its live restore. It does nothing for a guest that
 * starts from a replica. Throws E_RESTORE.
 */
export async function finishRestore(
  cluster: Cluster,
  guest: GuestSetup,
  onProgress: (message: string) => void,
): Promise<void> {
  const record = await readOwnRestore(cluster, guest);
  if (!record || !(record.disks ?? record.live)) return;
  if (isLive(record)) return startLive(cluster, record, onProgress);
  // A guest that runs has its disks, even if somebody has restored them by hand.
  if (!(await cluster.guests.isRunning(await cluster.node(guest.home), guest)))
    await attachDisks(cluster, record);
  await discardRestore(cluster, record);
}
