/**
 * A node runs one backup job at a time, and a job that has waited `lockwait` minutes for another one fails
 * (docs/dev/facts/proxmox.md#making-a-backup). tailmox's job waits for half a day, so it is the one that has to go last.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { inLocalZone, longTime } from "../format.ts";
import { clock } from "../host/clock.ts";
import { unix } from "../host/unix-text.ts";
import { readBackupJobs } from "../pve/guests/backup-jobs.ts";
import { savedDisks } from "../pve/guests/backup-target.ts";
import { sizeOf } from "../pve/guests/config.ts";
import { nextRunMs } from "../pve/replication/schedule.ts";
import type { Problem } from "../state/problem.ts";
import { BACKUP_HOOK } from "../state/records/backup-copies.ts";
import { FIRST_SCHEDULE } from "../storage/archives/jobs.ts";
import type { PlannedBackup } from "./promises.ts";

/** gzip on one core (docs/dev/evidence/README.md#backup-copies). */
export const BACKUP_BYTES_PER_MS = 24_000;

export interface OtherJob {
  readonly title: string;
  readonly schedule: string;
  readonly waitMs: number;
}

/** The owner's jobs that back up guests of this node. `defaults` is the text of its vzdump.conf. */
export async function readOtherJobs(cluster: Cluster, node: string, defaults: string): Promise<OtherJob[]> {
  const [jobs, { homes }] = await Promise.all([readBackupJobs(cluster.here), cluster.config()]);
  const minutes = unix(/^[ \t]*lockwait:[ \t]*(\d+)/m).exec(defaults)?.[1] ?? "180";
  return jobs
    .filter(({ options }) => options.get("script") !== BACKUP_HOOK && (options.get("node") ?? node) === node)
    .filter((job) => [...homes].some(([id, home]) => home === node && job.selects(id)))
    .map(({ title, options }) => ({
      title,
      schedule: options.get("schedule") ?? "",
      waitMs: 60_000 * Number(options.get("lockwait") ?? minutes),
    }));
}

/**
 * The time at which the job for these guests of one node lets the other jobs go first. It is undefined if its schedule needs
 * no change, is no longer the first one, or cannot be put right within the night.
 */
export function laterStart(
  planned: readonly PlannedBackup[],
  others: readonly OtherJob[],
): string | undefined {
  const ours = planned.filter(({ plan }) => plan.step === "back-up");
  if (!ours.some(({ copy }) => copy?.schedule === FIRST_SCHEDULE && !copy.stops)) return undefined;
  // Until a guest's first archive has been measured, its disks count as full.
  const sizes = ours.flatMap(({ guest, copy }) => copy?.unpackedBytes ?? savedDisks(guest).map(sizeOf));
  const bytes = sizes.reduce((sum, one) => sum + one, 0);
  let start = FIRST_SCHEDULE;
  for (
    let failing = firstFailing(start, bytes, others);
    failing;
    failing = firstFailing(start, bytes, others)
  ) {
    const next = inLocalZone(failing.startMs + HEAD_START_MS)
      .toPlainTime()
      .toString({ smallestUnit: "minute" });
    if (next <= start || next > LATEST_START) return undefined;
    start = next;
  }
  return start === FIRST_SCHEDULE ? undefined : start;
}

const HEAD_START_MS = 15 * 60_000;
const LATEST_START = "06:15";

/** `backups` are those that tailmox's jobs make on this node, each with the size of its data. */
export function blockingProblems(
  node: string,
  backups: readonly { readonly schedule: string; readonly bytes: number }[],
  others: readonly OtherJob[],
): Problem[] {
  return [...Map.groupBy(backups, ({ schedule }) => schedule)].flatMap(([schedule, own]): Problem[] => {
    const bytes = own.reduce((sum, one) => sum + one.bytes, 0);
    const { job } = firstFailing(schedule, bytes, others) ?? {};
    if (!job) return [];
    return [
      {
        ...{ id: "backup-blocks-job", level: "advice", members: [node] },
        what: `tailmox's backups at ${schedule} may make your ${job.title} fail on ${node}`,
        why: `They take about ${longTime(bytes / BACKUP_BYTES_PER_MS)}, and that job waits only ${longTime(job.waitMs)} for them.`,
        fix: "Under Datacenter > Backup, schedule tailmox's job after yours. Or let yours wait longer: pvesh set /cluster/backup/JOB --lockwait 1440",
      },
    ];
  });
}

/** Enough nightly runs to meet a monthly job. */
const RUNS = 32;

function firstFailing(schedule: string, bytes: number, others: readonly OtherJob[]) {
  let fromMs = clock.now();
  for (let run = 0; run < RUNS; run++) {
    fromMs = nextRunMs(schedule, fromMs);
    if (!Number.isFinite(fromMs)) break;
    const failing = failingAfter(fromMs, bytes, others);
    if (failing) return failing;
  }
  return undefined;
}

/** The first run of another job that would give up during a backup of this size from `fromMs` on. */
export function failingAfter(fromMs: number, bytes: number, others: readonly OtherJob[]) {
  const endMs = fromMs + bytes / BACKUP_BYTES_PER_MS;
  return others
    .filter(({ waitMs }) => fromMs + waitMs < endMs)
    .map((job) => ({ job, startMs: nextRunMs(job.schedule, fromMs - 1) }))
    .filter(({ job, startMs }) => startMs + job.waitMs < endMs)
    .sort((a, b) => a.startMs - b.startMs)[0];
}
