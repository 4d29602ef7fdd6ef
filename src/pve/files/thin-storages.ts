/**
 * A disk on LVM-thin may be replicated to a node that lacks its storage, and is then kept in another one there. An alias
 * records that for the disk's volume. The features' name keeps the ID of the first storage, and the volume's ID is
 * rewritten whenever a configuration is written for a node. Aliases outlive their jobs, as versions and saved data do.
 *
 * Proxmox numbers a guest's disks separately in each volume group, so two of them may have one name. Such a twin also gets
 * another name wherever it is kept in another storage. The rule behind both is that a volume ID means the same disk on
 * every node (docs/dev/decisions.md#disks-with-equal-names).
 */

import type { Reader } from "../../host/host.ts";
import { THIN_PREFIX } from "../../storage-tools/volume-names.ts";
import { isOn, listOf, parseSections, type Section, setting } from "./section-file.ts";

export const ALIASES_FILE = "/etc/pve/tailmox-thin-storages.cfg";

export interface Alias {
  /** The volume's name on the listed nodes, such as "vm-100-disk-0", or "vm-100-disk-0-from-ssd" for a twin. */
  readonly lv: string;
  /** The storage in the features' name. */
  readonly storage: string;
  /** Only a twin's alias has this. It is the volume in the features' name. */
  readonly original?: string | undefined;
  /** The storage that has the volume on each node. A node that none of the disk's aliases lists uses `diskOfAlias`. */
  readonly nodes: ReadonlyMap<string, string>;
}

/** An entry of storage.cfg, with the aliases that apply to its volumes. */
export interface Storage extends Section {
  readonly aliases?: readonly Alias[];
}

export function isThinStorage(storage: Section | undefined): boolean {
  return storage?.type === "lvmthin" && !isOn(storage, "shared");
}

/** The features' name of a volume on such a storage. */
export function thinNameOf(storage: Storage, lv: string): string {
  const alias = storage.aliases?.find((one) => one.lv === lv);
  return `${THIN_PREFIX}${alias?.storage ?? storage.id}/${alias?.original ?? lv}`;
}

/** Adds the aliases to the entries of storage.cfg. */
export async function readAliases(reader: Reader, storages: readonly Section[]): Promise<readonly Storage[]> {
  return storages.some(isThinStorage) ? withAliases(storages, await reader.text(ALIASES_FILE)) : storages;
}

/** The same for a text that was read already. */
export function withAliases(storages: readonly Section[], text = ""): readonly Storage[] {
  const parsed = parseSections(text).map(parseAlias);
  // A build without twins may have given the ID of one to another disk. The two then stay apart.
  const isTaken = ({ storage, original }: Alias) =>
    parsed.some((one) => one.lv === original && one.storage !== storage && storagesOf(one).includes(storage));
  const all = parsed.map((one) => (one.original && isTaken(one) ? { ...one, original: undefined } : one));
  return all.length === 0 ? storages : storages.map((one) => ({ ...one, aliases: aliasesFor(one, all) }));
}

/** No other disk has a twin's name, so it is recognised in whichever storage Proxmox's migration has put it. */
function aliasesFor(storage: Section, all: readonly Alias[]): Alias[] {
  return isThinStorage(storage)
    ? all.filter((one) => one.original || storagesOf(one).includes(storage.id))
    : [];
}

export function aliasesIn(storages: readonly Storage[]): Alias[] {
  return [...new Set(storages.flatMap(({ aliases = [] }) => aliases))];
}

export function storagesOf({ storage, nodes }: Alias): string[] {
  return [storage, ...nodes.values()];
}

/** The volume ID in the features' name, which identifies a disk on all nodes. */
export function diskOfAlias({ storage, lv, original = lv }: Alias): string {
  return `${storage}:${original}`;
}

/** The same for any of the IDs that a disk has. */
export function diskOfVolid(storages: readonly Storage[], volid: string): string {
  const [id, lv] = volid.split(":");
  const alias = storages.find((one) => one.id === id)?.aliases?.find((one) => one.lv === lv);
  return alias ? diskOfAlias(alias) : volid;
}

