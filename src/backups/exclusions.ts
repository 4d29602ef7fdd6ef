/** The paths that vzdump leaves out of a container's archive (docs/dev/facts/proxmox.md#making-a-backup). */

import { formatGuests, listed } from "../format.ts";
import { unix } from "../host/unix-text.ts";
import { VZDUMP_CONF } from "../pve/guests/storage-names.ts";
import type { Problem } from "../state/problem.ts";
import { JOBS_CFG } from "../storage/archives/jobs.ts";
import type { PlannedBackup } from "./promises.ts";

/** A guest that is restored without these has lost no data. */
const DISPOSABLE = /^\/(?:tmp|run|var\/(?:cache|log|run|tmp))(?:\/|$)|^\/?lost\+found\/?$/;

/**
 * `planned` are guests of that node, and `defaults` is the text of its vzdump.conf. What the owner excludes in tailmox's own
 * job is a choice about these very backups, so it is not reported.
 */
export function exclusionProblems(
  node: string,
  planned: readonly PlannedBackup[],
  defaults: string,
): Problem[] {
  const containers = planned.filter(({ guest, copy }) => copy && guest.tool === "pct");
  const lines = [...defaults.matchAll(unix(/^[ \t]*exclude-path:(.*)$/gm))].map(([, line = ""]) => line);
  const byJob = Map.groupBy(containers, ({ plan }) => (plan.step === "copy" ? plan.job : undefined));
  const sources = [
    {
      ...{ own: containers, lines, file: VZDUMP_CONF, origin: `${VZDUMP_CONF} on ${node}` },
      fix: `No job can undo that. Remove exclude-path from that file, and give it to the jobs that need it: pvesh set /cluster/backup/JOB --exclude-path PATH`,
    },
    ...[...byJob].flatMap(([job, own]) =>
      job
        ? {
            ...{ own, lines: job.excluded, file: JOBS_CFG, origin: `your ${job.title}` },
            fix: "Remove exclude-path from that job, or take the container out of it, so that tailmox backs it up.",
          }
        : [],
    ),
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

/** One line may have several paths, which are quoted as in a shell. */
function wordsOf(line: string): string[] {
  return [...line.matchAll(unix(/"([^"]*)"|'([^']*)'|\S+/g))].map(
    ([word, double, single]) => double ?? single ?? word,
  );
}
