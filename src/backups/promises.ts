/** Reads and changes the record of which guests are promised a copy of their backups. */

import type { Cluster } from "../cluster/cluster.ts";
import { readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { readRecords, unlessDamaged } from "../cluster/replicas/remembered.ts";
import { clock } from "../host/clock.ts";
import { usableState } from "../host/state-file.ts";
import { covers } from "../placement/backup-gaps.ts";
import { readPveFile } from "../pve/files/pve-files.ts";
import { readBackupJobs } from "../pve/guests/backup-jobs.ts";
import { configPath, type GuestSetup, readSetups } from "../pve/guests/guest.ts";
import { haveSameMarks, marksOf } from "../pve/guests/identity.ts";
import { type BackupFacts, type BackupPlan, offsiteNodes, planBackup } from "../replica-plan/backup.ts";
import { awaitsReplica, isTestVm } from "../replication/auto/survey.ts";
import { readAdjustments } from "../state/records/adjustments.ts";
import {
  BACKUP_COPIES_STATE,
  type BackupCopy,
  COPIES_STORAGE,
  type CopyObstacle,
} from "../state/records/backup-copies.ts";
import { FAILOVERS_FILE, FAILOVERS_STATE } from "../state/records/failover-format.ts";
import { type FailoverRecord, isRestorePoint } from "../state/records/failovers.ts";
import { JOBS_CFG, scheduleOf } from "../storage/archives/jobs.ts";
import { isClone } from "../versions/clone-config.ts";

export interface PlannedBackup {
  readonly guest: GuestSetup;
  readonly plan: BackupPlan;
  /** Its entry as it should be stored. It is undefined if the guest gets no copy. */
  readonly copy: BackupCopy | undefined;
  /** The nodes that may take its copy. */
  readonly targets: readonly string[];
}

/** What a plan is about to change. */
export interface Outlook {
  /** Gives a guest as it will be. */
  readonly changed?: (guest: GuestSetup) => GuestSetup;
  /** Every guest that can have a replica counts as getting one. */
  readonly replicatesAll?: boolean;
}

export async function readCopies(cluster: Cluster): Promise<BackupCopy[]> {
  return (await cluster.state(BACKUP_COPIES_STATE).read())?.backupCopies ?? [];
}

/**
 * What the guests of one node, or of all, get with the setting on. It reads only files, because it runs every few minutes.
 * With `only`, it reads no other guest than the one with that VMID.
 */
export async function planBackups(
  cluster: Cluster,
  node?: string,
  { changed = (guest) => guest, replicatesAll = false }: Outlook = {},
  only?: string,
): Promise<PlannedBackup[]> {
  const { here } = cluster;
  const [config, clusterFacts, jobs, jobsText = "", stored, adjustments, records, failovers] =
    await Promise.all([
      cluster.config(),
      readClusterFacts(here),
      readBackupJobs(here),
      readPveFile(here, JOBS_CFG),
      readCopies(cluster),
      readAdjustments(here),
      readRecords(here).catch(unlessDamaged),
      here.text(FAILOVERS_FILE).then((text) => usableState(FAILOVERS_STATE, text)?.records ?? []),
    ]);
  const facts: BackupFacts = {
    cluster: clusterFacts,
    nodes: [...config.members.keys()],
    adjustments,
    // An initial sync can take days, so a guest that has backups keeps them until its replica is complete.
    awaitsReplica: (guest) =>
      !stored.some((one) => one.guest === guest.id && one.from === guest.home) &&
      (replicatesAll || awaitsReplica(guest, records?.get(guest.id), clusterFacts.settings)),
    nowMs: clock.now(),
  };
  const ids = [...config.homes].flatMap(([id, home]) =>
    home === (node ?? home) && id === (only ?? id) ? id : [],
  );
  const guests: GuestSetup[] = [];
  for (const guest of (await readSetups(config, ids)).sort((a, b) => Number(a.id) - Number(b.id)))
    if (!isClone(guest) && !isTestVm(guest, (await here.text(configPath(guest, guest.home))) ?? ""))
      guests.push(guest);
  return guests.map(changed).map((guest): PlannedBackup => {
    const covering = jobs.filter((job) => covers(clusterFacts, job, guest.id, guest.home));
    const [plan, targets] = [planBackup(guest, covering, facts), offsiteNodes(facts, guest.home)];
    const [to] = targets;
    if (to === undefined || plan.step === "none") return { guest, plan, targets, copy: undefined };
    const stops = plan.step === "back-up" && plan.mode === "stop";
    const source =
      plan.step === "copy"
        ? { storage: plan.storage, schedule: plan.job.options.get("schedule") ?? "", stops }
        : { storage: COPIES_STORAGE, schedule: scheduleOf(jobsText, stops), stops };
    const [marks, outageMs] = [marksOf(guest), lastOutageMs(failovers, guest)];
    const known = stored.find(
      (one) =>
        one.guest === guest.id &&
        one.from === guest.home &&
        targets.includes(one.to) &&
        haveSameMarks(one.marks ?? marks, marks) &&
        outageMs <= (one.outageMs ?? outageMs),
    );
    const fresh = { guest: guest.id, from: guest.home, to, sinceMs: facts.nowMs };
    return { guest, plan, targets, copy: { ...(known ?? fresh), ...source, marks, outageMs } };
  });
}

/** When a failover or its undo has last discarded the guest's instance on its present node. */
function lastOutageMs(records: readonly FailoverRecord[], { id, home }: GuestSetup): number {
  const own = records.filter((one) => one.guest === id && one.fromNode === home && !isRestorePoint(one));
  return Math.max(0, ...own.map(({ takenMs }) => takenMs));
}

/** Does not write if nothing changes. */
export function editCopies(cluster: Cluster, edit: (copies: BackupCopy[]) => BackupCopy[]): Promise<void> {
  const { path } = BACKUP_COPIES_STATE;
  return cluster.state(BACKUP_COPIES_STATE).update({ what: `write ${path}`, undo: `rm ${path}` }, (state) => {
    const backupCopies = edit(state?.backupCopies ?? []);
    return backupCopies.length > 0 ? { backupCopies } : undefined;
  });
}

export function isSamePromise(one: BackupCopy, other: BackupCopy): boolean {
  return one.guest === other.guest && one.from === other.from && one.sinceMs === other.sinceMs;
}

/** Changes one entry, unless its promise has ended meanwhile. */
export function updateCopy(
  cluster: Cluster,
  copy: BackupCopy,
  update: (stored: BackupCopy) => Partial<BackupCopy>,
) {
  return editCopies(cluster, (all) =>
    all.map((one) => (isSamePromise(one, copy) ? { ...one, ...update(one) } : one)),
  );
}

/** An obstacle that lasts keeps its first reason. */
export function recordObstacle(cluster: Cluster, copy: BackupCopy, found: Omit<CopyObstacle, "sinceMs">) {
  return updateCopy(cluster, copy, ({ obstacle }) =>
    obstacle?.code === found.code && obstacle.node === found.node
      ? {}
      : { obstacle: { ...found, sinceMs: clock.now() } },
  );
}

/** Whether the obstacle has kept vzdump from making a backup, so that only the next backup can end it. */
export function isAtHome({ from, obstacle }: BackupCopy): boolean {
  return obstacle?.node === from;
}
