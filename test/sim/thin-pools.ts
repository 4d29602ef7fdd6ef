import { basename, dirname } from "node:path/posix";
import { parseSections, putSections, setting } from "../../src/pve/files/section-file.ts";
import { bytesOnlyIn, shareBlocks, totalBytes } from "./blocks.ts";
import { isEnabledOn, STORAGES, sectionOf } from "./storage-config.ts";
import { Exit, type LvState, type SimNode, type ThinPool, type Volume, type World } from "./world.ts";

/* Thin pools and their volumes, which are in `SimNode.volumes` as "GROUP/NAME". Source: docs/dev/facts/lvm-thin.md. */

/** The installer's volume group. */
export const GROUP = "pve";
export const DEFAULT_POOL = `${GROUP}/data`;
export const DISK_BYTES = 2 ** 30;
/** What each volume takes of its pool's metadata. */
const METADATA_BYTES = 8_192;
export const EXTENT_BYTES = 4 * 2 ** 20;
const [LONGEST_NAME, LONGEST_PATH] = [127, 125];

export type Lv = Volume & { size: number; readonly lv: LvState };

interface ThinStorage extends Partial<Pick<ThinPool, "chunkBytes" | "zeroes" | "dataBytes">> {
  readonly id?: string;
  readonly group?: string;
  readonly pool?: string;
  /** The default is all nodes. */
  readonly nodes?: readonly string[];
}

/** Adds a storage and its pools, or replaces the one with this ID. The defaults are the installer's. */
export function addThinStorage(world: World, storage: ThinStorage = {}): void {
  const { id = "local-lvm", group = GROUP, pool = "data", nodes, ...properties } = storage;
  const settings = Object.entries({
    ...{ thinpool: pool, vgname: group, content: "images,rootdir" },
    ...(nodes && { nodes: nodes.join(",") }),
  });
  for (const node of world.nodes) {
    const before = node.read(STORAGES) ?? "";
    const after = putSections(before, [{ type: "lvmthin", id, settings }]);
    if (after !== before && node.canWrite) node.write(STORAGES, after);
    if (nodes?.includes(node.name) !== false) addThinPool(node, `${group}/${pool}`, properties);
  }
}

export function addThinPool(node: SimNode, path: string, properties: Partial<ThinPool> = {}): void {
  node.thinPools.set(path, {
    ...{ dataBytes: 2 ** 40, metadataBytes: 2 ** 33, chunkBytes: 65_536, zeroes: true },
    ...{ otherData: 0, otherMetadata: 0, sentBytes: 0, isReserved: false, snapshotCount: 0 },
    ...properties,
  });
}

/** The pool of a storage as "GROUP/POOL", or undefined if it is of another type. Tests need not define local-lvm. */
export function thinPoolOf(node: SimNode, storage: string): string | undefined {
  const section = sectionOf(node, storage);
  if (!section) return storage === "local-lvm" ? DEFAULT_POOL : undefined;
  if (section.type !== "lvmthin") return undefined;
  return `${setting(section, "vgname") ?? GROUP}/${setting(section, "thinpool") ?? "data"}`;
}

export function thinStoragesOn(node: SimNode): string[] {
  return parseSections(node.read(STORAGES) ?? "").flatMap(({ type, id }) =>
    type === "lvmthin" && isEnabledOn(node, id) ? id : [],
  );
}

export function thinPoolOn(node: SimNode, path = DEFAULT_POOL): ThinPool {
  const pool = node.thinPools.get(path);
  if (!pool) throw new Exit(`  Failed to find logical volume "${path}"`, 5);
  return pool;
}

export function isLv(node: SimNode, path: string): boolean {
  return (
    path.startsWith(`${GROUP}/`) || [...node.thinPools.keys()].some((pool) => dirname(pool) === dirname(path))
  );
}

export function lvsOn(node: SimNode): string[] {
  return [...node.volumes.keys()].filter((path) => isLv(node, path)).sort();
}

