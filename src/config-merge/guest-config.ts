import { unix } from "../host/unix-text.ts";
import { parseGuestConfig, volumeRole, volumesOf } from "../pve/guests/config.ts";
import { isSameGuest } from "../pve/guests/identity.ts";
import { isSameApartFromMeta, uidOf, withMeta } from "../pve/guests/uid.ts";
import { keyIs } from "../pve/traits/config-keys.ts";
import { blocksOf, linesOf, mergeBlocks, mergeSettings, settingKey } from "./lines.ts";
import {
  existsInAll,
  keepCurrent,
  mapVersions,
  mergeValue,
  type TextMerge,
  type Versions,
} from "./three-way.ts";

/** Merges a guest's settings by key, and its snapshots by name. */
export const mergeGuestConfig: TextMerge = (texts, onConflict) => {
  if (
    texts.base === "" ||
    isReplaced(texts.base, texts.lost) !== isReplaced(texts.base, texts.current) ||
    isReplaced(texts.lost, texts.current)
  )
    return keepCurrent(texts, "the whole guest", onConflict);
  const merged = mergeBlocks(texts, (blocks, heading) => {
    if (PENDING.test(heading))
      return mergeSettings(
        mapVersions(blocks, (block) => block ?? `[${heading}]\n`),
        onConflict,
      );
    if (existsInAll(blocks)) return mergeSettings(blocks, onConflict);
    return keepCurrent(blocks, `[${heading}]`, onConflict);
  });
  return isConsistent(merged) || !isConsistent(texts.current)
    ? merged
    : keepCurrent(texts, "disks and snapshots", onConflict);
};

const PENDING = /^(?:pve:)?pending$/i;

/** Whether the VMID now belongs to another VM. Unlike a name or a MAC address, the UUID is not something that people edit. */
function isReplaced(before: string, after: string): boolean {
  const [one, other] = [before, after].map(
    (text) => /uuid=[\w-]+/.exec(parseGuestConfig(text).settings.get("smbios1") ?? "")?.[0],
  );
  return one !== undefined && other !== undefined && one !== other;
}

/** Changes that are each valid can add up to a disk that is attached twice, or to a snapshot whose parent is gone. */
function isConsistent(text: string): boolean {
  const config = parseGuestConfig(text);
  const disks = volumesOf(config).flatMap(({ volid, isCdrom }) => (isCdrom ? [] : volid));
  const parents = [config.settings, ...config.sections.values()].flatMap((one) => one.get("parent") ?? []);
  return new Set(disks).size === disks.length && parents.every((name) => config.sections.has(name));
}

/**
 * The versions of a guest's configuration with the same uid in each, so that one which Proxmox has assigned or dropped
 * during the split is no change to merge. If both sides have assigned one, that of `current` stays.
 */
export function withOneUid(texts: Versions<string | undefined>): Versions<string | undefined> {
  if (!texts.lost || !texts.current) {
    const remaining = texts.lost ?? texts.current;
    return isSameApartFromMeta(texts.base, remaining) ? { ...texts, base: remaining } : texts;
  }
  const configs = mapVersions(texts, (text) => parseGuestConfig(text ?? ""));
  const metas = mapVersions(configs, (one) => uidOf(one) && one.settings.get("meta"));
  const { base, lost = base, current = base } = metas;
  const meta = mergeValue({ base, lost, current }, () => current);
  const areAssigned = base === undefined && lost !== undefined && current !== undefined;
  if (meta === undefined || !(areAssigned || isSameGuest(configs.lost, configs.current))) return texts;
  return mapVersions(texts, (text) => text && withMeta(text, meta));
}

/**
 * Drops a lock that a backup or a migration took during the split. The task may have ended since, and nothing would
 * remove the lock again. Other locks stay, because they mark a guest that is hibernated or only partly changed.
 */
export function withoutTaskLock(lost: string, base: string | undefined): string {
  return lost.replace(unix(/^lock: (?:backup|migrate)\n/m), (line) => (base?.includes(line) ? line : ""));
}

/** Only the settings that do not describe the data on one node: no disks, snapshots, saved memory or lock. */
export function withoutData(text: string): string {
  const isOfData = (key: string) => volumeRole(key) !== undefined || keyIs(key, "ofData");
  return linesOf(blocksOf(text).get("") ?? "")
    .filter((line) => !isOfData(settingKey(line)))
    .join("");
}
