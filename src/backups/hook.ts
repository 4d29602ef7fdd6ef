/** What backup-hook.sh asks before vzdump backs up a guest. An error makes vzdump skip that guest. */

import type { Cluster } from "../cluster/cluster.ts";
import { obstacleOf, reasonOf, UserError } from "../errors.ts";
import type { Host, Reader } from "../host/host.ts";
import { unix } from "../host/unix-text.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { ARCHIVES_PATH, COPIES_PATH } from "../state/records/backup-copies.ts";
import { readDataBytes } from "../storage/archives/space.ts";
import { listArchives } from "../storage-tools/rsync/archives.ts";
import { claimRoom, readRoom } from "./claim-space.ts";
import { isAtHome, planBackups, recordObstacle, updateCopy } from "./promises.ts";

/** `task` is the VMID and the mode that vzdump has chosen, as in "100-suspend". A guest that is off has the mode "stop". */
export async function admitBackup(cluster: Cluster, task = ""): Promise<void> {
  const [id, mode] = task.split("-");
  const node = await cluster.ownName();
  const { guest, plan, copy } = (await planBackups(cluster, node)).find((one) => one.guest.id === id) ?? {};
  // The list of guests in a job may be a few minutes old, in which a tag or a container's features may have changed.
  const isAllowed = async (one: GuestSetup) =>
    plan?.step === "back-up" &&
    (mode === "stop"
      ? plan.mode === "stop" || !(await cluster.guests.isRunning(cluster.here, one))
      : plan.mode !== "stop");
  if (!guest || !copy || !(await isAllowed(guest))) {
    throw new UserError("E_COPY_GUEST", `guest ${id} does not belong in this backup job`, {
      likely: "it has changed in the last minutes, or was added by hand. tailmox keeps the list of guests",
      fix: "back it up with a job of your own",
    });
  }
  const error = await obstacleOf(async () => {
    await makeRoom(cluster, guest, mode === "suspend" && guest.tool === "pct");
    await shieldOwnersArchives(cluster.here, guest.id);
  });
  if (!error) return updateCopy(cluster, copy, (stored) => (isAtHome(stored) ? { obstacle: undefined } : {}));
  const code = error.code === "E_COPY_ROOM" ? "no-room" : "failed";
  await recordObstacle(cluster, copy, { code, node, reason: reasonOf(error) });
  throw error;
}

/** The job prunes every archive with the guest's VMID. backup-hook.sh removes these marks after the backup. */
async function shieldOwnersArchives(here: Host, guest: string): Promise<void> {
  const archives = await listArchives(here, ARCHIVES_PATH);
  for (const { path } of archives.filter((one) => one.guest === guest && one.isOwners && !one.isProtected)) {
    const change = { what: `protect ${path} during a backup`, undo: `rm ${path}.protected` };
    await here.change(change, (writer) => writer.write(`${path}.protected`, "tailmox\n", 0o644));
  }
}

async function makeRoom(cluster: Cluster, guest: GuestSetup, copiesFiles: boolean): Promise<void> {
  const { here } = cluster;
  const bytes = await readDataBytes(here, (await cluster.config()).storages, guest);
  const temporary = copiesFiles ? await temporaryPath(here, (await readRoom(cluster, here)).type) : undefined;
  // Two directories may share a file system or a pool, so each must have room for both.
  for (const path of new Set([COPIES_PATH, temporary ?? COPIES_PATH]))
    await claimRoom(cluster, here, copiesFiles ? 2 * bytes : bytes, path);
}

/** vzdump copies a container's files next to the archive only on these file systems. */
const KEEP_ATTRIBUTES = /^(?:ext[34]|nfs4?|reiserfs|xfs)$/;

async function temporaryPath(here: Reader, fileSystem: string): Promise<string> {
  const chosen = unix(/^\s*tmpdir\s*:\s*(\/.*?)\/*\s*$/m).exec(
    (await here.text("/etc/vzdump.conf")) ?? "",
  )?.[1];
  return chosen ?? (KEEP_ATTRIBUTES.test(fileSystem) ? COPIES_PATH : "/var/tmp");
}
