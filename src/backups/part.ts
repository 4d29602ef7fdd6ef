/**
 * A nightly backup at another site for each guest without a replica. Every few minutes, each node does this:
 *
 * 1. It records which of its guests need one, and which job makes it (promises.ts, src/replica-plan/backup.ts).
 * 2. It makes tailmox's backup jobs list the recorded guests of all nodes. Proxmox runs those jobs, and asks hook.ts
 *    before each guest whether there is room.
 * 3. If an archive has not been copied yet, it starts src/services/backup-copies.ts, which sends it (copy.ts). That
 *    service also makes a first backup for which the owner has asked (first-backup.ts).
 * 4. It deletes the older archives for which it has no room (retention.ts). labels.ts says whose an archive is.
 * 5. It reports what stands in the way (problems.ts).
 */

import type { Cluster } from "../cluster/cluster.ts";
import { PROGRAM } from "../host/programs.ts";
import { fillIn } from "../host/script.ts";
import type { Part, PartPlan, PartStep } from "../parts/part.ts";
import {
  backgroundStep,
  countAttempt,
  type Retries,
  readAttempts,
  type ScheduledUnit,
} from "../parts/runner.ts";
import { readPveFile } from "../pve/files/pve-files.ts";
import { editPveFile } from "../pve/files/write.ts";
import { VZDUMP_CONF } from "../pve/guests/storage-names.ts";
import { ATTEMPTS_STATE } from "../state/records/attempts.ts";
import {
  ARCHIVES_PATH,
  BACKUP_HOOK,
  type BackupCopy,
  COPIES_STORAGE,
  COPIES_UNIT,
} from "../state/records/backup-copies.ts";
import { BACKUP_COPIES } from "../state/settings/keys.ts";
import { discardSteps, endCopying } from "../storage/archives/end-copying.ts";
import {
  ARCHIVES_STAY,
  guestsOfOwnJobs,
  JOBS_CFG,
  withOwnJobs,
  withOwnStorage,
} from "../storage/archives/jobs.ts";
import { lacksArchiveVolume } from "../storage/thin/archive-volume.ts";
import hookScript from "./backup-hook.sh" with { type: "text" };
import { findExclusions } from "./exclusions.ts";
import { isRequested } from "./first-backup.ts";
import { blockingProblems, laterStart, readOtherJobs } from "./other-jobs.ts";
import { previewCopies } from "./preview.ts";
import { lockProblems, problemsOf } from "./problems.ts";
import { editCopies, isAtHome, isSamePromise, planBackups, readCopies } from "./promises.ts";
import { upkeepSteps } from "./retention.ts";
import { findWaiting, onlineTargets, type Waiting } from "./waiting.ts";

const UNIT: ScheduledUnit = {
  unit: COPIES_UNIT,
  name: "copies of backups",
  args: ["copy", "--backups"],
  // A copy that takes longer resumes in the next run.
  properties: ["RuntimeMaxSec=7d", "Nice=10", "IOSchedulingPriority=7"],
};

const HOOK = fillIn(hookScript, { PROGRAM, ARCHIVES: ARCHIVES_PATH });
const STORAGE_CFG = "/etc/pve/storage.cfg";

export const backupCopiesPart: Part = {
  id: "backup-copies",
  title: "the backups at other sites",
  settings: [BACKUP_COPIES],
  preview: async ({ cluster, settings }) =>
    settings.peek(BACKUP_COPIES)
      ? (await previewCopies(cluster, settings, await planBackups(cluster))).losses
      : [`tailmox removes its backup jobs, and copies no more backups. ${ARCHIVES_STAY}`],
  async plan({ cluster, node, settings }): Promise<PartPlan> {
    const { here } = cluster;
    const isOn = settings.get(BACKUP_COPIES) === true;
    const [stored, hook] = await Promise.all([readCopies(cluster), here.text(BACKUP_HOOK)]);
    const exclusions = await findExclusions(cluster, node, isOn);
    if (!isOn && stored.length === 0 && hook === undefined)
      return { steps: await discardSteps(here, []), problems: exclusions };
    const planned = isOn ? await planBackups(cluster, node) : [];
    const { homes } = await cluster.config();
    // Any node ends the promise for a guest that has moved or gone, because its former node may be off.
    const isOthers = ({ guest, from }: BackupCopy) => isOn && from !== node && homes.get(guest) === from;
    const own = planned.flatMap(({ copy }) => copy ?? []);
    const wanted = [...stored.filter(isOthers), ...own];
    const made = own.filter(({ storage }) => storage === COPIES_STORAGE);
    const others =
      made.length > 0 ? await readOtherJobs(cluster, node, (await here.text(VZDUMP_CONF)) ?? "") : [];
    const start = laterStart(planned, others);
    const steps: PartStep[] = [];
    if (isOn && hook !== HOOK) steps.push(WRITE_HOOK);
    if (wanted.length > 0)
      steps.push(
        ...(await editStep(cluster, STORAGE_CFG, `add the storage ${COPIES_STORAGE}`, withOwnStorage)),
      );
    if (!Bun.deepEquals(byGuest(wanted), byGuest(stored))) steps.push(recordStep(cluster, own, isOthers));
    const inJobs = isOn ? [...wanted, ...(await justMoved(cluster, wanted))] : [];
    steps.push(
      ...(await jobSteps(cluster, inJobs, start)),
      ...(await discardSteps(here, receivedBy(node, wanted))),
    );
    if (!isOn && hook !== undefined)
      steps.push({ title: "stop copying backups", do: (host) => endCopying(host) });
    const { waiting, unreadable } = await findWaiting(cluster, node, planned);
    const isUsed = wanted.some(({ from, to }) => [from, to].includes(node));
    const problems = [
      ...problemsOf(node, planned, unreadable, isUsed && (await lacksArchiveVolume(here))),
      ...(await lockProblems(here, planned)),
      ...exclusions,
      ...(start ? [] : blockingProblems(node, made.map(measured), others)),
    ];
    const starts = steps.length > 0 ? [] : await startSteps(cluster, waiting, own);
    const upkeep = isOn ? await upkeepSteps(cluster, receivedBy(node, wanted)) : [];
    // A copy that waits for the timer's next run is nothing for `doctor` to report.
    return {
      steps: [...steps, ...starts, ...upkeep],
      problems,
      ...(steps.length === 0 && { isBookkeeping: true }),
    };
  },
};

