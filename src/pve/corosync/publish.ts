import { UserError } from "../../errors.ts";
import type { Host, Reader } from "../../host/host.ts";
import { type Failure, poll, runOrThrow } from "../../host/run.ts";
import { LOCKS, takePveLock } from "../files/config-files.ts";
import { LOCAL_CONF, MASTER_CONF } from "./files.ts";

/** The cluster's corosync.conf. */
export interface CorosyncConfig {
  /** Returns the text, or undefined on a standalone host and while /etc/pve is not mounted. */
  read(): Promise<string | undefined>;
  /** Throws E_TUNE_CHANGED unless the file still has this text. */
  assertUnchanged(text: string): Promise<void>;
  /**
   * Waits for Proxmox's lock on the file, which an interrupted run leaves behind for 2 minutes. `publish` cannot wait
   * that long, because by then a rollback timer is running or HA is disarmed. Throws E_TUNE_UNDERWAY or E_PVE_WRITE.
   */
  untilUnlocked(onProgress: (message: string) => void): Promise<void>;
  /**
   * Replaces the file under Proxmox's lock, provided that it still has the text `from`. Every node's pmxcfs then copies
   * it, and corosync reloads it. Throws E_TUNE_UNDERWAY if it is locked, E_TUNE_CHANGED or E_TUNE_WRITE.
   */
  publish(from: string, to: string, change: { what: string; undo: string }): Promise<void>;
}

/** Proxmox takes this lock whenever it changes corosync.conf (docs/facts/proxmox.md#corosync-conf). */
const CONF_LOCK = "file-corosync_conf";

export function openCorosyncConfig(node: Host): CorosyncConfig {
  return {
    read: () => node.text(MASTER_CONF),
    assertUnchanged: (text) => assertUnchanged(node, text),
    untilUnlocked: (onProgress) => untilUnlocked(node, onProgress),
    publish: (from, to, change) => publish(node, from, to, change),
  };
}

async function assertUnchanged(reader: Pick<Reader, "text">, text: string): Promise<void> {
  if ((await reader.text(MASTER_CONF)) === text) return;
  throw new UserError("E_TUNE_CHANGED", "the cluster's corosync.conf has changed since the plan was made", {
    likely: "someone edited it, or a node has joined",
    fix: "run the same command again",
  });
}

async function untilUnlocked(node: Host, onProgress: (message: string) => void): Promise<void> {
  if (!(await node.list(LOCKS)).includes(CONF_LOCK)) return;
  onProgress("waiting for the lock on corosync.conf; a stale lock expires after 2 min");
  await node.change({ what: `wait for ${LOCKS}/${CONF_LOCK}`, undo: "nothing" }, async (writer) => {
    const release = await takePveLock(writer, CONF_LOCK, 140_000);
    if (!release) throw locked();
    await release();
  });
}

async function publish(
  node: Host,
  from: string,
  to: string,
  { what, undo }: { what: string; undo: string },
): Promise<void> {
  await node.change({ what: `replace ${MASTER_CONF}: ${what}`, undo }, async (writer) => {
    let release = await takePveLock(writer, CONF_LOCK, 15_000);
    if (!release) throw locked();
    const unlock = async () => {
      await release?.();
      release = undefined;
    };
    try {
      await assertUnchanged(writer, from);
      const staged = `${MASTER_CONF}.tailmox`;
      await runOrThrow(writer, ["dd", `of=${staged}`, "status=none"], failure, {
        timeoutMs: 40_000,
        input: to,
      });
      if ((await writer.text(staged)) !== to) throw notReplaced(`${staged} was not written correctly`);
      // The rename returns only after corosync has reloaded, about a second later. The lock must be released before
      // that, because it could not be released any more if the new settings cost the quorum.
      const renamed = runOrThrow(writer, ["mv", "-f", "-T", staged, MASTER_CONF], failure, {
        timeoutMs: 40_000,
      });
      renamed.catch(() => undefined);
      await poll(10_000, 50, async () => ((await writer.text(LOCAL_CONF)) === to ? true : undefined));
      await unlock();
      await renamed;
    } finally {
      await unlock();
    }
  });
}

const failure: Failure = (_command, _likely, { argv, stderr }) =>
  notReplaced(stderr.trim() || `${argv[0]} did not finish within 40 s`);

function locked(): UserError {
  return new UserError("E_TUNE_UNDERWAY", "another process is changing corosync.conf", {
    likely: "pvecm is running on a node, or was interrupted less than two minutes ago",
    fix: "nothing was changed; try again in two minutes",
  });
}

function notReplaced(likely: string): UserError {
  return new UserError("E_TUNE_WRITE", "the cluster's corosync.conf could not be replaced", {
    likely,
    fix: "check pvecm status on this node; if tailmox tune changed the file anyway, its automatic rollback restores it",
  });
}
