import type { Host } from "../../host/host.ts";
import { unix } from "../../host/unix-text.ts";
import type { Section } from "../files/section-file.ts";
import { volumeRole } from "./config.ts";

/** Maps the ID of each storage on the joining host to its ID in the cluster. */
export type StorageIds = ReadonlyMap<string, string>;

const IN_VOLUME = /^((?:file=|volume=)?)([a-z][\w.-]*)(?=:)/i;

/**
 * The settings other than a guest's volumes that name a storage: in guest configurations, jobs, storage.cfg and
 * /etc/vzdump.conf. Each has a pattern that matches one part of the value as a prefix and the storage's ID
 * (docs/dev/facts/proxmox.md#storage-names).
 */
const SETTINGS: readonly (readonly [setting: RegExp, name: RegExp])[] = [
  [/^(?:storage|vmstatestorage)$/, /^()([a-z][\w.-]*)$/i],
  [/^fleecing$/, /^(storage=)([a-z][\w.-]*)$/i],
  [/^cicustom$/, /^((?:meta|network|user|vendor)=)([a-z][\w.-]*)(?=:)/i],
  [/^(?:hookscript|base)$/, IN_VOLUME],
  [/^fleecing-images$/, /^()([a-z][\w.-]*)(?=:)/i],
];

/** Replaces the storage IDs in a guest's configuration or in /etc/vzdump.conf. Descriptions are left alone. */
export function withStorageIds(text: string, ids: StorageIds): string {
  return text.replace(
    unix(/^([a-z][\w-]*)(:[ \t\v\f\r]*)(?=\S)(.*\S)/gm),
    (_, key: string, gap: string, value: string) => `${key}${gap}${renamed(key, value, ids)}`,
  );
}

/** The host's backup defaults are outside /etc/pve, and may name a storage that was renamed. */
export async function renameInBackupDefaults(host: Host, storages: StorageIds): Promise<void> {
  const text = (await host.text(VZDUMP_CONF)) ?? "";
  const renamed = withStorageIds(text, storages);
  if (renamed === text) return;
  const change = { what: `update the renamed storages in ${VZDUMP_CONF}`, undo: "edit it" };
  await host.change(change, (writer) => writer.write(VZDUMP_CONF, renamed, 0o644));
}

export const VZDUMP_CONF = "/etc/vzdump.conf";

/** Replaces the storage IDs in an entry of jobs.cfg or storage.cfg. */
export function withStorageIdsIn(section: Section, ids: StorageIds): Section {
  const settings = section.settings.map(([key, value]): [string, string] => [key, renamed(key, value, ids)]);
  return { ...section, settings };
}

/** The storages that an entry depends on. */
export function storagesNamedIn(section: Pick<Section, "settings">): string[] {
  return section.settings.flatMap(([key, value]) => {
    const name = namePattern(key);
    return name === undefined ? [] : value.split(",").flatMap((part) => name.exec(part)?.[2] ?? []);
  });
}

function namePattern(key: string): RegExp | undefined {
  return volumeRole(key) ? IN_VOLUME : SETTINGS.find(([setting]) => setting.test(key))?.[1];
}

function renamed(key: string, value: string, ids: StorageIds): string {
  const name = namePattern(key);
  if (name === undefined) return value;
  const parts = value.split(/([,;])/);
  return parts
    .map((part) => part.replace(name, (_, before: string, id: string) => `${before}${ids.get(id) ?? id}`))
    .join("");
}
