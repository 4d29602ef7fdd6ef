/** The paths that vzdump leaves out of a container's archive (docs/dev/facts/proxmox.md#making-a-backup). */

import type { Cluster } from "../cluster/cluster.ts";
import { formatGuests, listed } from "../format.ts";
import { unix } from "../host/unix-text.ts";
import { type BackupJob, readBackupJobs } from "../pve/guests/backup-jobs.ts";
import { VZDUMP_CONF } from "../pve/guests/storage-names.ts";
import type { Problem } from "../state/problem.ts";
import { BACKUP_COPIES } from "../state/settings/keys.ts";
import { JOBS_CFG } from "../storage/archives/jobs.ts";
import { type PlannedBackup, planBackups } from "./promises.ts";

/** A guest that is restored without these has lost no data. */
const DISPOSABLE = /^\/(?:tmp|run|var\/(?:cache|log|run|tmp))(?:\/|$)|^\/?lost\+found\/?$/;

/** A failover uses the backups that the owner's jobs write to another site even if tailmox makes no copies. */
export async function findExclusions(
  cluster: Cluster,
  node: string,
  makesCopies: boolean,
): Promise<Problem[]> {
  const [defaults = "", jobs] = await Promise.all([
    cluster.here.text(VZDUMP_CONF),
    readBackupJobs(cluster.here),
  ]);
  if (linesOf(defaults).length === 0 && jobs.every(({ excluded }) => excluded.length === 0)) return [];
  const planned = (await planBackups(cluster, node)).filter(({ copy }) => makesCopies || !copy);
  return exclusionProblems(node, planned, defaults);
}

/**
 * `planned` are guests of that node, and `defaults` is the text of its vzdump.conf. What the owner excludes in tailmox's own
 * job is a choice about these very backups, so it is not reported.
 */
export function exclusionProblems(
  node: string,
  planned: readonly PlannedBackup[],
  defaults: string,
): Problem[] {
  const containers = planned.filter(
    (one) => one.guest.tool === "pct" && (one.copy || ownersJobsOf(one).length > 0),
  );
  const sources = [
    {
      ...{
        own: containers,
        lines: linesOf(defaults),
        file: VZDUMP_CONF,
        origin: `${VZDUMP_CONF} on ${node}`,
      },
      fix: `No job can undo that. Remove exclude-path from that file, and give it to the jobs that need it: pvesh set /cluster/backup/JOB --exclude-path PATH`,
    },
    ...[...new Set(containers.flatMap(ownersJobsOf))].map((job) => ({
      own: containers.filter((one) => ownersJobsOf(one).includes(job)),
      ...{ lines: job.excluded, file: JOBS_CFG, origin: `your ${job.title}` },
      fix: `Remove exclude-path from that job, or take the container out of it, so that tailmox backs it up while the setting ${BACKUP_COPIES.key} is on.`,
    })),
  ];
  return sources.flatMap(({ own, lines, file, origin, fix }): Problem[] => {
    const paths = new Set(lines.flatMap(wordsOf).filter((path) => !DISPOSABLE.test(path)));
    if (own.length === 0 || paths.size === 0) return [];
    const guests = own.map(({ guest }) => guest.id);
    return [
      {
        ...{ id: "backup-incomplete", level: "danger", members: [node], guests, subjects: [`file:${file}`] },
        what: `the backups of ${formatGuests(guests)} lack ${listed(paths)}, which ${origin} excludes`,
        why: "A failover restores a container without whatever it keeps there.",
        fix,
      },
    ];
  });
}

/** The owner's jobs whose archives of the guest a failover would restore. */
function ownersJobsOf({ plan }: PlannedBackup): readonly BackupJob[] {
  if (plan.step === "copy") return [plan.job];
  return plan.step === "none" && plan.reason === "offsite-job" ? plan.jobs : [];
}

function linesOf(defaults: string): string[] {
  return [...defaults.matchAll(unix(/^[ \t]*exclude-path:(.*)$/gm))].map(([, line = ""]) => line);
}

/** One line may have several paths, which are quoted as in a shell. */
function wordsOf(line: string): string[] {
  return [...line.matchAll(unix(/"([^"]*)"|'([^']*)'|\S+/g))].map(
    ([word, double, single]) => double ?? single ?? word,
  );
}
