/** Which retention prunes the archives of a backup job (docs/dev/facts/proxmox.md#retention). */

import { unix } from "../../host/unix-text.ts";
import { listOf, type Section, setting } from "../../pve/files/section-file.ts";

export const KEEP_ALL = "keep-all=1";

/** The storages that may hold the same files as one of the other side, by each side's own IDs. */
export interface CommonStorages {
  readonly own: ReadonlySet<string>;
  readonly theirs: ReadonlySet<string>;
}

/** What a host's jobs fall back on. */
export interface Fallbacks {
  readonly storages: readonly Section[];
  /** The text of its /etc/vzdump.conf. */
  readonly defaults: string;
}

/** The ID of the storage that a job writes to, or undefined if it writes into a plain directory. */
export function targetOf(job: Section, { defaults }: Pick<Fallbacks, "defaults">): string | undefined {
  const chooser = [job, asSection(defaults)].find(
    (one) => setting(one, "storage") ?? setting(one, "dumpdir"),
  );
  return chooser ? setting(chooser, "storage") : "local";
}

export function retentionOf(job: Section, fallbacks: Fallbacks): string {
  const storage = fallbacks.storages.find(({ id }) => id === targetOf(job, fallbacks));
  return retentionIn(job) ?? storageRetention(storage, fallbacks.defaults);
}

/** What applies to a backup without a retention of its own, such as one that is started by hand. */
export function storageRetention(storage: Section | undefined, defaults: string): string {
  return (storage && retentionIn(storage)) ?? retentionIn(asSection(defaults)) ?? KEEP_ALL;
}

/** The retention that a job or a storage sets itself, in one spelling. */
export function retentionIn(section: Section): string | undefined {
  const maxfiles = setting(section, "maxfiles");
  const value = setting(section, "prune-backups") ?? (maxfiles && `keep-last=${maxfiles}`);
  if (!value) return undefined;
  const kept = listOf(value).filter((part) => !/=0+$/.test(part));
  return kept.length === 0 ? KEEP_ALL : kept.sort().join();
}

function asSection(defaults: string): Section {
  const lines = [...defaults.matchAll(unix(/^([a-z][\w-]*):[ \t]*(\S+)/gm))];
  return { type: undefined, id: "", settings: lines.map(([, key = "", value = ""]) => [key, value]) };
}
