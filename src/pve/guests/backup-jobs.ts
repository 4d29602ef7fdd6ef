/** Which guests the owner's backup jobs cover on which node (docs/dev/facts/proxmox.md#backup-jobs). */

import type { Reader } from "../../host/host.ts";
import { unix } from "../../host/unix-text.ts";
import { readPveFile } from "../files/pve-files.ts";
import { isOn, listOf, parseSections, type Section, setting } from "../files/section-file.ts";

export interface BackupJob {
  /** Such as "backup job nightly". */
  readonly title: string;
  /** It is undefined for a line of vzdump.cron, whose ID changes with the file. */
  readonly id: string | undefined;
  readonly options: ReadonlyMap<string, string>;
  /** The values of `exclude-path`, of which `options` has only the last. */
  readonly excluded: readonly string[];
  /** Whether it selects the guest, regardless of the guest's node. */
  selects(guest: string): boolean;
}

/** Returns the enabled jobs. Throws if /etc/pve is not mounted. */
export async function readBackupJobs(here: Reader): Promise<BackupJob[]> {
  const [jobs = "", cron = ""] = await Promise.all(
    ["/etc/pve/jobs.cfg", "/etc/pve/vzdump.cron"].map((path) => readPveFile(here, path)),
  );
  const users = /\bpool\b/.test(jobs + cron) ? await readPveFile(here, "/etc/pve/user.cfg") : "";
  return parseBackupJobs(jobs, cron, users ?? "");
}

export function parseBackupJobs(jobs: string, cron: string, users: string): BackupJob[] {
  return [...parseSections(jobs), ...cron.split("\n").flatMap((line) => parseCronJob(line) ?? [])]
    .filter((job) => job.type === "vzdump" && (setting(job, "enabled") === undefined || isOn(job, "enabled")))
    .map((job) => ({
      title: job.id
        ? `backup job ${job.id}`
        : `the backup job for ${setting(job, "schedule")} in vzdump.cron`,
      id: job.id || undefined,
      options: new Map(job.settings),
      excluded: job.settings.flatMap(([key, value]) => (key === "exclude-path" ? value : [])),
      selects: selectorOf(job, users),
    }));
}

/** Whether a job selects a guest, even if it is disabled. `users` is the text of user.cfg, which has the pools. */
export function selectorOf(job: Section, users: string): (guest: string) => boolean {
  const [pool, vmid, exclude] = ["pool", "vmid", "exclude"].map((key) => setting(job, key));
  const pools = pool ? [...users.matchAll(unix(/^pool:([^:\n]+):[^:\n]*:([^:\n]*)/gm))] : [];
  const named = pool
    ? listOf(pools.findLast(([, name]) => name === pool)?.[2])
    : vmid
      ? listOf(vmid)
      : undefined;
  const isForAll = isOn(job, "all") || exclude !== undefined;
  return (guest) => named?.includes(guest) ?? (isForAll && !listOf(exclude).includes(guest));
}

const DAYS = ["sun", "mon", "tue", "wed", "thu", "fri", "sat", "sun"];

/**
 * Parses a line of vzdump.cron, such as `30 2 * * sat root vzdump 100 101 --mode snapshot`, into an entry of jobs.cfg.
 * Jobs from before Proxmox VE 7.1 are stored there. A disabled job has "#vzdump" as its command.
 */
export function parseCronJob(line: string, id = "") {
  const [, minute, hour = "", weekdays = "", off, args = ""] =
    unix(/^(\d+)\s+(\d+)\s+\*\s+\*\s+(\S+)\s+root\s+(?:\/\S+\/)?(#)?vzdump(?:\s+(.*))?$/).exec(line) ?? [];
  if (minute === undefined) return undefined;
  const days =
    weekdays === "*" ? "" : weekdays.toLowerCase().replace(/\d+/g, (day) => DAYS[Number(day)] ?? day);
  const settings: [string, string][] = [
    ["schedule", `${days && `${days} `}${hour.padStart(2, "0")}:${minute.padStart(2, "0")}`],
    ["enabled", off === undefined ? "1" : "0"],
  ];
  const guests: string[] = [];
  for (const [, key, quoted = "1", ids] of args.matchAll(CRON_ARGUMENT)) {
    const value = quoted.replace(unix(/^(['"])(.*)\1$/), "$2");
    if (key === undefined || key === "vmid") guests.push(ids ?? value);
    else if (key !== "quiet") settings.push([key, value]);
  }
  if (guests.length > 0) settings.push(["vmid", guests.join(",")]);
  // jobs.cfg writes ranges and steps of weekdays differently from cron.
  return { type: "vzdump", id, settings, hasValidSchedule: listOf(days).every((day) => DAYS.includes(day)) };
}

/** An option, whose value may be left out if it is 1, or a list of VMIDs. */
const CRON_ARGUMENT = unix(
  /(?<!\S)(?:--?([\w-]+)(?:(?:=|\s+(?=[^\s-]))('[^']*'|"[^"]*"|\S*))?|['"]?(\d[\d,;]*)['"]?(?!\S))/g,
);
