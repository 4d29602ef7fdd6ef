/** tailmox's own entries in Proxmox's jobs.cfg and storage.cfg (docs/dev/facts/proxmox.md#making-a-backup). */

import { UserError } from "../../errors.ts";
import {
  editSections,
  listOf,
  parseSections,
  putSections,
  type Section,
  setting,
  withSetting,
} from "../../pve/files/section-file.ts";
import {
  BACKUP_HOOK,
  type BackupCopy,
  COPIES_PATH,
  COPIES_STORAGE,
} from "../../state/records/backup-copies.ts";
import { JOB_OPTIONS } from "../../storage-tools/rsync/rsync.ts";

export const JOBS_CFG = "/etc/pve/jobs.cfg";

export const STOP_JOB = "tailmox-backups-stop";
export const FIRST_SCHEDULE = "01:30";

/** A job has one mode. A backup that stops its guest is not made up for during the day, and does not queue behind the others. */
const JOBS = [
  {
    id: "tailmox-backups",
    stops: false,
    first: { schedule: FIRST_SCHEDULE, "repeat-missed": "1", lockwait: "720" },
  },
  { id: STOP_JOB, stops: true, first: { schedule: "01:00" } },
] as const;

/** Proxmox's notification system would mail the log of every successful night. Mail to root is forwarded to that system. */
const ONLY_FAILURES = { "notification-mode": "legacy-sendmail", mailnotification: "failure", mailto: "root" };

/** Only root can give a job a script, so nobody else can make one of their jobs look like ours. */
export function isOwnJob(job: Section): boolean {
  return (
    job.type === "vzdump" && JOBS.some(({ id }) => id === job.id) && setting(job, "script") === BACKUP_HOOK
  );
}

/** The VMIDs in tailmox's jobs. */
export function guestsOfOwnJobs(text: string): string[] {
  return parseSections(text).flatMap((job) => (isOwnJob(job) ? listOf(setting(job, "vmid")) : []));
}

/** The schedule of the job for such a guest, which the owner may have changed. */
export function scheduleOf(text: string, stops: boolean): string {
  const { id, first } = JOBS[stops ? 1 : 0];
  const job = parseSections(text).find((one) => one.id === id && isOwnJob(one));
  return (job && setting(job, "schedule")) ?? first.schedule;
}

/** The settings of a job that say when it runs and for which guests. The others are options of vzdump. */
const SCHEDULING = [
  "schedule",
  "repeat-missed",
  "enabled",
  "comment",
  "node",
  "vmid",
  "all",
  "pool",
  "exclude",
];

/** The options with which "Run now" would run the job that shuts no guest down. It is undefined without that job. */
export function optionsToRunNow(text: string): string[] | undefined {
  const job = parseSections(text).find((one) => one.id === JOBS[0].id && isOwnJob(one));
  return job?.settings.flatMap(([key, value]) => (SCHEDULING.includes(key) ? [] : [`--${key}`, value]));
}

/**
 * The text of jobs.cfg with the jobs for these guests. Whatever else the owner has changed in them stays. A job without
 * guests is deleted, because Proxmox refuses it. `start` replaces FIRST_SCHEDULE. Throws E_COPY_IN_THE_WAY if a job of the
 * owner has the ID.
 */
export function withOwnJobs(text: string, copies: readonly BackupCopy[], start?: string): string {
  return JOBS.reduce((before, { id, stops, first }) => {
    const guests = copies
      .filter((one) => one.storage === COPIES_STORAGE && (one.stops ?? false) === stops)
      .map(({ guest }) => Number(guest))
      .sort((a, b) => a - b);
    if (guests.length === 0)
      return editSections(before, (job) => (job.id === id && isOwnJob(job) ? undefined : {}));
    const present = parseSections(before).find((job) => job.id === id);
    if (present && !isOwnJob(present)) throw inTheWay(`the job ${id}`, "Datacenter > Backup");
    const initial = {
      comment: "Made by tailmox for guests without a replica. See tailmox help backups",
      ...first,
      ...JOB_OPTIONS,
      "notes-template": "{{guestname}}",
      "prune-backups": "keep-last=1",
      script: BACKUP_HOOK,
    };
    const isMoved = start !== undefined && !stops && scheduleOf(before, stops) === FIRST_SCHEDULE;
    const hasNotifications = present?.settings.some(([key]) => Object.hasOwn(ONLY_FAILURES, key));
    const kept = {
      ...(!hasNotifications && ONLY_FAILURES),
      ...(isMoved && { schedule: start }),
      ...{ vmid: guests.join(), storage: COPIES_STORAGE, mode: stops ? "stop" : "snapshot" },
      ...{ all: undefined, exclude: undefined, pool: undefined, node: undefined },
    };
    const job = Object.entries(kept).reduce<Section>(
      (changed, [key, value]) => withSetting(changed, key, value),
      present ?? { type: "vzdump", id, settings: Object.entries(initial) },
    );
    return putSections(before, [job]);
  }, text);
}

/** The text of storage.cfg with the storage for the archives. Throws E_COPY_IN_THE_WAY if another one has its ID. */
export function withOwnStorage(text: string): string {
  const present = parseSections(text).find(({ id }) => id === COPIES_STORAGE);
  if (present && setting(present, "path") !== COPIES_PATH)
    throw inTheWay(`the storage ${COPIES_STORAGE}`, "Datacenter > Storage");
  const settings = Object.entries({ path: COPIES_PATH, content: "backup" });
  return present ? text : putSections(text, [{ type: "dir", id: COPIES_STORAGE, settings }]);
}

function inTheWay(what: string, place: string): UserError {
  return new UserError("E_COPY_IN_THE_WAY", `${what} exists, and is not tailmox's`, {
    likely: "it was made by hand, and tailmox never changes such an entry",
    fix: `under ${place}, create it again with another ID, and remove this one`,
  });
}

/** What the owner is told when a node leaves, or when the copying ends. */
export const ARCHIVES_STAY = `The archives stay in the storage ${COPIES_STORAGE}, where you can restore or delete them in the web interface.`;
