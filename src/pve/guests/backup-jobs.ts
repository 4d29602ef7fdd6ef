/** Which guests the owner's backup jobs cover on which node (docs/facts/proxmox.md#backup-jobs). */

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
  const pools = new Map(
    [...users.matchAll(unix(/^pool:([^:\n]+):[^:\n]*:([^:\n]*)/gm))].map(([, name, ids]) => [
      name,
      listOf(ids),
    ]),
  );
  return [...parseSections(jobs), ...parseCron(cron)]
    .filter((job) => job.type === "vzdump" && (setting(job, "enabled") === undefined || isOn(job, "enabled")))
    .map((job) => {
      const [pool, vmid, exclude] = ["pool", "vmid", "exclude"].map((key) => setting(job, key));
      const named = pool ? (pools.get(pool) ?? []) : vmid ? listOf(vmid) : undefined;
      const isForAll = isOn(job, "all") || exclude !== undefined;
      return {
        title: job.id
          ? `backup job ${job.id}`
          : `the backup job for ${setting(job, "schedule")} in vzdump.cron`,
        id: job.id || undefined,
        options: new Map(job.settings),
        selects: (guest) => named?.includes(guest) ?? (isForAll && !listOf(exclude).includes(guest)),
      };
    });
}

const DAYS = ["sun", "mon", "tue", "wed", "thu", "fri", "sat", "sun"];

/** A disabled job has "#vzdump" as its command. */
function parseCron(text: string): Section[] {
  const lines = text.matchAll(
    unix(/^(\d+)\s+(\d+)\s+\*\s+\*\s+(\S+)\s+root\s+(?:\/\S+\/)?vzdump[ \t]+(.*)$/gm),
  );
  return [...lines].map(([, minute = "", hour = "", days = "", args = ""]) => {
    const weekdays = days === "*" ? "" : `${days.replace(/\d/g, (day) => DAYS[Number(day)] ?? day)} `;
    const options = new Map([["schedule", `${weekdays}${hour.padStart(2, "0")}:${minute.padStart(2, "0")}`]]);
    const words = args.matchAll(
      unix(/--?([\w-]+)(?:[=\s]+('[^']*'|"[^"]*"|[^\s-]\S*))?|(?<!\S)(\d[\d,]*)(?!\S)/g),
    );
    for (const [, key, value = "1", ids] of words) {
      if (key) options.set(key, value.replace(/^['"]|['"]$/g, ""));
      else options.set("vmid", `${options.get("vmid") ?? ""} ${ids}`);
    }
    return { type: "vzdump", id: "", settings: [...options] };
  });
}