/** A volume that a test has put there by itself becomes an ordinary disk. */
export function lvOn(node: SimNode, path: string): Lv {
  const volume = node.volumes.get(path);
  if (!volume) throw new Exit(`  Failed to find logical volume "${path}"`, 5);
  return isComplete(volume)
    ? volume
    : Object.assign(volume, { size: volume.size ?? DISK_BYTES, lv: volume.lv ?? newState(node, path) });
}

const isComplete = (volume: Volume): volume is Lv => volume.size !== undefined && volume.lv !== undefined;

function newState(node: SimNode, path: string): LvState {
  const ids = [...node.volumes.values()].map(({ lv }) => lv?.thinId ?? 0);
  return {
    pool: [...node.thinPools.keys()].find((pool) => dirname(pool) === dirname(path)) ?? DEFAULT_POOL,
    uuid: `lv-${node.world.nextSerial()}`,
    // The ID of the newest volume is used again after its removal.
    thinId: Math.max(0, ...ids) + 1,
    createdSeconds: node.world.seconds,
    ...{ tags: [], isActive: true, isReadOnly: false, skipsActivation: false, users: new Set() },
  };
}

function assertFreeName(node: SimNode, path: string): void {
  const [group, name] = [dirname(path), basename(path)];
  const isReserved =
    /^(?:snapshot|pvmove)|_(?:[ctv]data|[ctri]meta|[mr]image|mlog|pmspare|vorigin|w?corig|cpool|cvol|iorig)/.test(
      name,
    );
  // The device mapper doubles each hyphen. LVM notices that only when it activates the volume.
  const isLong = path.length > LONGEST_PATH || path.replaceAll("-", "--").length > LONGEST_NAME;
  if (!/^[\w+.][\w+.-]*$/.test(name) || isReserved || isLong)
    throw new Exit(`  Logical volume name "${name}" is invalid.`, 3);
  if (node.volumes.has(path) || node.thinPools.has(path))
    throw new Exit(`  Logical Volume "${name}" already exists in volume group "${group}"`, 5);
}

type LvOptions = Partial<LvState & Pick<Lv, "data" | "size">>;

export function createLv(node: SimNode, path: string, options: LvOptions = {}): Lv {
  const { data = ["empty"], size = DISK_BYTES, ...state } = options;
  assertFreeName(node, path);
  const volume = {
    data,
    size: Math.ceil(size / EXTENT_BYTES) * EXTENT_BYTES,
    snapshots: [],
    lv: { ...newState(node, path), ...state },
  };
  assertWorks(node, volume.lv.pool);
  if (isFull(node, volume.lv.pool) || isRefused(node, volume.lv.pool))
    throw new Exit(
      `  Cannot create new thin volume, free space in thin pool ${volume.lv.pool} reached threshold.`,
      5,
    );
  node.volumes.set(path, volume);
  return volume;
}

/** By default, a snapshot is writable and inactive. It does not inherit tags. */
export function snapshotLv(node: SimNode, from: string, to: string, state: Partial<LvState> = {}): Lv {
  const origin = lvOn(node, from);
  const { data, size, lv } = origin;
  const usual = { pool: lv.pool, origin, isActive: false, skipsActivation: true };
  const snapshot = shareBlocks(createLv(node, to, { data, size, ...usual, ...state }), origin);
  const pool = node.thinPools.get(lv.pool);
  if (pool) pool.snapshotCount += 1;
  node.world.onThinSnapshot?.(node, from, to);
  return snapshot;
}

export function isOpen(node: SimNode, volume: Lv): boolean {
  for (const disks of node.running.values()) if (disks.includes(volume)) return true;
  if (node.trees.mountOf(volume)) return true;
  return volume.lv.users.size > 0 && [...volume.lv.users].some(({ isAlive }) => isAlive);
}

export function assertClosed(node: SimNode, path: string): void {
  if (isOpen(node, lvOn(node, path))) throw new Exit(`  Logical volume ${path} in use.`, 5);
}

