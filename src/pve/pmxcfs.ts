import { type ErrorCode, UserError } from "../errors.ts";
import type { Reader } from "../host/host.ts";
import { poll } from "../host/run.ts";

/** The last words of pmxcfs, the program behind /etc/pve, in this boot. */
export async function readPmxcfsJournal(reader: Reader): Promise<string> {
  const argv = ["journalctl", "--no-pager", "-b", "-o", "cat", "-u", "pve-cluster", "-n", "200"] as const;
  return (await reader.run(argv, { timeoutMs: 15_000 })).stdout;
}

/** By its journal: a write to its database has failed since it started (docs/facts/proxmox.md#a-full-disk). */
export function hasFailedToWrite(journal: string): boolean {
  return journal.lastIndexOf("[database] crit:") > journal.lastIndexOf("Started pve-cluster");
}

/** One that is well is back in its group by then (docs/facts/proxmox.md#a-full-disk). */
export const REJOIN_MS = 8_000;

/** Whether it takes no changes any more. `id`: this host's node id, where it is a member. */
export async function readGivenUp(
  reader: Reader,
  id: number | undefined,
  waitMs = REJOIN_MS,
): Promise<boolean> {
  if (hasFailedToWrite(await readPmxcfsJournal(reader))) return true;
  if (id === undefined) return false;
  const isBack = await poll(waitMs, 1_000, async () => {
    const { stdout } = await reader.run(["corosync-cpgtool"], { timeoutMs: 6_000 });
    return hasLeftGroup(stdout, id) ? undefined : true;
  });
  return !isBack;
}

export function gaveUp(code: ErrorCode, name: string): UserError {
  const { what, why, fix } = describeGivenUp(name);
  return new UserError(code, what, { likely: why, fix: `${fix}; then run the same command again` });
}

/** Of a pmxcfs that takes no changes any more. */
export function describeGivenUp(name: string) {
  return {
    what: `/etc/pve no longer accepts changes on ${name}`,
    why: "The disk was briefly full, or it failed. After that, pmxcfs writes nothing until it is restarted.",
    fix: `on ${name}, free up disk space (df -h /var/lib) and run systemctl restart pve-cluster`,
  };
}

/** The node ids in the process group of pmxcfs, from `corosync-cpgtool`. */
export function parseGroup(text: string, name = "pve_dcdb_v1"): number[] {
  const ids: number[] = [];
  let isOurs = false;
  for (const line of text.split("\n")) {
    if (/^\S/.test(line)) isOurs = line.startsWith(name);
    const id = /^\s+\d+\s+(\d+)\b/.exec(line)?.[1];
    if (isOurs && id !== undefined) ids.push(Number(id));
  }
  return ids;
}

/** Also where the full disk had no room for the journal: it stays in its second group, which is for status alone. */
export function hasLeftGroup(groups: string, id: number): boolean {
  return parseGroup(groups, "pve_kvstore_v1").includes(id) && !parseGroup(groups).includes(id);
}

/**
 * How long pmxcfs has been waiting for the state of all members, by its journal with times in seconds since 1970. While
 * it waits nobody can write to /etc/pve (docs/facts/proxmox.md#after-a-split).
 */
export function waitingMs(journal: string, nowMs: number): number | undefined {
  let since: number | undefined;
  for (const line of journal.split("\n")) {
    const [, time, words = ""] = /^(\d+\.\d+) .*?\[dcdb\] notice: (.*)$/.exec(line) ?? [];
    if (time === undefined) continue;
    if (/^(?:starting data sync|received sync request)/.test(words)) since ??= Number(time) * 1000;
    if (/^(?:received all states|all data is up to date)/.test(words)) since = undefined;
  }
  return since === undefined ? undefined : Math.max(0, nowMs - since);
}
