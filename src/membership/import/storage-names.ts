import type { Section } from "../../pve/files/section-file.ts";

/** The id that a storage has in the cluster, by the one that it had on the joiner. */
export type StorageIds = ReadonlyMap<string, string>;

/**
 * Every setting by which Proxmox names a storage, in guests with their snapshots and pending changes, in jobs, in
 * storage.cfg and in /etc/vzdump.conf; and what stands before the name in one part of its value. Names of volumes go on
 * behind a colon. Source: docs/facts/proxmox.md#storage-names.
 */
const SETTINGS: readonly (readonly [setting: RegExp, name: RegExp])[] = [
  [/^(?:storage|vmstatestorage)$/, /^()([a-z][\w.-]*)$/i],
  [/^fleecing$/, /^(storage=)([a-z][\w.-]*)$/i],
  [/^cicustom$/, /^((?:meta|network|user|vendor)=)([a-z][\w.-]*)(?=:)/i],
  [
    /^(?:(?:ide|sata|scsi|virtio|efidisk|tpmstate|mp|unused)\d+|cdrom|rootfs|vmstate|hookscript|base)$/,
    /^((?:file=|volume=)?)([a-z][\w.-]*)(?=:)/i,
  ],
  [/^fleecing-images$/, /^()([a-z][\w.-]*)(?=:)/i],
];

/** A guest's configuration, or /etc/vzdump.conf, with its storages' new ids; descriptions are not looked at. */
export function withStorageIds(text: string, ids: StorageIds): string {
  return text.replace(
    /^([a-z][\w-]*)(:[ \t]*)(.*)$/gm,
    (_, key: string, gap: string, value: string) => `${key}${gap}${renamed(key, value, ids)}`,
  );
}

/** The same for an entry of jobs.cfg or storage.cfg. */
export function withStorageIdsIn(section: Section, ids: StorageIds): Section {
  const settings = section.settings.map(([key, value]): [string, string] => [key, renamed(key, value, ids)]);
  return { ...section, settings };
}

/** The storages that an entry cannot do without. */
export function storagesNamedIn(section: Section): string[] {
  return section.settings.flatMap(([key, value]) => {
    const name = SETTINGS.find(([setting]) => setting.test(key))?.[1];
    return name === undefined ? [] : value.split(",").flatMap((part) => name.exec(part)?.[2] ?? []);
  });
}

function renamed(key: string, value: string, ids: StorageIds): string {
  const name = SETTINGS.find(([setting]) => setting.test(key))?.[1];
  if (name === undefined) return value;
  const parts = value.split(/([,;])/);
  return parts
    .map((part) => part.replace(name, (_, before: string, id: string) => `${before}${ids.get(id) ?? id}`))
    .join("");
}
