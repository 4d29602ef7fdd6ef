import { dirname } from "node:path";
import { UserError } from "../../errors.ts";
import type { Reader, Writer } from "../../host/host.ts";
import { DATABASE } from "../../host/pve-database.ts";
import { type Failure, runOrThrow, SYNC_MS, waitFor } from "../../host/run.ts";
import { unix } from "../../host/unix-text.ts";
import {
  backupOf,
  digestPve,
  isSame,
  isThere,
  READY_DATABASE,
  readyDatabase,
  SYNC,
} from "../../pve/backups.ts";
import { startBootGuests } from "../../pve/guests/guests.ts";
import { type Armed, BOOT_ID } from "../../state/records/join-guard.ts";
import { tryReadMembers } from "../own-cluster.ts";

export type Backup = Pick<Armed, "copies" | "saved" | "absent">;

interface Restored {
  /** The number of files in /etc/pve that match the backup. */
  readonly files: number;
  /** The files that do not match it, including those outside /etc/pve. */
  readonly differing: string[];
  /** Describes any other problem. The name is that of the field in the rollback's report. */
  readonly trouble?: string;
}

/**
 * Restores this host to its state before the join. pvecm must have ended. If corosync does not stop, this throws
 * E_GUARD before it restores anything. It can be repeated after any interruption. The steps were measured:
 * docs/dev/facts/proxmox.md#a-failed-join.
 */
export async function restoreHost(writer: Writer, armed: Armed): Promise<Restored> {
  // This comes first, so that a full disk leaves the host as it is.
  await readyDatabase(writer, armed.copies);
  await endUnits(writer, ["pve-cluster", "corosync"]);
  await putBack(writer, armed);
  await runOrThrow(writer, ["systemctl", "start", "pve-cluster"], commandFailed);
  await untilMounted(writer, armed.node);
  const before = (await writer.text(`${armed.copies}/digests`)) ?? "";
  const { files, differing } = compareDigests(before, await digestPve(writer));
  const outside = await differingOutside(writer, armed);
  const trouble = await reloadSshd(writer);
  // The restart makes the web interface present the old certificate again.
  await writer.run(["systemctl", "try-restart", "pvedaemon", "pveproxy", "pvestatd"], { timeoutMs: 60_000 });
  await writer.run(SYNC, { timeoutMs: SYNC_MS });
  // If the host has rebooted, /etc/pve had no guests to start at that time. Otherwise they have never stopped.
  if (armed.boot !== undefined && (await writer.text(BOOT_ID)) !== armed.boot)
    await startBootGuests(writer, armed.node);
  return { files, differing: [...outside, ...differing], ...(trouble !== undefined && { trouble }) };
}

/**
 * Reverts a join that ended before it replaced /etc/pve. By then pvecm has already changed root's SSH files and sshd's
 * configuration (PermitRootLogin yes). Throws E_GUARD.
 */
export async function restoreOutside(writer: Writer, copies: Backup): Promise<Omit<Restored, "files">> {
  if ((await differingOutside(writer, copies)).length === 0) return { differing: [] };
  await restoreOtherFiles(writer, copies);
  const trouble = await reloadSshd(writer);
  return {
    differing: await differingOutside(writer, copies),
    ...(trouble !== undefined && { trouble }),
  };
}

/** Returns the paths outside /etc/pve that differ from the backup. */
export async function differingOutside(writer: Writer, { copies, saved, absent }: Backup): Promise<string[]> {
  const differing: string[] = [];
  for (const path of saved) if (!(await isSame(writer, backupOf(copies, path), path))) differing.push(path);
  for (const path of absent) if (await isThere(writer, path)) differing.push(path);
  return differing;
}

/**
 * Reloads sshd. If its configuration is invalid, this returns the reason and leaves the running sshd alone, so that
 * administrators can still log in.
 */
async function reloadSshd(writer: Writer): Promise<string | undefined> {
  // `sshd -t` always fails without this directory, which systemd removes when the service stops.
  await writer.run(["install", "-d", "-m", "0755", "/run/sshd"]);
  const { exitCode, stderr } = await writer.run(["/usr/sbin/sshd", "-t"], { timeoutMs: 10_000 });
  if (exitCode !== 0) return `sshd was not reloaded, because its configuration is invalid: ${stderr.trim()}`;
  await writer.run(["systemctl", "reload-or-restart", "ssh"], { timeoutMs: 30_000 });
  return undefined;
}

