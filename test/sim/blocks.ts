import { bytesOfWrite, HOLE, type Volume } from "./volumes.ts";

/*
 * Where the data of a volume lies. `data` has the content of each block, and this has the space that it takes. Volumes
 * have a block in common only through a snapshot or a clone, so equal content alone saves nothing.
 */

export interface Block {
  readonly bytes: number;
  /** The last count that has included it. */
  counted: number;
}

/** A volume, or a snapshot on ZFS. */
export type Stored = Pick<Volume, "origin"> & { readonly data: readonly string[] };
/** A hole has no block. */
export type Blocks = readonly (Block | undefined)[];
export type Change = readonly [index: number, write: string];

interface Layout {
  readonly data: readonly string[];
  readonly blocks: Blocks;
}

const layouts = new WeakMap<Stored, Layout>();
const EMPTY: Layout = { data: [], blocks: [] };

const newBlock = (write: string) => (write === HOLE ? undefined : { bytes: bytesOfWrite(write), counted: 0 });

/** Tests assign `data` directly. Whatever has appeared there since the last look counts as newly written. */
function layoutOf(stored: Stored): Layout {
  const { data, origin } = stored;
  const last = layouts.get(stored);
  if (last?.data === data) return last;
  const known = last ?? (origin ? layoutOf(origin) : EMPTY);
  const layout = known.data === data ? known : { data, blocks: followed(known, data) };
  layouts.set(stored, layout);
  return layout;
}

function followed(known: Layout, data: readonly string[]): Blocks {
  const moved = new Map<string, Block | undefined>();
  for (const [at, write] of known.data.entries()) if (data[at] !== write) moved.set(write, known.blocks[at]);
  return data.map((write, at) => {
    if (known.data[at] === write) return known.blocks[at];
    const block = moved.get(write) ?? newBlock(write);
    moved.delete(write);
    return block;
  });
}

export const blocksOf = (stored: Stored | undefined): Blocks => (stored ? layoutOf(stored) : EMPTY).blocks;

/** Makes `copy` a snapshot or a clone of `origin`. */
export function shareBlocks<T extends Stored>(copy: T, origin: Stored): T {
  return setLayout(copy, layoutOf(origin));
}

function setLayout<T extends Stored>(stored: T, layout: Layout): T {
  layouts.set(stored, layout);
  return Object.assign(stored, { data: layout.data });
}

/** For volumes that were saved without their layout. */
export function shareEqualBlocks(all: readonly Stored[]): void {
  const byContent = new Map(
    all.flatMap(({ data }) => data.map((write) => [write, newBlock(write)] as const)),
  );
  for (const one of all) setLayout(one, { data: one.data, blocks: one.data.map((at) => byContent.get(at)) });
}

/** Each write takes a new block, even if its content was there already. `HOLE` discards. */
export function writeBlocks(volume: Volume, changes: readonly Change[]): void {
  if (changes.length === 0) return;
  const before = layoutOf(volume);
  const [data, blocks] = [[...before.data], [...before.blocks]];
  for (const [at, write] of changes) [data[at], blocks[at]] = [write, newBlock(write)];
  const length = data.findLastIndex(Boolean) + 1;
  setLayout(volume, {
    data: Array.from({ length }, (_, at) => data[at] ?? HOLE),
    blocks: Array.from({ length }, (_, at) => blocks[at]),
  });
}

/** The positions at which `stored` has a block of its own, although `base` has the same content. */
export function rewrittenIn(stored: Stored, base: Stored | undefined): number[] {
  const [ours, theirs] = [blocksOf(stored), blocksOf(base)];
  return stored.data.flatMap((write, at) => (write === base?.data[at] && ours[at] !== theirs[at] ? at : []));
}

/** Stops before the first write after which `fits` would be false, and returns the number of those before it. */
export function writeWhile(volume: Volume, changes: readonly Change[], fits: () => boolean): number {
  const attempt = (some: readonly Change[]) => {
    const before = layoutOf(volume);
    writeBlocks(volume, some);
    if (fits()) return true;
    setLayout(volume, before);
    return false;
  };
  return attempt(changes) ? changes.length : changes.findIndex((one) => !attempt([one]));
}

/** The medium changes a block silently, for each of `all` that shares it with `volume`. */
export function rotBlock(all: Iterable<Volume>, volume: Stored, at: number): void {
  const block = blocksOf(volume)[at];
  for (const one of [...all].flatMap((other) => [other, ...other.snapshots])) {
    const { data, blocks } = layoutOf(one);
    if (block && blocks[at] === block) setLayout(one, { data: data.with(at, `rotten ${data[at]}`), blocks });
  }
}

let counts = 0;

/** The space that would be freed by deleting `some`, while `others` stay. */
export function bytesOnlyIn(some: readonly Stored[], others: readonly (Stored | undefined)[] = []): number {
  const count = ++counts;
  const add = (all: readonly (Stored | undefined)[]) => {
    let bytes = 0;
    for (const one of all)
      for (const block of blocksOf(one)) {
        if (!block || block.counted === count) continue;
        block.counted = count;
        bytes += block.bytes;
      }
    return bytes;
  };
  add(others);
  return add(some);
}

/** The size of the ranges in which two volumes do not have the same block, holes included. */
export function unsharedBytes(one: Stored, other: Stored | undefined): number {
  const [ours, theirs] = [blocksOf(one), blocksOf(other)];
  let bytes = 0;
  for (let at = 0; at < Math.max(ours.length, theirs.length); at++)
    if (ours[at] !== theirs[at]) bytes += (ours[at] ?? theirs[at])?.bytes ?? 0;
  return bytes;
}

const totals = new WeakMap<object, { readonly all: readonly Blocks[]; readonly bytes: number }>();

/** The space that these take together. Services ask all the time, so the last answer is kept under `key`. */
export function totalBytes(key: object, stored: readonly Stored[]): number {
  const [all, last] = [stored.map(blocksOf), totals.get(key)];
  if (last?.all.length === all.length && all.every((one, at) => one === last.all[at])) return last.bytes;
  const bytes = bytesOnlyIn(stored);
  totals.set(key, { all, bytes });
  return bytes;
}
