import { UserError } from "../../errors.ts";
import type { Argv, Host, Reader, Writer } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import { LOCKS, takePveLock } from "../../pve/files/config-files.ts";
import { LOCAL_CONF, MASTER_CONF } from "./tune-guard.ts";

/** Proxmox takes it, too, whenever it changes corosync.conf (docs/facts/proxmox.md#corosync-conf). */
const CONF_LOCK = "file-corosync_conf";

/**
 * A run that lost its line or its power leaves Proxmox's lock behind, for 2 min. This waits for its end, which
 * `publishConf` cannot: by then guards count their seconds, or HA is disarmed. Throws E_TUNE_UNDERWAY, E_PVE_WRITE.
 */
export async function untilConfUnlocked(host: Host, doing: (words: string) => void): Promise<void> {
  if (!(await host.list(LOCKS)).includes(CONF_LOCK)) return;
  doing("waiting for the lock on corosync.conf; a stale lock expires after 2 min");
  await host.change({ what: `wait for ${LOCKS}/${CONF_LOCK}`, undo: "nothing" }, async (writer) => {
    const free = await takePveLock(writer, CONF_LOCK, 140_000);
    if (!free) throw underway();
    await free();
  });
}

/**
 * Replaces the cluster's corosync.conf in the safe way: under Proxmox's own lock, only where it still is `from`, the
 * complete text under another name and then by rename. Every member's pmxcfs copies it, this one's reloads corosync.
 * Throws E_TUNE_UNDERWAY (locked), E_TUNE_CHANGED, E_TUNE_WRITE.
 */
export async function publishConf(
  host: Host,
  from: string,
  to: string,
  { what, undo }: { what: string; undo: string },
): Promise<void> {
  await host.change({ what: `replace ${MASTER_CONF}: ${what}`, undo }, async (writer) => {
    let free = await takePveLock(writer, CONF_LOCK, 15_000);
    if (!free) throw underway();
    const unlock = async () => {
      await free?.();
      free = undefined;
    };
    try {
      await assertConf(writer, from);
      await putFile(writer, `${MASTER_CONF}.tailmox`, to);
      // Proxmox's rename returns after the reload, a second later: the lock must be gone by then, since settings that
      // cost the quorum would keep it.
      const renamed = orFail(writer, ["mv", "-f", "-T", `${MASTER_CONF}.tailmox`, MASTER_CONF]);
      renamed.catch(() => undefined);
      await poll(10_000, 50, async () => ((await writer.text(LOCAL_CONF)) === to ? true : undefined));
      await unlock();
      await renamed;
    } finally {
      await unlock();
    }
  });
}

/** Throws E_TUNE_CHANGED unless the cluster's corosync.conf still is this text. */
async function assertConf(reader: Pick<Reader, "text">, text: string): Promise<void> {
  if ((await reader.text(MASTER_CONF)) === text) return;
  throw new UserError("E_TUNE_CHANGED", "the cluster's corosync.conf has changed since the plan was made", {
    likely: "someone edited it, or a node has joined",
    fix: "run the same command again",
  });
}

/** Writes a file of /etc/pve and reads it back; throws E_TUNE_WRITE. */
export async function putFile(writer: Writer, path: string, text: string): Promise<void> {
  await orFail(writer, ["dd", `of=${path}`, "status=none"], text);
  if ((await writer.text(path)) !== text) throw failed(`${path} was not written correctly`);
}

/** Reloads all members once more: timers that follow from the token lag one reload up to corosync 3.1.10. */
export async function reloadAll(host: Host): Promise<void> {
  await host.change({ what: "corosync-cfgtool -R", undo: "nothing" }, (writer) =>
    writer.run(["corosync-cfgtool", "-R"], { timeoutMs: 30_000 }),
  );
}

function underway(): UserError {
  return new UserError("E_TUNE_UNDERWAY", "another process is changing corosync.conf", {
    likely: "pvecm is running on a node, or was interrupted less than two minutes ago",
    fix: "nothing was changed; try again in two minutes",
  });
}

async function orFail(writer: Writer, argv: Argv, input?: string): Promise<void> {
  const result = await writer.run(argv, { timeoutMs: 40_000, ...(input !== undefined && { input }) });
  if (result.exitCode !== 0) throw failed(result.stderr.trim() || `${argv[0]} did not finish within 40 s`);
}

function failed(likely: string): UserError {
  return new UserError("E_TUNE_WRITE", "the cluster's corosync.conf could not be replaced", {
    likely: likely || "the cluster lost quorum during the write",
    fix: "check pvecm status on this node; if tailmox tune changed the file anyway, its automatic rollback restores it",
  });
}