/** Stops units with all their processes. Throws E_GUARD if one of them does not stop. */
export async function endUnits(writer: Writer, units: readonly string[]): Promise<void> {
  await writer.run(["systemctl", "stop", ...units], { timeoutMs: 45_000 });
  for (const unit of units) {
    if (await isOff(writer, unit)) continue;
    await writer.run(["systemctl", "kill", "--signal=KILL", unit], { timeoutMs: 10_000 });
    const off = await waitFor(5_000, 500, () => isOff(writer, unit));
    if (!off) throw failed(`${unit} does not stop, even after SIGKILL`, "it is stuck in the kernel");
  }
  await writer.run(["systemctl", "reset-failed", ...units], { timeoutMs: 10_000 });
}

export async function isOff(reader: Reader, unit: string): Promise<boolean> {
  const { stdout } = await reader.run(["systemctl", "show", unit, "--property=ActiveState"], {
    timeoutMs: 10_000,
  });
  return unix(/^ActiveState=(inactive|failed)$/m).test(stdout);
}

/**
 * Restores the database behind /etc/pve and the other backed-up files. pmxcfs and corosync must be stopped. Nothing is
 * removed before its replacement is ready. Throws E_GUARD.
 */
export async function putBack(writer: Writer, copies: Backup): Promise<void> {
  await readyDatabase(writer, copies.copies);
  await runOrThrow(writer, ["rm", "-f", "--", `${DATABASE}-wal`, `${DATABASE}-shm`], commandFailed);
  await runOrThrow(writer, ["mv", "-f", "-T", "--", READY_DATABASE, DATABASE], commandFailed);
  await restoreOtherFiles(writer, copies);
}

async function restoreOtherFiles(writer: Writer, { copies, saved, absent }: Backup): Promise<void> {
  for (const path of saved) {
    const backup = backupOf(copies, path);
    if (await isSame(writer, backup, path)) continue;
    const ready = `${path}.tailmox`;
    await runOrThrow(writer, ["rm", "-rf", "--", ready], commandFailed);
    await runOrThrow(writer, ["cp", "-a", "-T", "--", backup, ready], commandFailed);
    await runOrThrow(writer, ["sync", "--file-system", dirname(path)], commandFailed);
    // A rename can replace a file or a link, but not a directory that has entries.
    if ((await writer.list(path)).length > 0)
      await runOrThrow(writer, ["rm", "-rf", "--", path], commandFailed);
    await runOrThrow(writer, ["mv", "-f", "-T", "--", ready, path], commandFailed);
  }
  if (absent.length > 0) await runOrThrow(writer, ["rm", "-rf", "--", ...absent], commandFailed);
}

async function untilMounted(writer: Writer, node: string): Promise<void> {
  const mounted = await waitFor(30_000, 300, async () => {
    const members = await tryReadMembers(writer);
    return members !== undefined && !members.cluster;
  });
  if (!mounted)
    throw failed(`/etc/pve on ${node} was not mounted again`, "journalctl -u pve-cluster shows why");
}

/** Maps the file names in the output of sha256sum to their digests. */
export function parseDigests(text: string): Map<string, string> {
  const lines = text.split("\n").filter(Boolean);
  return new Map(lines.map((line) => [line.slice(66), line.slice(0, 64)]));
}

/** Compares two outputs of sha256sum. */
export function compareDigests(before: string, after: string): Restored {
  const [old, now] = [parseDigests(before), parseDigests(after)];
  const names = new Set([...old.keys(), ...now.keys()]);
  const differing = [...names].filter((name) => old.get(name) !== now.get(name)).sort();
  return { files: names.size - differing.length, differing };
}

const commandFailed: Failure = (command, likely) =>
  failed(`${command} failed while restoring this host`, likely);

function failed(what: string, likely: string): UserError {
  return new UserError("E_GUARD", what, {
    likely: likely || "the command gave no reason",
    fix: "the automatic rollback retries every 20 s; for the manual procedure, see tailmox help recovery",
  });
}
