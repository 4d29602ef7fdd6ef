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
import { parseCronJob, selectorOf } from "../../pve/guests/backup-jobs.ts";
import { type StorageIds, storagesNamedIn, withStorageIdsIn } from "../../pve/guests/storage-names.ts";
import type { PlanLines } from "./format.ts";
import { type Fallbacks, KEEP_ALL, retentionOf, targetOf } from "./retention.ts";
import { freeId } from "./storages.ts";

/** The host or the cluster, as it is before the join. */
export interface Side extends Fallbacks {
  /** The text of its jobs.cfg. */
  readonly jobs: string;
  /** The VMIDs of its guests. */
  readonly guests: readonly string[];
  /** Its storages that may hold the other side's archives too. */
  readonly common: ReadonlySet<string>;
}

interface Joiner {
  readonly node: string;
  /** The cluster's nodes before the join. */
  readonly members: readonly string[];
  readonly storages: {
    /** The cluster's storage.cfg after the join. */
    readonly text: string;
    readonly ids: StorageIds;
    /** The cluster's IDs of all storages that the host can use. */
    readonly here: ReadonlySet<string>;
  };
  /** Maps the names of the host's pools to their names in the cluster. */
  readonly pools: ReadonlyMap<string, string>;
  /** The cluster's user.cfg after the join, which has the members of the pools. */
  readonly users: string;
}

interface MergedJobs extends Pick<PlanLines, "holds" | "left"> {
  /** The cluster's jobs.cfg and vzdump.cron. */
  readonly text: string;
  readonly cron: string;
  /** The number of imported backup jobs. */
  readonly added: number;
}

/**
 * Merges the backup jobs so that each goes on with its own side's guests and with the retention that it had. A job that
 * took over the other side's guests would prune their archives. The host's jobs are therefore restricted to its node,
 * and a job of the cluster that would reach the host's guests is split into one job per existing node.
 */
export function mergeJobs(own: Side, cluster: Side & { readonly cron: string }, joiner: Joiner): MergedJobs {
  const { node, members, storages, pools } = joiner;
  const merged = parseSections(storages.text);
  const holds: string[] = [];
  const left: string[] = [];
  // A guest whose VMID the cluster uses is renumbered before the import.
  const arriving = own.guests.filter((id) => !cluster.guests.includes(id));

  const keeping = (job: Section, side: Side, title: string) => {
    const [target, before] = [targetOf(job, side), retentionOf(job, side)];
    const idOf = (id: string | undefined) => (side === own && id && storages.ids.get(id)) || id;
    const placed = withSetting(job, "storage", idOf(target));
    if (retentionOf(placed, { ...side, storages: merged }) === before) return job;
    holds.push(`${title} keeps its retention (${before}) as a setting of its own`);
    return withSetting(job, "prune-backups", before);
  };
  // After a failover or a migration, the job would prune what the guest's own job has written to the same place.
  const apart = (job: Section, side: Side, title: string) => {
    const [target, excluded] = [targetOf(job, side), listOf(setting(job, "exclude"))];
    const others = side === own ? cluster.guests : arriving;
    const isCommon = target === undefined ? side === own : side.common.has(target);
    if (!isForAll(job) || !isCommon || retentionOf(job, side) === KEEP_ALL || own.guests.length === 0)
      return job;
    const whose = side === own ? "the cluster's" : "this host's";
    holds.push(`${title} excludes ${whose} guests, because it could prune other archives with their VMIDs`);
    return withSetting(job, "exclude", [...new Set([...excluded, ...others])].join() || undefined);
  };
  /** Returns one job for each existing node if the job must stay away from the host. */
  const confined = (job: Section, title: string): Section[] => {
    if (setting(job, "node") !== undefined) return [job];
    // Such a job fails every night on a node without its storage, even without guests (docs/dev/facts/proxmox.md#backups).
    const missing = isForAll(job) ? storagesNamedIn(job).find((id) => !storages.here.has(id)) : undefined;
    const reaches = isForAll(job) ? own.guests.length > 0 : arriving.some(selectorOf(job, joiner.users));
    if (!missing && !reaches) return [job];
    const why = missing ? `its storage "${missing}" is not available here` : "it could prune their archives";
    holds.push(
      `${title} does not include this host's guests, because ${why}; ` +
        `it continues for ${members.join(", ")}${members.length > 1 ? ", as one job per node" : ""}`,
    );
    return members.map((member) => withSetting(job, "node", member));
  };

  const after = new Map(parseSections(cluster.jobs).map((section) => [section.id, section]));
  const put = (job: Section) => after.set(job.id, job);
  const theirTitle = ({ id }: Section) => `the cluster's backup job "${id}"`;
  const theirs = [...after.values()]
    .filter(({ type }) => type === "vzdump")
    .map((job) => keeping(job, cluster, theirTitle(job)));
  const mine = parseSections(own.jobs);
  const imported: Section[] = [];
  const twins = new Set<string>();
  for (const job of mine) {
    if (job.type !== "vzdump") {
      left.push(`job "${job.id}" (${job.type})`);
      continue;
    }
    const [pool, title] = [setting(job, "pool"), `this host's backup job "${job.id}"`];
    const named = (one: Section) =>
      withSetting(withStorageIdsIn(one, storages.ids), "pool", pool && (pools.get(pool) ?? pool));
    const kept = keeping(job, own, title);
    const same = theirs.find(({ id }) => id === job.id);
    if (same && isSameJob(same, named(kept))) {
      put(withGuestsOf(same, job, own.guests));
      twins.add(job.id);
    } else imported.push(withSetting(named(apart(kept, own, title)), "node", node));
  }
  for (const job of theirs.filter(({ id }) => !twins.has(id))) {
    const each = confined(apart(job, cluster, theirTitle(job)), theirTitle(job));
    for (const [index, one] of each.entries())
      put(index === 0 ? one : { ...one, id: freeId(`${job.id}-${members[index]}`, (id) => after.has(id)) });
  }
  for (const job of imported) {
    const mark = job.id.endsWith(`-${node}`) ? job.id : `${job.id}-${node}`;
    const isTaken = (id: string) => after.has(id) || mine.some((one) => one.id === id);
    put(after.has(job.id) ? { ...job, id: freeId(mark, isTaken) } : job);
  }
  const cron = editCronJobs(cluster.cron, (job) => {
    const title = "a backup job in the cluster's vzdump.cron";
    return confined(apart(keeping(job, cluster, title), cluster, title), title);
  });
  const text = putSections(cluster.jobs, [...after.values()]);
  return { text, cron, added: imported.length, holds: [...new Set(holds)], left };
}

