import { unix } from "../../host/unix-text.ts";
import { parseGuestConfig, volumeRole, volumesOf } from "../../pve/guests/config.ts";
import { keyIs } from "../../pve/traits/config-keys.ts";
import { blocksOf, linesOf, mergeBlocks, mergeSettings, settingKey } from "./lines.ts";
import { existsInAll, keepCurrent, mapVersions, type TextMerge } from "./three-way.ts";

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
