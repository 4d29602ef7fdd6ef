import { type Change, writeWhile } from "./blocks.ts";
import { POOL_BYTES, zfsPoolOf, zfsRoomIn, zfsSpaceOf } from "./pool-space.ts";
import { pausedGuests } from "./programs/guests.ts";
import { thinPoolOn, usageOf, usedBytesIn } from "./thin-pools.ts";
import { bytesOfWrite, HOLE, largeWrite, type SimNode, type Volume, type World } from "./world.ts";

/* What running guests do to their disks. Only the blocks of `blocksOfData` take part, and never those of `sim.write`. */

const BLOCKS_PER_DISK = 100;

/** The content of a disk that has this much data. */
export function blocksOfData(world: World, bytes: number, blockBytes = bytes / BLOCKS_PER_DISK): string[] {
  const count = Math.max(1, Math.round(bytes / blockBytes));
  return Array.from({ length: count }, () => newContent(world, bytes / count));
}

const newContent = (world: World, bytes: number) => largeWrite(`block ${world.nextSerial()}`, bytes);

export const isBlock = (write: string) => write.startsWith("block ");

interface Dice {
  rolls: number;
  /** The fraction of a block that the last call has left over, so that small shares add up. */
  readonly owed: Map<string, number>;
}

const dice = new WeakMap<World, Dice>();

/** Returns the same random blocks in each run of a test. */
function pickBlocks(
  world: World,
  key: string,
  { data }: Volume,
  share: number,
  { from = 0, within = 1 } = {},
): Change[] {
  const state = dice.get(world) ?? { rolls: 0, owed: new Map<string, number>() };
  dice.set(world, state);
  const all = [...data.entries()].filter(([, write]) => isBlock(write));
  const wanted = share * all.length + (state.owed.get(key) ?? 0);
  const count = Math.floor(wanted + 1e-9);
  state.owed.set(key, wanted - count);
  const left = all.slice(Math.floor(from * all.length), Math.ceil(within * all.length));
  const roll = () => Bun.hash.xxHash32(String(++state.rolls)) % left.length;
  return Array.from({ length: Math.min(count, left.length) }).flatMap(() => left.splice(roll(), 1));
}

/** Returns false if the pool was too full for some of the writes. */
export function writeAsGuest(node: SimNode, disk: Volume, changes: readonly Change[]): boolean {
  const [name] = [...node.volumes].find(([, one]) => one === disk) ?? [];
  if (name === undefined) return writeWhile(disk, changes, () => true) === changes.length;
  const pool = disk.lv?.pool ?? zfsPoolOf(node, name);
  const total = disk.lv
    ? thinPoolOn(node, pool).dataBytes
    : (node.zfsPools.get(pool)?.totalBytes ?? POOL_BYTES);
  const used = () => (disk.lv ? usedBytesIn(node, pool) : zfsSpaceOf(node, pool).used);
  const room = () => (disk.lv ? total - used() : zfsRoomIn(node, pool));
  const isDiscard = changes.every(([, write]) => write === HOLE);
  node.notePeak(pool, used() / total);
  // ZFS never overwrites in place, so a full pool also fails a write that would add nothing.
  const mayWrite = disk.lv ? usageOf(node, pool).metadata < 1 : isDiscard || room() > 0;
  const failed = changes.length - writeWhile(disk, changes, () => mayWrite && (isDiscard || room() >= 0));
  node.notePeak(pool, failed > 0 ? 1 : used() / total);
  node.recordOf(pool).failedWrites += failed;
  if (failed > 0) node.world.log.push(`${node.name}: (a write to ${name} fails, because ${pool} is full)`);
  return failed === 0;
}

function onDisks(world: World, id: string, changesOf: (disk: Volume, index: number) => Change[]): boolean {
  const unpaused = world.nodes.filter((node) => !node.remember(pausedGuests).has(id));
  return unpaused
    .flatMap((node) =>
      (node.running.get(id) ?? []).map((disk, at) => writeAsGuest(node, disk, changesOf(disk, at))),
    )
    .every(Boolean);
}

/**
 * The guest rewrites this share of its data, wherever it runs, but only between the shares `from` and `within`. No time passes, so
 * no service can react meanwhile. Returns false if a write has failed.
 */
export function overwrite(
  world: World,
  id: string,
  share: number,
  range: { from?: number; within?: number } = {},
): boolean {
  return onDisks(world, id, (disk, index) =>
    pickBlocks(world, `overwrite ${id} ${index}`, disk, share, range).map(([at, old]) => [
      at,
      newContent(world, bytesOfWrite(old)),
    ]),
  );
}

/** The guest deletes and trims this share of its data. */
export function discard(world: World, id: string, share: number): void {
  onDisks(world, id, (disk, index) =>
    pickBlocks(world, `discard ${id} ${index}`, disk, share).map(([at]) => [at, HOLE]),
  );
}

/** The guest adds data to its first disk, whose size is no limit. Returns false if a write has failed. */
export function grow(world: World, id: string, bytes: number): boolean {
  return onDisks(world, id, ({ data }, index) => {
    const usual = data.find(isBlock);
    const blocks = index === 0 ? blocksOfData(world, bytes, usual ? bytesOfWrite(usual) : undefined) : [];
    return blocks.map((write, at) => [data.length + at, write]);
  });
}
