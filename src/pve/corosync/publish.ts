import { UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { isLocked, lockPath, swapPveFile, untilUnlocked, writeFailed } from "../files/write.ts";
import { MASTER_CONF } from "./files.ts";

/** The cluster's corosync.conf (docs/dev/facts/proxmox.md#corosync-conf). */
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
   * it, and corosync reloads it. Throws E_TUNE_UNDERWAY if it is locked, E_TUNE_CHANGED, E_TUNE_WRITE or E_PVE_WRITE.
   */
  publish(from: string, to: string, change: { what: string; undo: string }): Promise<void>;
}

export function openCorosyncConfig(node: Host): CorosyncConfig {
  return {
    read: () => node.text(MASTER_CONF),
    async assertUnchanged(text) {
      if ((await node.text(MASTER_CONF)) !== text) throw changed();
    },
    async untilUnlocked(onProgress) {
      if (!(await isLocked(node, MASTER_CONF))) return;
      onProgress("waiting for the lock on corosync.conf; a stale lock expires after 2 min");
      await node.change({ what: `wait for ${lockPath(MASTER_CONF)}`, undo: "nothing" }, async (writer) => {
        if (!(await untilUnlocked(writer, MASTER_CONF))) throw locked();
      });
    },
    publish: (from, to, { what, undo }) =>
      node.change({ what: `replace ${MASTER_CONF}: ${what}`, undo }, async (writer) => {
        const outcome = await swapPveFile(writer, MASTER_CONF, from, to);
        if (outcome.kind === "locked") throw locked();
        if (outcome.kind === "changed") throw changed();
        if (outcome.kind !== "failed") return;
        // Without quorum even the lock cannot be taken, so nothing has been changed.
        if (!outcome.likely.endsWith("Permission denied")) throw notReplaced(outcome.likely);
        throw writeFailed(`mkdir ${lockPath(MASTER_CONF)}`, outcome.likely);
      }),
  };
}

function changed(): UserError {
  return new UserError("E_TUNE_CHANGED", "the cluster's corosync.conf has changed since the plan was made", {
    likely: "someone edited it, or a node has joined",
    fix: "run the same command again",
  });
}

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
