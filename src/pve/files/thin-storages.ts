/**
 * A disk on LVM-thin may be replicated to a node that lacks its storage, and is then kept in another one there. An alias
 * records that for the disk's volume. The features' name keeps the ID of the first storage, and the volume's ID is
 * rewritten whenever a configuration is written for a node. Aliases outlive their jobs, as versions and saved data do.
 */

import type { Reader } from "../../host/host.ts";
import { THIN_PREFIX } from "../../storage/volume-names.ts";
import { isOn, listOf, parseSections, type Section, setting } from "./section-file.ts";

export const ALIASES_FILE = "/etc/pve/tailmox-thin-storages.cfg";

export interface Alias {
  /** Such as "vm-100-disk-0". */
  readonly lv: string;
  /** The storage in the features' name. */
  readonly storage: string;
  /** The storage that has the volume on each node. A node that is not listed uses `storage`. */
  readonly nodes: ReadonlyMap<string, string>;
}

/** An entry of storage.cfg, with the aliases that name it. */
export interface Storage extends Section {
  readonly aliases?: readonly Alias[];
}

export function isThinStorage(storage: Section | undefined): boolean {
  return storage?.type === "lvmthin" && !isOn(storage, "shared");
}

/** The features' name of a volume on such a storage. */
export function thinNameOf(storage: Storage, lv: string): string {
  return `${THIN_PREFIX}${storage.aliases?.find((one) => one.lv === lv)?.storage ?? storage.id}/${lv}`;
}

/** Adds the aliases to the entries of storage.cfg. */
export async function readAliases(reader: Reader, storages: readonly Section[]): Promise<readonly Storage[]> {
  return storages.some(isThinStorage) ? withAliases(storages, await reader.text(ALIASES_FILE)) : storages;
}

/** The same for a text that was read already. */
export function withAliases(storages: readonly Section[], text = ""): readonly Storage[] {
  const all = parseSections(text).map(parseAlias);
  if (all.length === 0) return storages;
  return storages.map((storage) => ({
    ...storage,
    aliases: all.filter((alias) => isThinStorage(storage) && storagesOf(alias).includes(storage.id)),
  }));
}

export function aliasesIn(storages: readonly Storage[]): Alias[] {
  return [...new Set(storages.flatMap(({ aliases = [] }) => aliases))];
}

export function storagesOf({ storage, nodes }: Alias): string[] {
  return [storage, ...nodes.values()];
}

/**
 * Translates a storage's ID between a node and the features' name of the volume. The two storages change places, so this is
 * its own inverse, and no two volumes of a node can get one name.
 */
export function counterpartOf({ storage, nodes }: Alias, node: string, id: string): string {
  const here = nodes.get(node) ?? storage;
  return id === here ? storage : id === storage ? here : id;
}

/** Whether a volume has taken the features' name of another one among `volids`, the volumes of a guest on `node`. */
export function isNamesake(
  storage: Storage | undefined,
  lv: string,
  node: string,
  volids: readonly string[],
): boolean {
  const here = storage?.aliases?.find((one) => one.lv === lv)?.nodes.get(node);
  return here !== storage?.id && volids.includes(`${here}:${lv}`);
}

function parseAlias(section: Section): Alias {
  const pairs = listOf(setting(section, "nodes")).map((pair) => pair.split("="));
  const nodes = new Map(pairs.map(([node = "", storage = ""]) => [node, storage]));
  return { lv: section.id, storage: setting(section, "storage") ?? "", nodes };
}

export function formatAlias({ lv, storage, nodes }: Alias): Section {
  const settings = { storage, nodes: [...nodes].map((pair) => pair.join("=")).join() };
  return { type: "volume", id: lv, settings: Object.entries(settings) };
}
