/** What backup-hook.sh asks before vzdump backs up a guest. An error makes vzdump skip that guest. */

import type { Cluster } from "../cluster/cluster.ts";
import { obstacleOf, reasonOf, UserError } from "../errors.ts";
import { clock } from "../host/clock.ts";
import type { Host, Reader } from "../host/host.ts";
import { unix } from "../host/unix-text.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { marksOf } from "../pve/guests/identity.ts";
import { type BackupCopy, COPIES_PATH } from "../state/records/backup-copies.ts";
import { readDataBytes } from "../storage/archives/space.ts";
import { type Archive, parseArchiveName } from "../storage-tools/rsync/archives.ts";
import { claimRoom, readRoom } from "./claim-space.ts";
import { assertMayFreeze, FuseInUse } from "./fuse.ts";
import { adoptArchives, isOfGuest, labelAsNewest, stayOf } from "./labels.ts";
import { assertOnTime } from "./late-start.ts";
import { editCopies, isAtHome, isSamePromise, planBackups, recordObstacle, updateCopy } from "./promises.ts";
import { deleteArchive, surplusAmong } from "./retention.ts";

/**
 * `task` is the VMID, the mode that vzdump has chosen, and the archive's name, as in "100-suspend-vzdump-lxc-100-...". A
 * guest that is off has the mode "stop". The task "100-freeze" follows directly before vzdump freezes that container.
 */
export async function admitBackup(cluster: Cluster, task = ""): Promise<void> {
  const [id = "", mode, ...name] = task.split("-");
  const node = await cluster.ownName();
  const { guest, plan, copy } = (await planBackups(cluster, node, {}, id))[0] ?? {};
  if (guest && mode === "freeze") return admit(cluster, copy, () => assertMayFreeze(cluster.here, guest));
  // The list of guests in a job may be a few minutes old, in which a tag may have changed.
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
  // The label names the promise, which the timer has yet to record if the guest has just arrived.
  await editCopies(cluster, (all) =>
    all.some((one) => isSamePromise(one, copy)) ? all : [...all.filter((one) => one.guest !== id), copy],
  );
  await admit(cluster, copy, async () => {
    // This comes first, so that no archive gives way and no file is copied for a backup that is going to be skipped.
    if (mode !== "stop") await assertMayFreeze(cluster.here, guest);
    if (mode === "stop" && copy.stops && (await cluster.guests.isRunning(cluster.here, guest)))
      await assertOnTime(cluster.here, copy);
    await makeRoom(cluster, guest, mode === "suspend" && guest.tool === "pct");
    await prepareArchives(cluster.here, guest, copy, name.join("-"));
  });
  await updateCopy(cluster, copy, (stored) => (isAtHome(stored) ? { obstacle: undefined } : {}));
}

/** Records why `check` has refused the backup, and passes that on. */
async function admit(cluster: Cluster, copy: BackupCopy | undefined, check: () => Promise<void>) {
  const error = await obstacleOf(check);
  if (!error) return;
  const code = error instanceof FuseInUse ? "fuse" : error.code === "E_COPY_ROOM" ? "no-room" : "failed";
  if (copy) await recordObstacle(cluster, copy, { code, node: copy.from, reason: reasonOf(error) });
  throw error;
}

/**
 * Labels the archive that vzdump is about to write. The job then prunes by VMID and by the time in the names, so all
 * archives but the surplus ones are protected. backup-hook.sh removes these marks after the backup.
 */
async function prepareArchives(here: Host, guest: GuestSetup, copy: BackupCopy, name: string): Promise<void> {
  const archives = await adoptArchives(here, guest.id);
  const next = parseArchiveName(name);
  let surplus: Archive[] = [];
  if (next) {
    const made = { marks: marksOf(guest), timeMs: clock.now(), stay: stayOf(copy) };
    const label = await labelAsNewest(here, name, made, copy.last?.serial);
    const planned = { ...next, ...label, label, path: "", bytes: 0, isProtected: false, isOwners: false };
    surplus = surplusAmong([...archives, planned]).filter((one) => isOfGuest(one, guest));
  }
  for (const archive of archives.filter(({ isProtected }) => !isProtected)) {
    const { path, stamp } = archive;
    const change = { what: `protect ${path} during a backup`, undo: `rm ${path}.protected` };
    if (!surplus.includes(archive))
      await here.change(change, (writer) => writer.write(`${path}.protected`, "tailmox\n", 0o644));
    // vzdump would delete the new archive instead.
    else if (stamp >= (next?.stamp ?? "")) await deleteArchive(here, archive, "the guest has newer backups");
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
