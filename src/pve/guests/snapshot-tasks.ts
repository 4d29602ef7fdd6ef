/** Takes and deletes a guest's Proxmox snapshots while nobody is watching (docs/facts/proxmox.md#snapshots). */

import { z } from "zod";
import { UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import type { Argv, Host, Reader } from "../../host/host.ts";
import { commandFailed, runOrThrow } from "../../host/run.ts";
import { transientArgv } from "../../host/transient.ts";
import { unix } from "../../host/unix-text.ts";
import { pveshGet } from "../ask.ts";
import COLLECT_OUTPUT from "./collect-output.sh" with { type: "text" };
import type { GuestId } from "./guest.ts";
import { order } from "./guests.ts";
import { endedWell } from "./qm.ts";
import THAW_CONTAINER from "./thaw-container.pl" with { type: "text" };

/** "backup" means that nothing was done, because a backup is running on the node. */
type Outcome = "done" | "backup";

/** Takes a snapshot without the guest's memory. Throws E_GUEST_FAILED. */
export function takeSnapshot(node: Host, { tool, id }: GuestId, name: string, description: string) {
  return betweenBackups(node, [tool, "snapshot", id, name, "--description", description]);
}

/** With `force`, Proxmox forgets the snapshot even if a disk keeps it. Throws E_GUEST_FAILED. */
export function deleteSnapshot(node: Host, { tool, id }: GuestId, name: string, { force = false } = {}) {
  return betweenBackups(node, [tool, "delsnapshot", id, name, ...(force ? ["--force"] : [])]);
}

const BACKUP_LOCK = "/var/run/vzdump.lock";
/** Proxmox's programs never exit with this status. */
const IS_TAKEN = 75;
const TIMEOUT_MINUTES = 10;

/**
 * A backup fails at a locked guest, but waits for vzdump's own lock, so the command holds that one. It runs in a scope
 * of its own, because it would leave the guest locked and frozen if it ended together with tailmox.
 */
async function betweenBackups(node: Host, argv: Argv): Promise<Outcome> {
  const collected = ["sh", "-c", COLLECT_OUTPUT, "tailmox", ...argv];
  const locked: Argv = ["flock", "-n", "-o", "-E", String(IS_TAKEN), BACKUP_LOCK, ...collected];
  const { exitCode, stdout, stderr, timedOut } = await node.change(
    { what: argv.join(" "), undo: "see tailmox help restore" },
    (writer) => writer.run(transientArgv(locked, { mode: "scope" }), { timeoutMs: TIMEOUT_MINUTES * 60_000 }),
  );
  if (exitCode === 0) return "done";
  if (exitCode === IS_TAKEN) return "backup";
  throw new UserError("E_GUEST_FAILED", `${argv.slice(0, 3).join(" ")} failed on ${node.name}`, {
    likely: timedOut
      ? `it did not end within ${TIMEOUT_MINUTES} minutes`
      : lastLines(stdout.trim() || stderr, 2) || "it gave no reason",
    fix: `the task history of ${node.name} has the details`,
  });
}

/** Lets a VM run again that QEMU has paused for a snapshot. It does nothing to any other VM. */
export function endSnapshotPause(node: Host, name: string, { id }: GuestId): Promise<void> {
  return order(
    node,
    ["pvesh", "create", `/nodes/${name}/qemu/${id}/monitor`, "--command", "savevm-end"],
    THAW_MS,
  );
}

/** Thaws a container's processes, or a VM's file systems through its agent. Neither has to be frozen. */
export async function thaw(node: Host, { id, tool }: GuestId): Promise<void> {
  if (tool === "qm") return order(node, ["qm", "guest", "cmd", id, "fsfreeze-thaw"], THAW_MS);
  await node.change({ what: `thaw container ${id}`, undo: "nothing" }, (writer) =>
    runOrThrow(writer, ["perl", "-e", THAW_CONTAINER, "--", id], commandFailed(node), { timeoutMs: THAW_MS }),
  );
}

const THAW_MS = 120_000;

/** Whether nothing has happened to a guest since its node booted, apart from starts that failed. */
export async function isUntouchedSinceBoot(node: Reader, name: string, { id }: GuestId): Promise<boolean> {
  const since = unix(/^btime (\d+)$/m).exec((await node.text("/proc/stat")) ?? "")?.[1];
  if (since === undefined) return false;
  const params = ["--source", "all", "--since", since, "--vmid", id, "--limit", "500"];
  const tasks = await pveshGet(node, z.array(taskJson), `/nodes/${name}/tasks`, params);
  return tasks.every(({ type, status }) => /^(?:qm|vz)start$/.test(type) && !endedWell(status));
}

const taskJson = z.object({ type: z.string(), status: z.string().default("") });
