import { dirname } from "node:path";
import { UserError } from "../../errors.ts";
import type { Reader, Writer } from "../../host/host.ts";
import { DATABASE } from "../../host/pve-database.ts";
import { orFail, poll, SYNC_MS } from "../../host/run.ts";
import { PROXMOX_MS } from "../../pve/ask.ts";
import { parseMembers } from "../../pve/membership.ts";
import { type Armed, BOOT_ID } from "../../pve/state/join-guard.ts";
import { backupOf, digestPve, isSame, isThere, READY_DATABASE, readyDatabase, SYNC } from "./backups.ts";

type Copies = Pick<Armed, "copies" | "saved" | "absent">;

interface Restored {
  /** Files of /etc/pve that are as they were. */
  readonly files: number;
  /** Files that are not, also outside of /etc/pve. */
  readonly differing: string[];
  /** What else went wrong. */
  readonly trouble?: string;
}

/**
 * Restores this host from the copies, as it was before the join; pvecm has ended. Stops corosync first, and throws
 * E_GUARD before it changes anything when that does not stop. Can be repeated after any interruption. Source of the
 * steps: docs/facts/proxmox.md#a-failed-join, measured.
 */
export async function restoreHost(writer: Writer, armed: Armed): Promise<Restored> {
  // Where there is no room for it, the host stays as it is.
  await readyDatabase(writer, armed.copies);
  await endUnits(writer, ["pve-cluster", "corosync"]);
  await putBack(writer, armed);
  await must(writer, ["systemctl", "start", "pve-cluster"]);
  await untilMounted(writer, armed.node);
  const before = (await writer.text(`${armed.copies}/digests`)) ?? "";
  const { files, differing } = compare(before, await digestPve(writer));
  const outside = await differingOutside(writer, armed);
  const trouble = await reloadSshd(writer);
  // The web page presents its old certificate.
  await writer.run(["systemctl", "try-restart", "pvedaemon", "pveproxy", "pvestatd"], { timeoutMs: 60_000 });
  await writer.run(SYNC, { timeoutMs: SYNC_MS });
  // At the boot there were no guests that could have been started; those of a host that stayed on never stopped.
  if (armed.boot !== undefined && (await writer.text(BOOT_ID)) !== armed.boot)
    await writer.run(["pvesh", "create", `/nodes/${armed.node}/startall`], { timeoutMs: PROXMOX_MS });
  return { files, differing: [...outside, ...differing], ...(trouble !== undefined && { trouble }) };
}

/**
 * For a join that ended before it replaced /etc/pve: pvecm has changed root's ssh and sshd's configuration by then
 * (PermitRootLogin yes). Throws E_GUARD.
 */
export async function restoreOutside(writer: Writer, copies: Copies): Promise<Omit<Restored, "files">> {
  if ((await differingOutside(writer, copies)).length === 0) return { differing: [] };
  await putBackOutside(writer, copies);
  const trouble = await reloadSshd(writer);
  return {
    differing: await differingOutside(writer, copies),
    ...(trouble !== undefined && { trouble }),
  };
}

/** Files outside of /etc/pve that are not as they were. */
export async function differingOutside(writer: Writer, { copies, saved, absent }: Copies): Promise<string[]> {
  const differing: string[] = [];
  for (const path of saved) if (!(await isSame(writer, backupOf(copies, path), path))) differing.push(path);
  for (const path of absent) if (await isThere(writer, path)) differing.push(path);
  return differing;
}

/**
 * Gives the reason when sshd refuses its configuration. Then the running sshd is left alone: people can still log in.
 */
async function reloadSshd(writer: Writer): Promise<string | undefined> {
  // Without this folder, which goes with the service, sshd refuses everything.
  await writer.run(["install", "-d", "-m", "0755", "/run/sshd"]);
  const { exitCode, stderr } = await writer.run(["/usr/sbin/sshd", "-t"], { timeoutMs: 10_000 });
  if (exitCode !== 0) return `sshd was not reloaded, because its configuration is invalid: ${stderr.trim()}`;
  await writer.run(["systemctl", "reload-or-restart", "ssh"], { timeoutMs: 30_000 });
  return undefined;
}