/** A disk has at most two. Both list a node only while its volumes there are being renamed, and the first one decides. */
export function aliasesOfDisk(aliases: readonly Alias[], disk: string): Alias[] {
  return aliases
    .filter((one) => disk.endsWith(one.original ?? one.lv) && diskOfAlias(one) === disk)
    .sort((one, other) => Number(Boolean(one.original)) - Number(Boolean(other.original)));
}

/** The ID that is recorded for a disk on a node. */
export function placeOn(aliases: readonly Alias[], disk: string, node: string): string | undefined {
  const alias = aliasesOfDisk(aliases, disk).find(({ nodes }) => nodes.has(node));
  return alias && `${alias.nodes.get(node)}:${alias.lv}`;
}

/** Records another ID for a disk on a node. Unless that is `disk` itself, one of the disk's aliases must have its name. */
export function withPlace(aliases: readonly Alias[], disk: string, node: string, volid: string): Alias[] {
  const [id = "", lv] = volid.split(":");
  return aliases.map((alias) => {
    if (diskOfAlias(alias) !== disk) return alias;
    const nodes = new Map(alias.nodes);
    if (alias.lv === lv) nodes.set(node, id);
    else nodes.delete(node);
    return { ...alias, nodes };
  });
}

interface Place {
  readonly storage: string;
  readonly lv: string;
}

/**
 * Translates a volume, or whatever is named after it, between a node and the features' name. A disk's two IDs change
 * places, so this is its own inverse, and no two volumes of a node can get one name. While a disk's volumes are being
 * renamed, both of their names lead to the features' name.
 */
export function translatorFor(aliases: readonly Alias[], node: string): (place: Place) => Place {
  const listed = aliases.filter(({ nodes }) => nodes.has(node));
  const twins = listed.filter(
    (one) => one.original && placeOn(listed, diskOfAlias(one), node)?.startsWith(`${one.nodes.get(node)}:`),
  );
  const swaps = [...listed.filter(({ original }) => !original), ...twins].flatMap((alias) => {
    const here = { storage: alias.nodes.get(node) ?? alias.storage, lv: alias.lv };
    const named = { storage: alias.storage, lv: alias.original ?? alias.lv };
    return [[here, named] as const, [named, here] as const];
  });
  return (place) => {
    for (const [from, to] of swaps) {
      const lv = from.storage === place.storage ? renamedAfter(place.lv, from.lv, to.lv) : undefined;
      if (lv !== undefined) return { storage: to.storage, lv };
    }
    return place;
  };
}

/**
 * The name that follows from renaming a disk, for the disk itself, Proxmox's snapshots of it, its versions and its saved
 * data. Returns undefined for any other volume.
 */
export function renamedAfter(lv: string, from: string, to: string): string | undefined {
  const at = ["_", "-"].map((before) => `_${lv}_`.indexOf(`${before}${from}_`)).find((index) => index >= 0);
  return at === undefined ? undefined : lv.slice(0, at) + to + lv.slice(at + from.length);
}

/**
 * Whether a volume has taken an ID that another one among `volids`, the volumes of a guest on `node`, has on other nodes.
 * It has no features' name until that is resolved.
 */
export function isNamesake(
  storages: readonly Storage[],
  volid: string,
  node: string,
  volids: readonly string[],
): boolean {
  const disk = diskOfVolid(storages, volid);
  const all = volids.filter((one) => diskOfVolid(storages, one) === disk);
  if (all.every((one) => one === volid)) return false;
  const place = placeOn(aliasesIn(storages), disk, node) ?? disk;
  return volid !== (all.includes(place) ? place : all[0]);
}

function parseAlias(section: Section): Alias {
  const pairs = listOf(setting(section, "nodes")).map((pair) => pair.split("="));
  const nodes = new Map(pairs.map(([node = "", storage = ""]) => [node, storage]));
  const original = setting(section, "original");
  return { lv: section.id, storage: setting(section, "storage") ?? "", nodes, ...(original && { original }) };
}

export function formatAlias({ lv, storage, original, nodes }: Alias): Section {
  const listed = [...nodes].map((pair) => pair.join("=")).join();
  const settings = { storage, ...(original && { original }), nodes: listed };
  return { type: "volume", id: lv, settings: Object.entries(settings) };
}
