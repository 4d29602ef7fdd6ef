/**
 * Remembers processes that have survived SIGKILL, as one does that is blocked on /etc/pve
 * (docs/dev/facts/proxmox.md#a-hanging-etcpve). The same work is not started again while such a process exists, because a
 * service that keeps trying would fill the process table. The records are files, so they outlast a restart of the
 * service. src/host/scripts/gather.pl does the same for its probes.
 */

import { mkdirSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";

/** Records a process that has been killed. `work` is any text that identifies what it was doing. It never throws. */
export function noteKilled(work: string, pid: number): void {
  const identity = readProcess(pid)?.identity;
  if (identity === undefined) return;
  try {
    mkdirSync(dirname(recordOf(work)), { recursive: true, mode: 0o700 });
    writeFileSync(recordOf(work), identity);
  } catch {
    // Only root can keep records, and only root runs the services.
  }
}

/** Whether a process that was killed during this work is still blocked in the kernel. It never throws. */
export function isStuck(work: string): boolean {
  const record = recordOf(work);
  try {
    if (!statSync(record, { throwIfNoEntry: false })) return false;
    const identity = readFileSync(record, "utf8");
    const found = readProcess(Number.parseInt(identity, 10));
    if (found?.identity === identity && found.state === "D") return true;
    rmSync(record, { force: true });
  } catch {
    // Another process has removed the record, or this one is not root.
  }
  return false;
}

/** systemd sets the variable for a unit that has a directory of its own in /run. */
function recordOf(work: string): string {
  return `${process.env.RUNTIME_DIRECTORY ?? "/run/tailmox"}/stuck-${Bun.hash(work).toString(16)}`;
}

/** The identity includes the start time in clock ticks, because process IDs are reused. See proc_pid_stat(5). */
export function readProcess(pid: number) {
  try {
    const text = readFileSync(`/proc/${pid}/stat`, "utf8");
    const fields = text.slice(text.lastIndexOf(")") + 2).split(" ");
    return { state: fields[0], ticks: fields[19], identity: `${pid} ${fields[19]}` };
  } catch {
    return undefined;
  }
}
