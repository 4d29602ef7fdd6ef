/**
 * Loads src/host/scripts/no-quorum.pl into Proxmox's programs (docs/dev/facts/no-quorum.md). All of it is in /run, and stays
 * until the next boot even if tailmox is removed, because a running guest's helpers fail without the module.
 */

import { lastLines } from "../../format.ts";
import type { Argv, Host, Reader, Writer } from "../../host/host.ts";
import { CHECK_NO_QUORUM } from "../../host/programs.ts";
import { commandFailed, runOrThrow } from "../../host/run.ts";
import MODULE_TEXT from "../../host/scripts/no-quorum.pl" with { type: "text" };
import { hasFiles, type InstalledFile, installUnit } from "../../host/unit.ts";
import type { GuestId } from "../../pve/guests/guest.ts";

export const MODULE_DIR = "/run/tailmox-no-quorum";
/** The module acts only for the VMIDs in this file. */
const GUESTS_FILE = `${MODULE_DIR}/guests`;
const MODULE = { path: `${MODULE_DIR}/TailmoxNoQuorum.pm`, text: MODULE_TEXT };
const PERL_OPTIONS = [`-I${MODULE_DIR}`, "-MTailmoxNoQuorum"];
const VARIABLE = `PERL5OPT=${PERL_OPTIONS.join(" ")}`;
const RUNTIME_UNITS = "/run/systemd/system";
const STOP_UNIT = "tailmox-stop-guests.service";

/** What guests need from their start to their shutdown. corosync is not among it, because it waits for the other nodes. */
export const GUESTS_FOLLOW = [
  "After=pve-cluster.service pve-storage.target zfs.target dbus.service",
  "After=pve-firewall.service proxmox-firewall.service pve-query-machine-capabilities.service",
  "After=qmeventd.service lxc.service lxcfs.service lxc-monitord.service pve-lxc-syscalld.service",
  "After=tailmox-protect.service tailmox-network.service",
].join("\n");

/** Returns why the module does not fit the node's Proxmox, or why that is unknown. It costs about a second of CPU. */
export async function whyModuleUnfit(node: Reader): Promise<string | undefined> {
  const { exitCode, stdout, stderr } = await node.run(CHECK_NO_QUORUM, { timeoutMs: 120_000 });
  if (exitCode === 0 && stdout === "ok\n") return undefined;
  return stdout.split("\n")[0]?.slice(0, 200) || lastLines(stderr) || "the check gave no answer";
}

/** A command of `qm` or `pct` with the module. `pct` runs in taint mode, which ignores the variable. */
export function withModule({ id, tool }: GuestId, verb: string, ...options: readonly string[]): Argv {
  return tool === "qm"
    ? ["env", VARIABLE, "qm", verb, id, ...options]
    : ["perl", "-T", ...PERL_OPTIONS, "/usr/sbin/pct", verb, id, ...options];
}

export async function readAllowed(node: Reader): Promise<string[]> {
  return (await node.text(GUESTS_FILE))?.match(/\d+/g) ?? [];
}

export async function allowsExactly(node: Reader, guests: readonly GuestId[]): Promise<boolean> {
  const ids = guests.map(({ id }) => id);
  if (!Bun.deepEquals(new Set(await readAllowed(node)), new Set(ids))) return false;
  return guests.length === 0 || hasFiles(node, [MODULE, STOP_FILE, ...guests.flatMap(filesOf)]);
}

/**
 * Lets these guests start, reboot and shut down without quorum. The others keep that only if `keepsOthers` is set.
 * Check `whyModuleUnfit` first.
 */
export async function allowGuests(
  node: Host,
  guests: readonly GuestId[],
  { keepsOthers = true } = {},
): Promise<void> {
  const what = `list the guests that may start without quorum in ${GUESTS_FILE}`;
  await node.change({ what, undo: `rm ${GUESTS_FILE}` }, async (writer) => {
    if (guests.length > 0) {
      // qmeventd completes the reboot of a VM. Running VMs reconnect to it.
      const events = dropIn("qmeventd.service");
      const isFirst = (await writer.text(GUESTS_FILE)) === undefined;
      await installModule(writer, [events, ...guests.flatMap(filesOf)]);
      if (isFirst) await writer.run(["systemctl", "try-restart", "qmeventd.service"], { timeoutMs: 30_000 });
    }
    const ids = new Set([...(keepsOthers ? await readAllowed(writer) : []), ...guests.map(({ id }) => id)]);
    await writer.write(GUESTS_FILE, [...ids].map((id) => `${id}\n`).join(""), 0o644);
  });
}

/** While `start` runs, the module gives this configuration to a guest that /etc/pve does not have on this node. */
export async function withStandIn(
  node: Host,
  { id }: GuestId,
  config: string,
  start: () => Promise<unknown>,
): Promise<void> {
  const path = `${MODULE_DIR}/${id}.conf`;
  await node.change({ what: `write ${path}`, undo: `rm ${path}` }, (writer) =>
    writer.write(path, config, 0o600),
  );
  try {
    await start();
  } finally {
    await node.change({ what: `remove ${path}`, undo: "nothing" }, (writer) => writer.remove(path));
  }
}

/** For a node with quorum that holds `pve-guests` back, while the owner may start guests by hand. */
export function stopGuestsAtShutdown(node: Host): Promise<void> {
  const change = { what: `start ${STOP_UNIT}`, undo: `systemctl stop ${STOP_UNIT}` };
  return node.change(change, (writer) => installModule(writer, []));
}

async function installModule(writer: Writer, dropIns: readonly InstalledFile[]): Promise<void> {
  // The hooks of an unprivileged container load the module as another user.
  await runOrThrow(writer, ["install", "-d", "-m", "755", MODULE_DIR], commandFailed(writer));
  await installUnit(writer, {
    files: [MODULE, STOP_FILE, ...dropIns],
    start: [STOP_UNIT],
    unlessMasked: [STOP_UNIT],
  });
}

/** A container's hooks run under systemd. No unit may name a VM's scope, or the VM cannot start (docs/dev/facts/no-quorum.md). */
function filesOf({ id, tool }: GuestId): InstalledFile[] {
  return tool === "pct"
    ? [`pve-container@${id}.service`, `pve-container-debug@${id}.service`].map(dropIn)
    : [];
}

function dropIn(unit: string): InstalledFile {
  return { path: `${RUNTIME_UNITS}/${unit}.d/tailmox.conf`, text: `[Service]\nEnvironment="${VARIABLE}"\n` };
}

/** `pve-guests` shuts nothing down while it still waits for quorum. Stopping this unit by hand stops no guest. */
const STOP_FILE = {
  name: STOP_UNIT,
  path: `${RUNTIME_UNITS}/${STOP_UNIT}`,
  text: `# Written by tailmox. See: tailmox help start-without-quorum
[Unit]
Description=tailmox: shuts the guests down with the node, also without quorum
${GUESTS_FOLLOW}
Before=pve-guests.service

[Service]
Type=oneshot
RemainAfterExit=yes
Environment="${VARIABLE}"
ExecStop=/bin/sh -c '[ "$$(systemctl is-system-running)" != stopping ] || exec pvesh --nooutput create /nodes/localhost/stopall'
TimeoutStopSec=2h
`,
};
