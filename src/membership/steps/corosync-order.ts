import type { Host, Reader } from "../../host/host.ts";
import type { Step } from "../../host/step.ts";
import newestConf from "./newest-conf.sh" with { type: "text" };

export const DROP_IN_PATH = "/etc/systemd/system/corosync.service.d/tailmox.conf";
/** Beside it: systemd reads only files that end in .conf. */
const SCRIPT_PATH = "/etc/systemd/system/corosync.service.d/tailmox-newest-conf";

/**
 * corosync stops before tailscaled, so it says goodbye while the tunnel still stands; and at boot it starts with the
 * newest corosync.conf. It waits for no address: it binds without one (docs/facts/tailscale.md#restarts, measured).
 */
export function corosyncOrder(): Step {
  return {
    name: "corosync drop-in",
    title: "install a systemd drop-in for corosync",
    why: "at boot, it fetches the newest corosync.conf from the other nodes; at shutdown, corosync stops before Tailscale",
    usually: "usually 1 s",
    check: async (host) => {
      const texts = await Promise.all(DROP_IN_FILES.map(([path]) => host.text(path)));
      return DROP_IN_FILES.every(([, text], index) => texts[index] === text);
    },
    do: async (host) => {
      const undo = `rm ${DROP_IN_PATH} ${SCRIPT_PATH}`;
      await host.change({ what: `write ${DROP_IN_PATH}`, undo }, async (writer) => {
        for (const [path, text] of DROP_IN_FILES) await writer.write(path, text, 0o644);
        await writer.run(["systemctl", "daemon-reload"]);
      });
      return "installed";
    },
  };
}

export function removeDropIn(host: Host): Promise<void> {
  return host.change({ what: `remove ${DROP_IN_PATH}`, undo: "tailmox up" }, async (writer) => {
    await writer.remove(SCRIPT_PATH);
    await writer.remove(DROP_IN_PATH);
    await writer.run(["systemctl", "daemon-reload"]);
  });
}

/** Of any version of tailmox. */
export async function hasDropIn(host: Pick<Reader, "text">): Promise<boolean> {
  return (await host.text(DROP_IN_PATH))?.startsWith(WRITTEN_BY) ?? false;
}

/** The drop-in of 0.1 only orders corosync after tailscaled. */
export async function fetchesAtBoot(host: Pick<Reader, "text">): Promise<boolean> {
  const [dropIn, script] = await Promise.all([host.text(DROP_IN_PATH), host.text(SCRIPT_PATH)]);
  return dropIn?.includes(SCRIPT_PATH) === true && script?.startsWith(WRITTEN_BY) === true;
}

const WRITTEN_BY = "# Written by tailmox.";

/** With "-": whatever becomes of the script, corosync starts. */
const DROP_IN = `${WRITTEN_BY}
[Unit]
After=tailscaled.service

[Service]
ExecStartPre=-/bin/sh ${SCRIPT_PATH}
TimeoutStartSec=180
`;

/**
 * A member that was off while corosync.conf changed does not get in again, and one that boots faster than its router can
 * freeze /etc/pve on all (docs/facts/proxmox.md#after-a-split). So it asks the others, until one answers, for a minute
 * at most. Only at boot: whoever restarts corosync later knows what he does, and must not wait.
 *
 * A member is believed by the ssh key that /etc/pve has of it. A power cut soon after a join can take that key, and
 * nothing brings it back before corosync runs, so such a member is not waited for.
 */
export const NEWEST_CONF = newestConf;

/** The script first: the drop-in calls it. */
export const DROP_IN_FILES = [
  [SCRIPT_PATH, NEWEST_CONF],
  [DROP_IN_PATH, DROP_IN],
] as const;
