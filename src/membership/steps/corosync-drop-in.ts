import type { Host, Reader } from "../../host/host.ts";
import type { Step } from "../../host/step.ts";
import { hasFiles, installUnit, removeUnit } from "../../host/unit.ts";
import { DROP_IN_PATH } from "../../parts/managed.ts";
import awaitPeer from "./await-peer.sh" with { type: "text" };
import newestConf from "./newest-conf.sh" with { type: "text" };

/** The script can be in the same directory, because systemd reads only the files that end in .conf. */
const SCRIPT_PATH = "/etc/systemd/system/corosync.service.d/tailmox-newest-conf";
const AWAIT_PATH = "/etc/systemd/system/corosync.service.d/tailmox-await-peer";

/**
 * Installs a drop-in that stops corosync before tailscaled, so that it can leave the cluster cleanly through the
 * tunnel, and that starts corosync with the newest corosync.conf at boot. It does not wait for the tailnet address,
 * because corosync binds without it (measured: docs/dev/facts/tailscale.md#restarts).
 */
export function corosyncOrder(): Step {
  return {
    name: "corosync drop-in",
    isSupporting: true,
    title: "install a systemd drop-in for corosync",
    why: "at boot, it fetches the newest corosync.conf from the other nodes; at shutdown, corosync stops before Tailscale",
    usually: "usually 1 s",
    check: hasCurrentDropIn,
    do: async (host) => {
      const undo = `rm ${DROP_IN_PATH} ${SCRIPT_PATH} ${AWAIT_PATH}`;
      await host.change({ what: `write ${DROP_IN_PATH}`, undo }, (writer) =>
        installUnit(writer, { files: FILES }),
      );
      return "installed";
    },
  };
}

export function removeDropIn(host: Host): Promise<void> {
  return host.change({ what: `remove ${DROP_IN_PATH}`, undo: "tailmox up" }, (writer) =>
    removeUnit(writer, { files: [SCRIPT_PATH, AWAIT_PATH, DROP_IN_PATH] }),
  );
}

export function hasCurrentDropIn(host: Reader): Promise<boolean> {
  return hasFiles(host, FILES);
}

/** Reports whether any version of tailmox has installed the drop-in. */
export async function hasDropIn(host: Pick<Reader, "text">): Promise<boolean> {
  return (await host.text(DROP_IN_PATH))?.startsWith(WRITTEN_BY) ?? false;
}

/** Reports whether the drop-in fetches corosync.conf. That of release 0.1 only orders corosync after tailscaled. */
export async function fetchesAtBoot(host: Pick<Reader, "text">): Promise<boolean> {
  const [dropIn, script] = await Promise.all([host.text(DROP_IN_PATH), host.text(SCRIPT_PATH)]);
  return dropIn?.includes(SCRIPT_PATH) === true && script?.startsWith(WRITTEN_BY) === true;
}

const WRITTEN_BY = "# Written by tailmox.";

/** The hyphens let corosync start even if a script fails. Both end before systemd's timeout, which would stop corosync. */
const DROP_IN = `${WRITTEN_BY}
[Unit]
After=tailscaled.service
Before=pve-guests.service

[Service]
ExecStartPre=-/bin/sh ${SCRIPT_PATH}
ExecStartPost=-/usr/bin/timeout 100 /bin/sh ${AWAIT_PATH}
TimeoutStartSec=180
`;

/**
 * A node that was off while corosync.conf changed cannot rejoin, and one that boots faster than its router can freeze
 * /etc/pve on all nodes (docs/dev/facts/proxmox.md#after-a-split). This script therefore asks the other nodes for their
 * file until one responds, for at most a minute. It does so only at boot, so that an administrator who restarts
 * corosync does not have to wait.
 *
 * Nodes are authenticated with their SSH host keys in /etc/pve. A power failure soon after a join can lose such a key,
 * and nothing restores it before corosync runs, so the script does not wait for that node.
 *
 * The installed file is compared with this text, so any edit reaches the nodes with the next update.
 */
export const NEWEST_CONF = newestConf;

/** The scripts are written first, because the drop-in runs them. */
export const DROP_IN_FILES = [
  [SCRIPT_PATH, NEWEST_CONF],
  [AWAIT_PATH, awaitPeer],
  [DROP_IN_PATH, DROP_IN],
] as const;

const FILES = DROP_IN_FILES.map(([path, text]) => ({ path, text }));
