import { type ErrorCode, UserError } from "../errors.ts";
import type { Reader } from "../host/host.ts";
import { waitFor } from "../host/run.ts";
import { unix } from "../host/unix-text.ts";

const GROUP_NAME = unix(/^\S/);
const GROUP_MEMBER = unix(/^\s+\d+\s+(\d+)\b/);
const NOTICE = unix(/^(\d+\.\d+) .*?\[dcdb\] notice: (.*)$/);

/** Returns the latest log lines of pmxcfs, the daemon behind /etc/pve, in this boot. */
export async function readPmxcfsJournal(reader: Reader): Promise<string> {
  const argv = ["journalctl", "--no-pager", "-b", "-o", "cat", "-u", "pve-cluster", "-n", "200"] as const;
  return (await reader.run(argv, { timeoutMs: 15_000 })).stdout;
}

/** Whether the log shows a failed write to the database since pmxcfs started (docs/dev/facts/proxmox.md#a-full-disk). */
export function hasFailedToWrite(journal: string): boolean {
  return journal.lastIndexOf("[database] crit:") > journal.lastIndexOf("Started pve-cluster");
}

/** A healthy pmxcfs is back in its process group within this time (docs/dev/facts/proxmox.md#a-full-disk). */
export const REJOIN_MS = 8_000;

/** Whether pmxcfs has stopped accepting changes. `id` is the host's node ID, or undefined if it is standalone. */
export async function readGivenUp(
  reader: Reader,
  id: number | undefined,
  waitMs = REJOIN_MS,
): Promise<boolean> {
  if (hasFailedToWrite(await readPmxcfsJournal(reader))) return true;
  if (id === undefined) return false;
  const read = () => reader.run(GROUP_QUERY, { timeoutMs: 6_000 });
  return !(await waitFor(waitMs, 1_000, async () => !hasLeftGroup((await read()).stdout, id)));
}

export function gaveUp(code: ErrorCode, name: string): UserError {
  const { what, why, fix } = describeGivenUp(name);
  return new UserError(code, what, { likely: why, fix: `${fix}; then run the same command again` });
}

/** Describes a pmxcfs that no longer accepts changes. */
export function describeGivenUp(name: string) {
  return {
    what: `/etc/pve no longer accepts changes on ${name}`,
    why: "The disk was briefly full, or it failed. After that, pmxcfs writes nothing until it is restarted.",
    fix: `on ${name}, free up disk space (df -h /var/lib) and run systemctl restart pve-cluster`,
  };
}

export const GROUP_QUERY = ["corosync-cpgtool"] as const;

/** Returns the node IDs in a process group of pmxcfs, from the output of `corosync-cpgtool`. */
export function parseGroup(text: string, name = "pve_dcdb_v1"): number[] {
  const ids: number[] = [];
  let isOurs = false;
  for (const line of text.split("\n")) {
    if (GROUP_NAME.test(line)) isOurs = line.startsWith(name);
    const id = GROUP_MEMBER.exec(line)?.[1];
    if (isOurs && id !== undefined) ids.push(Number(id));
  }
  return ids;
}

/**
 * This also detects the failure if the full disk had no space for the log. pmxcfs then leaves the group for its
 * database, and stays in the group for status updates.
 */
export function hasLeftGroup(groups: string, id: number): boolean {
  return parseGroup(groups, "pve_kvstore_v1").includes(id) && !parseGroup(groups).includes(id);
}

/** A write that meets a loss of quorum makes pmxcfs leave its group for some seconds (docs/dev/facts/proxmox.md#a-full-disk). */
export function isRejoining(journal: string): boolean {
  return (
    journal.lastIndexOf("received write while not quorate") > journal.lastIndexOf("[dcdb] notice: members:")
  );
}

/**
 * Returns how long pmxcfs has been waiting for the state of all nodes, from its log with Unix timestamps. Nobody can
 * write to /etc/pve while it waits (docs/dev/facts/proxmox.md#after-a-split).
 */
export function waitingMs(journal: string, nowMs: number): number | undefined {
  let since: number | undefined;
  for (const line of journal.split("\n")) {
    const [, time, notice = ""] = NOTICE.exec(line) ?? [];
    if (time === undefined) continue;
    if (/^(?:starting data sync|received sync request)/.test(notice)) since ??= Number(time) * 1000;
    if (/^(?:received all states|all data is up to date)/.test(notice)) since = undefined;
  }
  return since === undefined ? undefined : Math.max(0, nowMs - since);
}
