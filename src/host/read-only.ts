import { UserError } from "../errors.ts";
import { gatheredCommands } from "./gather.ts";
import {
  ASK_ARP,
  CONTROL_ADDRESSES,
  FIND_OTHER_COPIES,
  LIST_REBOOT_REASONS,
  LIST_UPDATES,
  PROGRAM,
  READ_GUEST_CONFIGS,
  READ_GUEST_FILES,
  READ_GUESTS,
  READ_HARDWARE,
  READ_PVE,
  RECEIVE_STREAM,
  SEND_STREAM,
  TRY_CONNECT,
  TRY_PORTS,
  UDP_ECHO,
} from "./programs.ts";
import { ASK_DATABASE, FIND_LOST_LOG } from "./pve-database.ts";

/**
 * Throws E_INTERNAL unless the command is known to change nothing. This is what makes a dry run safe: any other command
 * can only be run inside `Host.change`, which a dry run refuses.
 */
export function assertReading(argv: readonly string[]): void {
  const listed = READING.some((prefix) => prefix.every((arg, index) => argv[index] === arg));
  if (listed) return;
  const gathered = gatheredCommands(argv);
  if (gathered) {
    for (const command of gathered) assertReading(command);
    return;
  }
  throw new UserError("E_INTERNAL", `"${argv.slice(0, 2).join(" ")}" was run as a read-only command`, {
    likely: "this is a bug in tailmox: the command is not on the list of read-only commands",
    fix: "please report this bug, and include the log",
  });
}

/** A command that starts with one of these prefixes changes nothing, whatever follows. */
const READING: readonly (readonly string[])[] = [
  ["base64", "-w0"],
  ["cat", "--"],
  ["ceph", "mds", "ok-to-stop"],
  ["ceph", "mon", "dump"],
  ["ceph", "mon", "ok-to-stop"],
  ["ceph", "node", "ls"],
  ["ceph", "osd", "ok-to-stop"],
  ["corosync-cmapctl", "-g"],
  ["corosync-cmapctl", "-m", "stats"],
  ["corosync-cmapctl", "nodelist."],
  ["corosync-cmapctl", "quorum.device."],
  ["corosync-cmapctl", "runtime."],
  ["corosync-cpgtool"],
  ["corosync-quorumtool", "-s"],
  ["corosync-quorumtool", "-siH"],
  ["df", "--output=avail"],
  ["dpkg-query", "-W"],
  ["getent", "ahosts"],
  ["grep", "-E"],
  ["id", "-u"],
  ["ha-manager", "status"],
  ["ip", "-json", "-4", "netconf", "show"],
  ["ip", "-json", "-6", "route", "show"],
  ["ip", "-json", "-details", "address", "show"],
  ["ip", "-json", "-details", "link", "show"],
  ["ip", "-json", "address", "show"],
  ["ip", "-json", "neigh", "show"],
  ["ip", "-json", "route", "get"],
  ["ip", "-json", "route", "show"],
  ["journalctl", "--no-pager"],
  ["nft", "-json", "list", "table", "bridge", "tailmox_learn"],
  ["nft", "list", "tables"],
  ["ping", "-n"],
  ["pve8to9"],
  ["pvecm", "nodes"],
  ["pvecm", "status"],
  ["pvesh", "get"],
  ["pveversion"],
  ["pct", "status"],
  ["qm", "status"],
  ["sha256sum"],
  ["ss", "-Hltnp"],
  ["ss", "-Htn"],
  ["ssh-keyscan"],
  ["stat", "--dereference"],
  ["systemctl", "is-active"],
  ["systemctl", "is-system-running"],
  ["systemctl", "show"],
  ["tailscale", "debug", "netmap"],
  ["tailscale", "debug", "prefs"],
  ["tailscale", "ping"],
  ["tailscale", "serve", "status"],
  ["tailscale", "status"],
  ["tailscale", "version"],
  ["tc", "-json", "qdisc", "show"],
  ["tail", "-n"],
  ["timedatectl", "show"],
  ["true"],
  ["uname", "-m"],
  ["uname", "-n"],
  ["uname", "-r"],
  ["who"],
  ["zfs", "diff", "-H"],
  ["zfs", "get"],
  ["zfs", "holds", "-H"],
  ["zfs", "list"],
  ["zfs", "send", "-nP"],
  [PROGRAM, "--version"],
  [PROGRAM, "attach"],
  [PROGRAM, "up", "--dry-run"],
  // These scripts do nothing but answer echoes, send ARP requests, print files, or load a link for a few seconds.
  ASK_ARP,
  ASK_DATABASE,
  CONTROL_ADDRESSES,
  FIND_LOST_LOG,
  FIND_OTHER_COPIES,
  UDP_ECHO,
  LIST_REBOOT_REASONS,
  LIST_UPDATES,
  READ_GUEST_CONFIGS,
  READ_GUEST_FILES,
  READ_GUESTS,
  READ_HARDWARE,
  READ_PVE,
  RECEIVE_STREAM,
  SEND_STREAM,
  TRY_CONNECT,
  TRY_PORTS,
  ["xargs", "-P", "64", "-I", "{}", "ping", "-n"],
  ["xargs", "-P", "64", "-I", "{}", "tailscale", "ping"],
  ["zgrep"],
];
