import type { Cluster } from "../../pve/cluster.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { readFailovers } from "./records.ts";
import { attachDisks, discardRestore, readRestores } from "./restore.ts";
import { isLive, startLive } from "./restore-live.ts";

/**
 * Gives a guest that has been reassigned its restored disks, or begins its live restore. It does nothing for a guest that
 * starts from a replica. Throws E_RESTORE.
 */
export async function finishRestore(
  cluster: Cluster,
  guest: GuestSetup,
  onProgress: (message: string) => void,
): Promise<void> {
  const record = (await readRestores(cluster)).find(
    (one) => one.guest === guest.id && one.node === guest.home && !one.isTest,
  );
  if (!record || !(record.disks ?? record.live)) return;
  const failovers = await readFailovers(cluster.here);
  if (!failovers.some((one) => one.guest === guest.id && one.mustStart && one.backup === record.backup))
    return;
  if (isLive(record)) return startLive(cluster, record, onProgress);
  // A guest that runs has its disks, even if somebody has restored them by hand.
  if (!(await cluster.guests.isRunning(await cluster.node(guest.home), guest)))
    await attachDisks(cluster, record);
  await discardRestore(cluster, record);
}