function assertWorks(node: SimNode, pool: string): void {
  if (node.thinPools.get(pool)?.fault) throw new Exit(`  Failed to update pool ${pool}.`, 5);
}

export function removeLv(node: SimNode, path: string): void {
  assertClosed(node, path);
  const { pool } = lvOn(node, path).lv;
  assertWorks(node, pool);
  if (node.thinPools.has(pool)) node.notePeak(pool, usageOf(node, pool).data);
  node.volumes.delete(path);
}

/** LVM also renames a volume that is open. */
export function renameLv(node: SimNode, from: string, to: string): void {
  const volume = lvOn(node, from);
  assertFreeName(node, to);
  node.volumes.set(to, volume).delete(from);
}

const lvsIn = (node: SimNode, pool: string) =>
  [...node.volumes.values()].filter(({ lv }) => lv?.pool === pool);

/** The space that deleting these volumes would free. */
export function bytesOnlyInLvs(node: SimNode, paths: readonly string[]): number {
  const some: readonly Volume[] = paths.map((path) => lvOn(node, path));
  return bytesOnlyIn(
    some,
    [...node.volumes.values()].filter((one) => one.lv && !some.includes(one)),
  );
}

/** It exceeds the pool's size if something was put there without asking for space. */
export function usedBytesIn(node: SimNode, path = DEFAULT_POOL): number {
  const pool = thinPoolOn(node, path);
  return pool.otherData + totalBytes(pool, lvsIn(node, path));
}

/** The shares of a pool that are in use, from 0 to 1. */
export function usageOf(node: SimNode, path = DEFAULT_POOL) {
  const { dataBytes, metadataBytes, otherMetadata } = thinPoolOn(node, path);
  const volumes = lvsIn(node, path);
  return {
    data: Math.min(1, usedBytesIn(node, path) / dataBytes),
    metadata: Math.min(1, (otherMetadata + volumes.length * METADATA_BYTES) / metadataBytes),
  };
}

export function isFull(node: SimNode, path: string): boolean {
  return node.thinPools.has(path) && Object.values(usageOf(node, path)).includes(1);
}

/** The nodes on which a command runs with `--config activation/thin_pool_autoextend_threshold=100`. */
export const overridingThreshold = new WeakSet<SimNode>();

/** A file below this folder, named GROUP/POOL, has the name of the pool's metadata profile. */
export const ATTACHED_PROFILES = "/etc/lvm/attached-profiles";

export function thresholdIn(node: SimNode, profile: string | undefined): number {
  const files = [`/etc/lvm/profile/${profile}.profile`, "/etc/lvm/lvmlocal.conf", "/etc/lvm/lvm.conf"];
  const text = files.map((path) => node.read(path) ?? "").join("\n");
  return Number(/^[^#\n]*thin_pool_autoextend_threshold\s*=\s*(\d+)/m.exec(text)?.[1] ?? 100);
}

/** See docs/dev/facts/lvm-thin.md#refused-volumes. */
function isRefused(node: SimNode, path: string): boolean {
  const pool = node.thinPools.get(path);
  if (!pool) return false;
  const { data, metadata } = usageOf(node, path);
  if (metadata >= 1 - Math.min(0.25, 2 ** 22 / pool.metadataBytes)) return true;
  const percent = thresholdIn(node, node.read(`${ATTACHED_PROFILES}/${path}`));
  return !overridingThreshold.has(node) && 100 * Math.max(data, metadata) > percent;
}

/** Adds or deletes other data until these shares of the pool are in use. It stays so after a reboot. */
export function fillThinPool(
  node: SimNode,
  { data = 0, metadata = 0 }: { readonly data?: number; readonly metadata?: number },
  path = DEFAULT_POOL,
): void {
  const pool = Object.assign(thinPoolOn(node, path), { otherData: 0, otherMetadata: 0 });
  const used = usageOf(node, path);
  pool.otherData = Math.max(0, data - used.data) * pool.dataBytes;
  pool.otherMetadata = Math.max(0, metadata - used.metadata) * pool.metadataBytes;
}
