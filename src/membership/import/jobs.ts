import { unix } from "../../host/unix-text.ts";
import {
  isOn,
  isSameSection,
  listOf,
  parseSections,
  putSections,
  type Section,
  setting,
  withSetting,
} from "../../pve/files/section-file.ts";
import { parseCronJob } from "../../pve/guests/backup-jobs.ts";
import { type StorageIds, storagesNamedIn, withStorageIdsIn } from "../../pve/guests/storage-names.ts";
import type { PlanLines } from "./format.ts";
import { freeId } from "./storages.ts";

interface Joiner {
  readonly node: string;
  /** The cluster's nodes before the join. */
  readonly members: readonly string[];
  /** The VMIDs of the host's guests. */
  readonly guests: readonly string[];
  readonly storages: {
    readonly ids: StorageIds;
    /** The cluster's IDs of all storages that the host can use. */
    readonly here: ReadonlySet<string>;
  };
  /** Maps the names of the host's pools to their names in the cluster. */
  readonly pools: ReadonlyMap<string, string>;
}

interface MergedJobs extends Pick<PlanLines, "holds" | "left"> {
  /** The cluster's jobs.cfg. */
  readonly text: string;
  /** The number of imported backup jobs. */
  readonly added: number;
}

/**
 * Imports the host's backup jobs, restricted to that node, because a job for all guests would back up the whole
 * cluster. The cluster's jobs for all guests cover the new node too if it has their storage. Otherwise such a job would
 * fail there every night, even without guests, so it is split into one job per existing node
 * (docs/dev/facts/proxmox.md#backups).
 */
export function mergeJobs(own: string, cluster: string, joiner: Joiner): MergedJobs {
  const { node, members, storages, pools } = joiner;
  const after = new Map(parseSections(cluster).map((section) => [section.id, section]));
  const theirs = [...after.values()];
  const put = (job: Section) => after.set(job.id, job);
  const holds: string[] = [];
  const left: string[] = [];
  for (const job of theirs.filter((one) => isForAll(one) && setting(one, "node") === undefined)) {
    const to = `"${setting(job, "storage") ?? "local"}"`;
    const missing = storagesNamedIn(job).filter((id) => !storages.here.has(id));
    if (missing.length === 0) {
      const excluded = listOf(setting(job, "exclude")).filter((id) => joiner.guests.includes(id));
      const but = excluded.length > 0 ? `, except ${excluded.join(", ")}` : "";
      if (joiner.guests.length > 0)
        holds.push(`the cluster's backup job "${job.id}" also backs up this host's guests to ${to}${but}`);
      continue;
    }
    for (const [index, member] of members.entries())
      put(
        withSetting(
          index === 0 ? job : { ...job, id: freeId(`${job.id}-${member}`, (taken) => after.has(taken)) },
          "node",
          member,
        ),
      );
    holds.push(
      `the cluster's backup job "${job.id}" does not include this host's guests, because its storage "${missing[0]}" ` +
        `is not available here; it continues for ${members.join(", ")}${members.length > 1 ? ", as one job per node" : ""}`,
    );
  }
  const mine = parseSections(own);
  let added = 0;
  for (const job of mine) {
    if (job.type !== "vzdump") {
      left.push(`job "${job.id}" (${job.type})`);
      continue;
    }
    const pool = setting(job, "pool");
    const named = withSetting(withStorageIdsIn(job, storages.ids), "pool", pool && (pools.get(pool) ?? pool));
    const same = after.get(job.id);
    if (same && isSameJob(same, named)) {
      const guests = listOf(setting(same, "vmid"));
      const all = [...new Set([...guests, ...listOf(setting(job, "vmid"))])];
      if (all.length > guests.length) put(withSetting(same, "vmid", all.sort().join(",")));
      continue;
    }
    const mark = job.id.endsWith(`-${node}`) ? job.id : `${job.id}-${node}`;
    const id = same
      ? freeId(mark, (taken) => after.has(taken) || mine.some((one) => one.id === taken))
      : job.id;
    put(withSetting({ ...named, id }, "node", node));
    added++;
  }
  return { text: putSections(cluster, [...after.values()]), added, holds, left };
}

/**
 * Whether the host's job is the copy of a cluster job that it took along when it left. The cluster's job then covers
 * the host's guests, or does once their VMIDs are added.
 */
function isSameJob(theirs: Section, own: Section): boolean {
  if (setting(theirs, "node") !== undefined || setting(own, "node") !== undefined) return false;
  if (isForAll(theirs) !== isForAll(own)) return false;
  const bare = (job: Section) => ({
    ...job,
    settings: job.settings.filter(([key]) => !["vmid", "exclude", "all", "fleecing"].includes(key)),
  });
  return isSameSection(bare(theirs), bare(own));
}

/** A job that excludes guests covers all others. */
function isForAll(job: Section): boolean {
  if (job.type !== "vzdump" || setting(job, "vmid") !== undefined || setting(job, "pool") !== undefined)
    return false;
  return isOn(job, "all") || setting(job, "exclude") !== undefined;
}

/**
 * Converts the lines of vzdump.cron into entries of jobs.cfg, as the web interface does when such a job is edited. Jobs
 * from before Proxmox VE 7.1 are stored there. Lines that cannot be converted are returned in `left`
 * (docs/dev/facts/proxmox.md#backups).
 */
export function oldJobs(text: string): { readonly jobs: Section[]; readonly left: string[] } {
  const lines = text.split("\n").filter((line) => !unix(/^(?:\s*$|#|PATH\s*=)/).test(line));
  const read = lines.map((line, index) => parseCronJob(line, `old-backup-${index + 1}`));
  return {
    jobs: read.flatMap((job) => (job?.hasValidSchedule ? job : [])),
    left: lines.flatMap((line, index) => (read[index]?.hasValidSchedule ? [] : `"${line}" in vzdump.cron`)),
  };
}