/** Makes the cluster's job treat the host's guests as the host's copy of it did. */
function withGuestsOf(theirs: Section, own: Section, guests: readonly string[]): Section {
  return ["vmid", "exclude"].reduce((job, key) => {
    const before = listOf(setting(theirs, key));
    const added = listOf(setting(own, key)).filter((id) => guests.includes(id) && !before.includes(id));
    return added.length === 0 ? job : withSetting(job, key, [...before, ...added].sort().join());
  }, theirs);
}

/** Replaces each line of vzdump.cron by one for each job that `edit` returns. Only the changed options are rewritten. */
function editCronJobs(text: string, edit: (job: Section) => readonly Section[]): string {
  const lines = text.split("\n").flatMap((line) => {
    // cron also runs the schedules that Proxmox cannot show.
    const job = parseCronJob(line.replace(unix(/^\s*(?:@\w+|[\d*]\S*(?:\s+\S+){4})/), "0 0 * * *"));
    if (!job) return line;
    const withOption = (before: string, [key, value]: Section["settings"][number]) =>
      setting(job, key) === undefined
        ? before.replace(unix(/\sroot\s+\S*vzdump(?:\s+\d+(?!\S))*/), `$& --${key} ${value}`)
        : before.replace(new RegExp(`(?<= --?${key}[= ]+)(?:'[^']*'|"[^"]*"|[^ ]+)`), value);
    return edit(job).map(({ settings }) =>
      settings.filter((one) => !job.settings.some((old) => old === one)).reduce(withOption, line),
    );
  });
  return lines.join("\n");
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

/** The VMIDs that the jobs in jobs.cfg and vzdump.cron include or exclude by name. */
export function vmidsInJobs(jobs = "", cron = ""): string[] {
  return [...parseSections(jobs), ...cron.split("\n").flatMap((line) => parseCronJob(line) ?? [])].flatMap(
    (job) => ["vmid", "exclude"].flatMap((key) => listOf(setting(job, key))),
  );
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
