/** Remembers where a backup job covers this node's guests, and reports those that have lost that by moving here. */

import type { Cluster } from "../../cluster/cluster.ts";
import { readClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import { formatGuests } from "../../format.ts";
import type { Part } from "../../parts/part.ts";
import { type BackupGap, covers, findBackupGaps } from "../../placement/backup-gaps.ts";
import { type BackupJob, readBackupJobs } from "../../pve/guests/backup-jobs.ts";
import type { Problem } from "../../state/problem.ts";
import { BACKUP_JOBS_STATE } from "../../state/records/backup-jobs.ts";
import { readFailovers } from "../../state/records/failover-file.ts";
import { isDisplaced } from "../../state/records/failovers.ts";
import { lateBackups } from "./late-backups.ts";

export const backupJobsPart: Part = {
  id: "backup-jobs",
  title: "the check of the backup jobs",
  async plan({ cluster, node }) {
    const state = cluster.state(BACKUP_JOBS_STATE);
    const [jobs, { covered = [] } = {}] = await Promise.all([readBackupJobs(cluster.here), state.read()]);
    if (jobs.length + covered.length === 0) return { steps: [] };
    const [facts, { homes }] = await Promise.all([readClusterFacts(cluster.here), cluster.config()]);
    const own = [...homes].flatMap(([guest, home]) => (home === node ? guest : []));
    const recorded = new Map(covered.map((one) => [one.guest, one.node]));
    const former = new Map([...(await unrecordedOrigins(cluster, jobs, own)), ...recorded]);
    const origins = new Map(own.map((guest) => [guest, former.get(guest) ?? node]));
    const gaps = await findBackupGaps(cluster.here, node, facts, jobs, origins);
    const problems = [
      ...(gaps.length > 0 ? [problemOf(node, gaps)] : []),
      ...(await lateBackups(cluster.here, node, facts, jobs)),
    ];
    const changed = [...origins]
      .flatMap(([guest, from]) => {
        if (gaps.some(({ guests }) => guests.includes(guest))) return { guest, node: from };
        return jobs.some((job) => covers(facts, job, guest, node)) ? { guest, node } : [];
      })
      .filter((one) => recorded.get(one.guest) !== one.node);
    // The next guest with the VMID of a deleted one has never had a backup job.
    const outdated = [...changed, ...covered.filter(({ guest }) => !homes.has(guest))].map(
      ({ guest }) => guest,
    );
    if (outdated.length === 0) return { steps: [], problems };
    const title = `record which guests of ${node} have a backup job`;
    const record = () =>
      state.update({ what: title, undo: "nothing" }, (current) => ({
        covered: [...(current?.covered ?? []).filter(({ guest }) => !outdated.includes(guest)), ...changed],
      }));
    const steps = [{ title, do: record }];
    return { steps, problems, isBookkeeping: true };
  },
};

/** Where guests were before anything was recorded, as far as a job that names them or a failover tells. */
async function unrecordedOrigins(cluster: Cluster, jobs: readonly BackupJob[], guests: readonly string[]) {
  const records = await readFailovers(cluster.here);
  return guests.flatMap((guest) => {
    const from =
      records.find((one) => one.guest === guest && isDisplaced(one))?.fromNode ??
      jobs.find((job) => job.options.has("vmid") && job.selects(guest))?.options.get("node");
    return from === undefined ? [] : [[guest, from] as const];
  });
}

/** One failover gives one alert, however many guests it has moved. */
function problemOf(node: string, gaps: readonly BackupGap[]): Problem {
  const guests = formatGuests(gaps.flatMap((gap) => gap.guests));
  return {
    id: "backup-job-lost",
    level: "danger",
    members: [node],
    guests: gaps.flatMap((gap) => gap.guests),
    what: `no backup job covers ${guests} since the move to ${node}`,
    why: `No new backups are made, because ${gaps.map(({ why }) => why).join(", and ")}.`,
    fix: [...gaps.map(({ fix }) => fix), "If a guest needs no backups, take it out of its old job."].join(
      "\n",
    ),
  };
}
