/**
 * The first backup, for an owner who does not want to wait for the night. `setup` only records the request, because vzdump
 * would end with the terminal. The service for the copies on the guest's node runs it, and then sends the archives.
 */

import { isRecent } from "../ages.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { formatGuests } from "../format.ts";
import { clock } from "../host/clock.ts";
import { readPveFile } from "../pve/files/pve-files.ts";
import type { BackupCopy } from "../state/records/backup-copies.ts";
import { JOBS_CFG, optionsToRunNow } from "../storage/archives/jobs.ts";
import { editCopies, readCopies } from "./promises.ts";

/** A node that was off, or had an earlier release, must not surprise the owner with the backup much later. */
const VALID_MS = 60 * 60_000;

export function requestBackups(cluster: Cluster, ids: readonly string[]): Promise<void> {
  return editCopies(cluster, (all) =>
    all.map((one) => (ids.includes(one.guest) ? { ...one, requestedMs: clock.now() } : one)),
  );
}

export function isRequested({ requestedMs }: BackupCopy): boolean {
  return requestedMs !== undefined && isRecent(requestedMs, clock.now(), VALID_MS);
}

/** A request counts once, because the night makes up for a backup that fails. */
export async function makeRequestedBackups(cluster: Cluster, node: string): Promise<void> {
  const { here } = cluster;
  const ids = (await readCopies(cluster)).flatMap((one) =>
    one.from === node && isRequested(one) ? one.guest : [],
  );
  if (ids.length === 0) return;
  await editCopies(cluster, (all) =>
    all.map((one) => (ids.includes(one.guest) ? { ...one, requestedMs: undefined } : one)),
  );
  const options = optionsToRunNow((await readPveFile(here, JOBS_CFG)) ?? "");
  if (!options) return;
  const change = { what: `back up ${formatGuests(ids)}, as requested in setup`, undo: "nothing" };
  const { exitCode } = await here.change(change, (writer) =>
    writer.run(["vzdump", ...ids, ...options, "--quiet", "1"], { timeoutMs: 7 * 86_400_000 }),
  );
  if (exitCode !== 0)
    console.log("The backup has failed for at least one guest. Proxmox's task log says why.");
}
