/** Deletes a guest's Proxmox snapshots while nobody is watching (docs/dev/facts/proxmox.md#snapshots). */

import { UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import { actionOf } from "../../host/actions.ts";
import type { Argv, Host } from "../../host/host.ts";
import type { RunResult } from "../../host/run.ts";
import { transientArgv } from "../../host/transient.ts";
import COLLECT_OUTPUT from "./collect-output.sh" with { type: "text" };
import type { GuestId } from "./guest.ts";

/** "backup" means that nothing was done, because a backup is running on the node. */
type Outcome = "done" | "backup";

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
 * of its own, because it would leave the guest locked if it ended together with tailmox.
 */
async function betweenBackups(node: Host, argv: Argv): Promise<Outcome> {
  const collected = ["sh", "-c", COLLECT_OUTPUT, "tailmox", ...argv];
  const locked: Argv = ["flock", "-n", "-o", "-E", String(IS_TAKEN), BACKUP_LOCK, ...collected];
  const { exitCode, stdout, stderr, timedOut } = await node.change(
    {
      what: argv.join(" "),
      undo: "see tailmox help restore",
      action: actionOf(argv),
      hadEffect: (ended: RunResult) => ended.exitCode === 0,
    },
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
