/**
 * Translates between the features' names, such as "lvmthin:local-lvm/vm-100-disk-0", and the logical volumes of one node.
 * Whatever is named after a disk is in that disk's pool, which an alias may put into another storage than its name says.
 * A twin's alias also changes the volume's name, so the name for an LVM command never comes from the features' name.
 */

import { basename, dirname } from "node:path/posix";
import { UserError } from "../../errors.ts";
import type { Reader } from "../../host/host.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { parseSections } from "../../pve/files/section-file.ts";
import {
  type Alias,
  aliasesIn,
  diskOfAlias,
  diskOfVolid,
  isThinStorage,
  placeOn,
  readAliases,
  type Storage,
  translatorFor,
  withPlace,
} from "../../pve/files/thin-storages.ts";
import { parseGuestConfig, volumesOf } from "../../pve/guests/config.ts";
import { configPath } from "../../pve/guests/guest.ts";
import { ownerOfVolume, volumeName } from "../../pve/guests/storage.ts";
import { substituteFor, thinPoolIn, thinStoragesOn } from "../../pve/guests/storage-on-node.ts";
import { isNodeName, readNodeName } from "../../pve/node.ts";
import { findLv, type Lv, listThin, type ThinListing, type ThinPool } from "../../storage-tools/lvm/list.ts";
import { isThin, shownName, THIN_PREFIX } from "../../storage-tools/volume-names.ts";
import type { Scope } from "../volume.ts";

export interface ThinNode {
  readonly name: string;
  /** If it has only the volumes of this guest. Whatever depends on the others has to read the node again. */
  readonly onlyGuest?: string | undefined;
  readonly storages: readonly Storage[];
  /** By "lvmthin:STORAGE". A storage that only other nodes have is listed with the pool that takes its replicas here. */
  readonly pools: ReadonlyMap<string, ThinPool>;
  /** All thin volumes and snapshots in the node's storages, by "lvmthin:STORAGE/LV". */
  readonly volumes: ReadonlyMap<string, Lv>;
  /** The name that a volume has in LVM, or has to get. */
  lvNameOf(name: string): string;
  /** Whether a volume belongs in the pool that has this one. */
  isPlaceOf(name: string, lv: Pick<Lv, "vg" | "pool">): boolean;
  /** Where a volume is, or has to be created. Throws E_COPY_STORAGE if the node has no pool for it. */
  placeOf(name: string): { readonly vg: string; readonly pool: string; readonly lv: string };
}

/** It starts no program on a node without an LVM-thin storage. Throws if /etc/pve or LVM cannot be read. */
export async function readThin(node: Reader, onlyGuest?: string): Promise<ThinNode> {
  const sections = parseSections((await readPveFile(node, "/etc/pve/storage.cfg")) ?? "");
  const storages = await readAliases(node, sections);
  const name = isNodeName(node.name) || !storages.some(isThinStorage) ? node.name : await readNodeName(node);
  const listing =
    thinStoragesOn(storages, name).length > 0 ? await listThin(node, onlyGuest) : { pools: [], lvs: [] };
  const disks = [...Map.groupBy(aliasesIn(storages), diskOfAlias)];
  const aliases = disks.map(([disk, own]) => followMove(node, name, disk, own, storages, listing));
  return { ...thinNodeOf(name, storages, listing, (await Promise.all(aliases)).flat()), onlyGuest };
}

/** Throws E_TAKEOVER if the node lacks one of the scope's `pools`, whose volumes would seem to be gone. */
export async function readScope(node: Reader, { pools = [] }: Scope): Promise<ThinNode> {
  const thin = await readThin(node);
  const absent = pools.find((pool) => isThin(pool) && !thin.pools.has(pool));
  if (absent === undefined) return thin;
  throw new UserError(
    "E_TAKEOVER",
    `${node.name} does not have the thin pool of the storage ${shownName(absent)}`,
    {
      likely: "the disk with its volume group is missing",
      fix: `on ${node.name}: pvesm status; lvs`,
    },
  );
}

/** A disk may have been moved or created under another ID of its aliases, which only the next sync records. */
async function followMove(
  reader: Reader,
  node: string,
  disk: string,
  aliases: readonly Alias[],
  storages: readonly Storage[],
  { lvs }: ThinListing,
): Promise<readonly Alias[]> {
  const recorded = placeOn(aliases, disk, node) ?? disk;
  const names = new Set([volumeName(disk), ...aliases.map(({ lv }) => lv)]);
  const others = thinStoragesOn(storages, node)
    .flatMap((one) =>
      [...names].flatMap((name) => (findLv(lvs, { ...thinPoolIn(one), name }) ? `${one.id}:${name}` : [])),
    )
    .filter((volid) => volid !== recorded && diskOfVolid(storages, volid) === disk);
  if (others.length === 0) return aliases;
  const paths = (["qm", "pct"] as const).map((tool) =>
    configPath({ id: ownerOfVolume(disk) ?? "", tool }, node),
  );
  const texts = await Promise.all(paths.map((path) => readPveFile(reader, path)));
  const volids = volumesOf(parseGuestConfig(texts.join(""))).map(({ volid }) => volid);
  const used = [recorded, ...others].find((volid) => volids.includes(volid)) ?? recorded;
  return used === recorded ? aliases : withPlace(aliases, disk, node, used);
}

/** The same from what has been read already. */
export function thinNodeOf(
  node: string,
  storages: readonly Storage[],
  listing: ThinListing,
  aliases = aliasesIn(storages),
): ThinNode {
  const own = new Map<string, ThinPool>();
  for (const storage of thinStoragesOn(storages, node)) {
    const pool = findLv(listing.pools, thinPoolIn(storage));
    if (pool) own.set(storage.id, pool);
  }
  const translate = translatorFor(aliases, node);
  const locate = (name: string) =>
    translate({ storage: dirname(name).slice(THIN_PREFIX.length), lv: basename(name) });
  const pools = storages.filter(isThinStorage).flatMap((storage) => {
    const pool = own.get(storage.id) ?? own.get(substituteFor(storages, storage, node)?.id ?? "");
    return pool ? [[`${THIN_PREFIX}${storage.id}`, pool] as const] : [];
  });
  const volumes = [...own].flatMap(([id, pool]) =>
    listing.lvs
      .filter((lv) => lv.vg === pool.vg && lv.pool === pool.name)
      .map((lv) => {
        const named = translate({ storage: id, lv: lv.name });
        return [`${THIN_PREFIX}${named.storage}/${named.lv}`, lv] as const;
      }),
  );
  return {
    name: node,
    storages,
    pools: new Map(pools),
    volumes: new Map(volumes),
    lvNameOf: (name) => locate(name).lv,
    isPlaceOf(name, lv) {
      const pool = own.get(locate(name).storage);
      return pool?.vg === lv.vg && pool.name === lv.pool;
    },
    placeOf(name) {
      const { storage: id, lv } = locate(name);
      const pool = own.get(id);
      if (pool) return { vg: pool.vg, pool: pool.name, lv };
      throw new UserError("E_COPY_STORAGE", `${node} does not have the LVM-thin storage "${id}" for ${lv}`, {
        likely: "its thin pool is missing, or the storage is restricted to other nodes",
        fix: `on ${node}, run: pvesm status`,
      });
    },
  };
}
