import { USED_VMIDS, withUsedVmids } from "../pve/guests/vmids.ts";
import { FILES } from "../state/registry/registry.ts";
import { mergeGuestConfig, withOneUid, withoutData, withoutTaskLock } from "./guest-config.ts";
import {
  mergeAuthorizedKeys,
  mergeFirewall,
  mergeLineSets,
  mergePasswords,
  mergeSecrets,
  mergeSettings,
} from "./lines.ts";
import { guestOf } from "./paths.ts";
import { stateMerge } from "./records.ts";
import { mergeSecondFactors } from "./second-factors.ts";
import { sectionMerge } from "./sections.ts";
import { keepCurrent, keepRemoval, mapVersions, mergeValue, type TextMerge } from "./three-way.ts";
import { mergeUsers } from "./users.ts";

interface MergedFile {
  /** Undefined stands for no file. */
  readonly text: string | undefined;
  /** A change of one side is not in the text. */
  readonly hasConflict: boolean;
  /** The names of the entries in conflict, unless the file could only be treated as a whole. */
  readonly entries: readonly string[];
}

/**
 * Applies the changes from `base` to `lost` to the `current` text of a file below /etc/pve. In a conflict `current` wins,
 * except that a credential or a permission that either side has revoked stays revoked.
 */
export function mergeFile(
  path: string,
  base: string | undefined,
  lost: string | undefined,
  current: string | undefined,
): MergedFile {
  const isGuest = guestOf(path) !== undefined;
  const texts = isGuest
    ? withOneUid({ base, lost: lost && lost !== current ? withoutTaskLock(lost, base) : lost, current })
    : { base, lost, current };
  const entries = new Set<string>();
  const onConflict = (entry: string) => entries.add(entry);
  const text = mergeValue(texts, () => {
    // A file without a lock is created empty and then filled, so this is what an interrupted merge leaves.
    if (base === undefined && current === "") return texts.lost;
    const isDeleted = lost === undefined || current === undefined;
    const merge = isGuest ? (isDeleted ? undefined : mergeGuestConfig) : formatOf(path);
    if (!merge) return (path.startsWith("priv/") ? keepRemoval : keepCurrent)(texts, "", onConflict);
    const merged = merge(
      mapVersions(texts, (one) => one ?? ""),
      onConflict,
    );
    return merged === "" && isDeleted ? undefined : merged;
  });
  return { text, hasConflict: entries.size > 0, entries: [...entries].filter(Boolean) };
}

/**
 * For a guest that ran on two nodes. `winner` is the configuration of the instance that continues. It gets the other
 * instance's settings, but not its disks or snapshots, which exist only on the other node and count as a conflict.
 */
export function mergeMovedGuest(path: string, base: string, other: string, winner: string): MergedFile {
  const settings = mergeFile(path, withoutData(base), withoutData(other), winner);
  const everything = mergeFile(path, base, other, settings.text);
  return { ...settings, hasConflict: everything.hasConflict || everything.text !== settings.text };
}

function formatOf(path: string): TextMerge | undefined {
  const entry = FILES.find(({ state }) => state?.path === `/etc/pve/${path}`);
  if (entry?.state) return entry.isOneOperation ? undefined : stateMerge(entry.state);
  return SECTION_FILES.test(path) ? sectionMerge(path) : FORMATS.find(([pattern]) => pattern.test(path))?.[1];
}

const SECTION_FILES =
  /^(?:storage|jobs|(?:tailmox-)?replication|tailmox-thin-storages|domains|status|(?:priv\/)?notifications|priv\/acme\/plugins|ha\/(?:resources|groups|rules)|(?:mapping|sdn|virtual-guest)\/[\w-]+)\.cfg$|^virtual-guest\/cpu-models\.conf$/;

const FORMATS: readonly (readonly [RegExp, TextMerge])[] = [
  [/^user\.cfg$/, mergeUsers],
  [/^priv\/token\.cfg$/, mergeSecrets],
  [/^priv\/shadow\.cfg$/, mergePasswords],
  [/^priv\/tfa\.cfg$/, mergeSecondFactors],
  [/^priv\/authorized_keys$/, mergeAuthorizedKeys],
  [/^priv\/known_hosts$/, mergeLineSets],
  [/^(?:datacenter\.cfg|vzdump\.conf|nodes\/[^/]+\/config)$/, mergeSettings],
  [/\.fw$/, mergeFirewall],
  [new RegExp(`^${USED_VMIDS}$`), ({ lost, current }) => withUsedVmids(current, lost)],
];
