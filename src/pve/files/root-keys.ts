/**
 * The edits that grant and revoke logins. They use sed, and not `updatePveFile`, because the timer that revokes a grant
 * runs without tailmox and has to take the same lock.
 */
import { messageOf } from "../../errors.ts";
import type { Argv, Writer } from "../../host/host.ts";
import { waitFor } from "../../host/run.ts";

/** On every node, /root/.ssh/authorized_keys is a link to this file (docs/dev/facts/proxmox.md#cluster-file-system). */
export const CLUSTER_KEYS = "/etc/pve/priv/authorized_keys";

/**
 * Applies the sed expressions from `pendingEdits` until there are none left, for at most `ms`. Returns the last error if
 * that fails. sed runs on the node itself, because pvecm and other joins also edit the file, and their lines could be
 * lost between a read and a write over SSH.
 */
export async function editKeys(
  writer: Writer,
  ms: number,
  pendingEdits: (text: string) => readonly string[],
): Promise<string | undefined> {
  let lastError = "the change does not persist";
  const readPending = async () => pendingEdits((await writer.text(CLUSTER_KEYS)) ?? "");
  const done = await waitFor(ms, 1_000, async () => {
    try {
      const expressions = (await readPending()).flatMap((one) => ["-e", one]);
      if (expressions.length === 0) return true;
      const { exitCode, stderr } = await writer.run(sedCommand(expressions), { timeoutMs: 20_000 });
      if (exitCode !== 0) lastError = stderr.trim() || "sed gave no reason";
      return (await readPending()).length === 0;
    } catch (error) {
      lastError = messageOf(error);
      return false;
    }
  });
  return done ? undefined : lastError;
}

/** The lock serializes edits on this node. Otherwise one sed could write back lines that another has just removed. */
export function sedCommand(expressions: readonly string[]): Argv {
  return ["flock", "/run/lock/tailmox-keys", "sed", "-i", ...expressions, CLUSTER_KEYS];
}