/**
 * A guest stays in its job until its new node has made a promise of its own. If all guests move, as in a failback, the job
 * would otherwise be deleted, and come back without the owner's changes.
 */
async function justMoved(cluster: Cluster, wanted: readonly BackupCopy[]): Promise<BackupCopy[]> {
  const ids = guestsOfOwnJobs((await readPveFile(cluster.here, JOBS_CFG)) ?? "").filter(
    (id) => !wanted.some(({ guest }) => guest === id),
  );
  const planned = ids.length > 0 ? await planBackups(cluster) : [];
  return planned.flatMap(({ guest, copy }) => (copy && ids.includes(guest.id) ? copy : []));
}

function measured({ schedule, unpackedBytes = 0 }: BackupCopy) {
  return { schedule, bytes: unpackedBytes };
}

function byGuest(copies: readonly BackupCopy[]): BackupCopy[] {
  return copies.toSorted((a, b) => Number(a.guest) - Number(b.guest));
}

function recordStep(
  cluster: Cluster,
  own: readonly BackupCopy[],
  isOthers: (copy: BackupCopy) => boolean,
): PartStep {
  // The service may have recorded a copy since the plan.
  const merged = (all: readonly BackupCopy[]) =>
    own.map((wanted) => {
      const { storage, schedule, stops, marks, outageMs } = wanted;
      const now = all.find((one) => isSamePromise(one, wanted));
      return { ...(now ?? wanted), storage, schedule, stops, marks, outageMs };
    });
  return {
    title: "record which guests get a backup at another site",
    do: () => editCopies(cluster, (all) => byGuest([...all.filter(isOthers), ...merged(all)])),
  };
}

async function editStep(
  { here }: Cluster,
  path: string,
  title: string,
  edit: (text: string) => string,
): Promise<PartStep[]> {
  const text = (await readPveFile(here, path)) ?? "";
  return edit(text) === text
    ? []
    : [{ title, do: () => editPveFile(here, path, title, (now) => edit(now ?? "")) }];
}

function jobSteps(cluster: Cluster, copies: readonly BackupCopy[], start?: string): Promise<PartStep[]> {
  return editStep(cluster, JOBS_CFG, "update tailmox's backup jobs", (text) =>
    withOwnJobs(text, copies, start),
  );
}

const WRITE_HOOK: PartStep = {
  title: `write ${BACKUP_HOOK}`,
  do: (here) =>
    here.change({ what: `write ${BACKUP_HOOK}`, undo: "nothing" }, (writer) =>
      writer.write(BACKUP_HOOK, HOOK, 0o755),
    ),
};

function receivedBy(node: string, copies: readonly BackupCopy[]): BackupCopy[] {
  return copies.filter(({ to }) => to === node);
}

const START_TASK = "start the copies of backups";

async function startSteps(
  cluster: Cluster,
  waiting: readonly Waiting[],
  own: readonly BackupCopy[],
): Promise<PartStep[]> {
  if (own.some(isRequested)) return [backgroundStep(UNIT, "start the first backups")];
  const reachable: Waiting[] = [];
  for (const one of waiting) if ((await onlineTargets(cluster, one)).length > 0) reachable.push(one);
  if (reachable.length === 0) return [];
  // An attempt reads the whole archive, so one that has failed is not repeated at each run of the timer.
  const haveFailed = reachable.every(({ copy }) => copy.obstacle && !isAtHome(copy));
  const retries: Retries = { file: ATTEMPTS_STATE, pauseMs: () => (haveFailed ? 30 : 4) * 60_000 };
  if (!(await readAttempts(cluster.here, START_TASK, retries)).isDue) return [];
  return [backgroundStep(UNIT, START_TASK, () => countAttempt(cluster.here, START_TASK, retries))];
}

/** The package's prerm runs this. The other nodes go on, and may still send their copies here, which needs only rsync. */
export async function withdrawHere(cluster: Cluster): Promise<void> {
  const { here } = cluster;
  const node = await cluster.ownName();
  await editCopies(cluster, (all) => all.filter(({ from }) => from !== node));
  const left = await readCopies(cluster);
  for (const step of await jobSteps(cluster, left)) await step.do(here, () => undefined);
  await endCopying(here, receivedBy(node, left));
}
