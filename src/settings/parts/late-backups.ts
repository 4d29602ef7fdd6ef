/** Notices that one of the owner's backup jobs, on which a guest without a replica depends, makes no backups any more. */

import { isRecent } from "../../ages.ts";
import type { ClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import { formatGuests, utcTime } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { unix } from "../../host/unix-text.ts";
import { covers } from "../../placement/backup-gaps.ts";
import type { BackupJob } from "../../pve/guests/backup-jobs.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { longestPauseMs } from "../../pve/replication/schedule.ts";
import type { Problem } from "../../state/problem.ts";
import { BACKUP_LOGS } from "./backup-listing.ts";

/** One run may be missed, and the next may take most of a day. */
const GRACE_MS = 18 * 3_600_000;

interface LastBackup {
  readonly guest: string;
  readonly timeMs: number;
}

/** The copies that tailmox has promised are checked in src/health/checks/backups.ts. */
export async function lateBackups(
  here: Reader,
  node: string,
  facts: ClusterFacts,
  jobs: readonly BackupJob[],
): Promise<Problem[]> {
  const listing = facts.listings.find(({ id }) => id === node);
  const others = new Set([...jobsOf(facts), ...facts.backupCopies].map(({ guest }) => guest));
  const dependent = [...facts.homes].flatMap(([id, home]) => (home === node && !others.has(id) ? id : []));
  const problems: Problem[] = [];
  for (const [storage, own] of Map.groupBy(jobs, ({ options }) => options.get("storage") ?? "local")) {
    const pauses = new Map(
      own.map((job) => [job, longestPauseMs(job.options.get("schedule") ?? "", clock.now())]),
    );
    const late: LastBackup[] = [];
    for (const guest of dependent) {
      const covering = own.filter((job) => covers(facts, job, guest, node));
      const pauseMs = Math.min(...covering.map((job) => pauses.get(job) ?? Infinity));
      if (!Number.isFinite(pauseMs)) continue;
      // A server may be switched on only for the job, so it is no fault that it cannot be listed.
      const timeMs = listing?.unreadable.some(({ id }) => id === storage)
        ? await readLoggedMs(here, guest)
        : (listing?.archives.find((one) => one.guest === guest && one.volid.startsWith(`${storage}:`))
            ?.timeMs ?? (listing && FAILED.test((await readLog(here, guest)) ?? "") ? 0 : undefined));
      if (timeMs !== undefined && !isRecent(timeMs, clock.now(), 2 * pauseMs + GRACE_MS))
        late.push({ guest, timeMs });
    }
    if (late.length > 0) problems.push(problemOf(node, storage, late));
  }
  return problems;
}

/** Without any archive, only the log tells a job that fails from one that has yet to run. */
const FAILED = / ERROR: Backup of VM \d+ failed/;

async function readLog(here: Reader, guest: string): Promise<string | undefined> {
  const logs = await Promise.all(
    ["qemu", "lxc"].map((kind) => here.text(`${BACKUP_LOGS}/${kind}-${guest}.log`)),
  );
  return logs.find(Boolean);
}

/** When the guest's last backup has ended. It is 0 if that has failed, and undefined if there was none. */
async function readLoggedMs(here: Reader, guest: string): Promise<number | undefined> {
  const log = await readLog(here, guest);
  if (log === undefined) return undefined;
  const [, day, time] = unix(/^(\S+) (\S+) INFO: Finished Backup of VM /m).exec(log) ?? [];
  return Date.parse(`${day}T${time}`) || 0;
}

function problemOf(node: string, storage: string, late: readonly LastBackup[]): Problem {
  const guests = late.map(({ guest }) => guest);
  const oldestMs = Math.min(...late.map(({ timeMs }) => timeMs));
  return {
    id: "backup-late",
    level: "danger",
    members: [node],
    guests,
    subjects: [`storage:${storage}`],
    what: `the backups of ${formatGuests(guests)} to ${storage} are overdue`,
    why: `There is no replica either.${oldestMs > 0 ? ` If ${node} fails, the changes since ${utcTime(oldestMs)} UTC may be lost.` : ""}`,
    fix: `make one now, which also shows why the job fails. On ${node}: vzdump ${guests.join(" ")} --storage ${storage}`,
  };
}