/** Ends units with every process in them. Throws E_GUARD when one is still there. */
export async function endUnits(writer: Writer, units: readonly string[]): Promise<void> {
  await writer.run(["systemctl", "stop", ...units], { timeoutMs: 45_000 });
  for (const unit of units) {
    if (await isOff(writer, unit)) continue;
    await writer.run(["systemctl", "kill", "--signal=KILL", unit], { timeoutMs: 10_000 });
    const off = await poll(5_000, 500, async () => ((await isOff(writer, unit)) ? true : undefined));
    if (!off) throw failed(`${unit} does not stop, even after SIGKILL`, "it is stuck in the kernel");
  }
  await writer.run(["systemctl", "reset-failed", ...units], { timeoutMs: 10_000 });
}

export async function isOff(reader: Reader, unit: string): Promise<boolean> {
  const { stdout } = await reader.run(["systemctl", "show", unit, "--property=ActiveState"], {
    timeoutMs: 10_000,
  });
  return /^ActiveState=(inactive|failed)$/m.test(stdout);
}

/**
 * Restores the database behind /etc/pve and all that was copied; pmxcfs and corosync are off. Nothing is removed before
 * its replacement is there. Throws E_GUARD.
 */
export async function putBack(writer: Writer, copies: Copies): Promise<void> {
  await readyDatabase(writer, copies.copies);
  await must(writer, ["rm", "-f", "--", `${DATABASE}-wal`, `${DATABASE}-shm`]);
  await must(writer, ["mv", "-f", "-T", "--", READY_DATABASE, DATABASE]);
  await putBackOutside(writer, copies);
}

async function putBackOutside(writer: Writer, { copies, saved, absent }: Copies): Promise<void> {
  for (const path of saved) {
    const copy = backupOf(copies, path);
    if (await isSame(writer, copy, path)) continue;
    const ready = `${path}.tailmox`;
    await must(writer, ["rm", "-rf", "--", ready]);
    await must(writer, ["cp", "-a", "-T", "--", copy, ready]);
    await must(writer, ["sync", "--file-system", dirname(path)]);
    // A rename replaces a file or a link, but no folder that holds something.
    if ((await writer.list(path)).length > 0) await must(writer, ["rm", "-rf", "--", path]);
    await must(writer, ["mv", "-f", "-T", "--", ready, path]);
  }
  if (absent.length > 0) await must(writer, ["rm", "-rf", "--", ...absent]);
}

async function untilMounted(writer: Writer, node: string): Promise<void> {
  const mounted = await poll(30_000, 300, async () => {
    const text = await writer.text("/etc/pve/.members").catch(() => undefined);
    const members = text === undefined ? undefined : parseMembers(text);
    return members && !members.cluster ? true : undefined;
  });
  if (!mounted)
    throw failed(`/etc/pve on ${node} was not mounted again`, "journalctl -u pve-cluster shows why");
}

/** Which files are as they were, by two lists of sha256sum. */
export function compare(before: string, after: string): Restored {
  const [old, now] = [before, after].map(
    (text) =>
      new Map(
        text
          .split("\n")
          .filter(Boolean)
          .map((line) => [line.slice(66), line.slice(0, 64)]),
      ),
  );
  const names = new Set([...(old?.keys() ?? []), ...(now?.keys() ?? [])]);
  const differing = [...names].filter((name) => old?.get(name) !== now?.get(name)).sort();
  return { files: names.size - differing.length, differing };
}

const must = orFail((command, likely) => failed(`${command} failed while restoring this host`, likely));

function failed(what: string, likely: string): UserError {
  return new UserError("E_GUARD", what, {
    likely: likely || "the command gave no reason",
    fix: "the automatic rollback retries every 20 s; for the manual procedure, see tailmox help recovery",
  });
}
