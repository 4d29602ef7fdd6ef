import { basename, dirname } from "node:path";
import { UserError } from "../errors.ts";
import { lastLines } from "../format.ts";
import type { Argv, Reader, Writer } from "../host/host.ts";
import { COPY_DATABASE, DATABASE, LOST_LOG } from "../host/pve-database.ts";
import type { Failure } from "../host/run.ts";
import { runOrThrow } from "../host/run.ts";

/** The paths outside /etc/pve that a join replaces (measured: docs/dev/facts/proxmox.md#what-a-join-replaces). */
const REPLACED_BY_JOIN = [
  "/etc/corosync",
  "/var/lib/corosync",
  "/root/.ssh/authorized_keys",
  "/root/.ssh/known_hosts",
  "/root/.ssh/config",
  "/etc/ssh/sshd_config",
  "/etc/ssh/ssh_known_hosts",
] as const;

/** A spare copy next to the database. A restore only has to rename it, which works even on a full disk. */
export const READY_DATABASE = `${DATABASE}.tailmox`;

/** On a stock host, this file is a link into /etc/pve. */
const ROOT_KEYS = "/root/.ssh/authorized_keys";

/** Flushes what a join or a restore has changed to disk, which Proxmox's tools do not do. */
export const SYNC: Argv = ["sync", "--file-system", "/etc/corosync", "/var/lib/pve-cluster", "/root/.ssh"];

interface BackupContents {
  readonly saved: string[];
  readonly absent: string[];
}

/**
 * Backs up everything that a join replaces into `directory`, which only root can read: the database behind /etc/pve,
 * /etc/pve as an archive, and the files outside it. The backup is on disk when this returns. If it throws E_GUARD,
 * nothing else has been changed.
 */
export async function makeBackups(writer: Writer, directory: string): Promise<BackupContents> {
  await runOrThrow(writer, ["install", "-d", "-m", "0700", directory, `${directory}/files`], commandFailed);
  await copyDatabase(writer, directory);
  const contents: BackupContents = { saved: [], absent: [] };
  for (const path of REPLACED_BY_JOIN) {
    if (!(await isThere(writer, path))) {
      contents.absent.push(path);
      continue;
    }
    const backup = backupOf(directory, path);
    await runOrThrow(writer, ["install", "-d", dirname(backup)], commandFailed);
    await runOrThrow(writer, ["cp", "-a", "-T", "--", path, backup], commandFailed);
    if (!(await isSame(writer, backup, path)))
      throw failed(`the backup of ${path} differs from the original`, "the file changed during the backup");
    contents.saved.push(path);
  }
  await writer.write(`${directory}/authorized_keys`, (await writer.text(ROOT_KEYS)) ?? "", 0o600);
  await writer.write(`${directory}/digests`, await digestPve(writer), 0o600);
  await runOrThrow(writer, ["sync", "--file-system", directory], commandFailed);
  return contents;
}

/**
 * Reports whether a path exists, even as a dangling link, by listing its directory. A program's error message is no
 * proof: on Debian 12, `cp --parents` prints "No such file" for files that it does copy.
 */
export async function isThere(reader: Reader, path: string): Promise<boolean> {
  return (await reader.list(dirname(path))).includes(basename(path));
}

export function backupOf(directory: string, path: string): string {
  return `${directory}/files${path}`;
}

/** Compares files, links or whole directories. Anything unreadable counts as different. */
export async function isSame(writer: Writer, one: string, other: string): Promise<boolean> {
  const argv: Argv = ["diff", "--brief", "--recursive", "--no-dereference", "--", one, other];
  return (await writer.run(argv, { timeoutMs: 60_000 })).exitCode === 0;
}

/** Copies the backup's database to READY_DATABASE, unless it is already there. Throws E_GUARD. */
export async function readyDatabase(writer: Writer, directory: string): Promise<void> {
  const backup = `${directory}/config.db`;
  if (await isSame(writer, backup, READY_DATABASE)) return;
  await runOrThrow(writer, ["install", "-m", "0600", backup, READY_DATABASE], commandFailed);
  await runOrThrow(writer, ["sync", READY_DATABASE, dirname(READY_DATABASE)], commandFailed);
}

/** Returns the output of sha256sum for the regular files in /etc/pve, sorted by name. */
export async function digestPve(writer: Writer): Promise<string> {
  // This leaves out the files that pmxcfs generates, and those that the HA services rewrite every few seconds.
  const excluded = [".*", "lrm_status*", "manager_status*"].flatMap((name) => ["!", "-name", name]);
  const find: Argv = ["find", "/etc/pve", "-xdev", "-type", "f", ...excluded];
  const { stdout } = await writer.run([...find, "-exec", "sha256sum", "{}", "+"], { timeoutMs: 60_000 });
  const lines = stdout.split("\n").filter(Boolean);
  return `${lines.sort((a, b) => a.slice(64).localeCompare(b.slice(64))).join("\n")}\n`;
}

async function copyDatabase(writer: Writer, directory: string): Promise<void> {
  const backup = `${directory}/config.db`;
  const { exitCode, stderr } = await writer.run([...COPY_DATABASE, backup], { timeoutMs: 120_000 });
  if (exitCode === LOST_LOG) {
    throw new UserError(
      "E_GUARD",
      `nothing was changed, because /etc/pve on ${writer.name} cannot be backed up`,
      {
        likely: stderr.trim(),
        fix: `run tailmox doctor --fix on ${writer.name} (guests keep running), then run the same command again`,
      },
    );
  }
  if (exitCode !== 0) throw failed("the database behind /etc/pve could not be copied", stderr);
  await archivePve(writer, `${directory}/etc-pve.tar`);
}

/** Writes /etc/pve into a tar archive that only root can read. Throws E_GUARD. */
export async function archivePve(writer: Writer, archive: string): Promise<void> {
  await runOrThrow(writer, ["install", "-D", "-m", "0600", "/dev/null", archive], commandFailed);
  const tar = await writer.run([
    "tar",
    "--create",
    `--file=${archive}`,
    "--exclude=./.*",
    "-C",
    "/etc/pve",
    ".",
  ]);
  // Status 1 means that a file changed while it was read. That is harmless, because restores use the database.
  if (tar.exitCode !== 0 && tar.exitCode !== 1) throw failed("/etc/pve could not be archived", tar.stderr);
  await runOrThrow(writer, ["sync", archive], commandFailed);
}

const commandFailed: Failure = (command, likely) => failed(`${command} failed`, likely);

function failed(what: string, likely: string): UserError {
  return new UserError("E_GUARD", `nothing was changed, because the configuration backup failed: ${what}`, {
    likely: lastLines(likely, 3) || "the command gave no reason",
    fix: "check the free space (df -h /var/lib), then run the same command again",
  });
}
