import { basename } from "node:path/posix";
import type { SimNode } from "./node.ts";
import { bytesOfWrite, HOLE, largeWrite, type Volume } from "./volumes.ts";

/*
 * The directories that guests take from a node, and their mirrors. A file system is an unchangeable map of its entries. A
 * volume has one write that names such a map, and one for each file, so its files follow every snapshot and clone, and
 * take space in the pool. A power failure loses none of them.
 */

export interface Inode {
  readonly type: "f" | "d";
  readonly number: number;
  readonly bytes: number;
  /** It stands for all of the file's bytes. */
  readonly content: string;
  /** As find prints them. */
  readonly modified: string;
  readonly changed: string;
  /** The write that holds it on a volume. */
  readonly block?: string;
}

/** By the path below the mount point, which itself is "". */
export type Entries = ReadonlyMap<string, Inode>;

/** A file system that is not on a simulated volume. */
export interface Disk {
  entries: Entries;
  totalBytes: number;
}

export interface Mount {
  readonly path: string;
  readonly source: Disk | Volume;
  readonly isReadOnly?: boolean;
}

export const parentOf = (path: string) => path.slice(0, Math.max(0, path.lastIndexOf("/")));
export const joined = (...parts: readonly string[]) => parts.filter(Boolean).join("/");
export const isWithin = (path: string, root: string) => root === "" || `${path}/`.startsWith(`${root}/`);

/** The entries in a directory and below it, by their path from there. */
export function entriesBelow(entries: Entries, root: string): Map<string, Inode> {
  const own = [...entries].filter(([path]) => isWithin(path, root));
  return new Map(own.map(([path, inode]) => [root === "" ? path : path.slice(root.length + 1), inode]));
}

export function bytesInTree(entries: Entries): number {
  const sizes = new Map(entries.values().map(({ number, bytes }) => [number, bytes]));
  return sizes.values().reduce((sum, bytes) => sum + bytes, 0);
}

const NEVER = "0.0000000000";
const DIRECTORY = { type: "d", bytes: 4096, content: "" } as const;
const EMPTY: Entries = new Map([["", { ...DIRECTORY, number: 2, modified: NEVER, changed: NEVER }]]);

/** It is apart from `World.nextSerial`, so that directories change nothing in what a seed of the histories plays. */
let serial = 2;

/** Changes a file system as the kernel does, with the times of the directories. */
export class Editor {
  readonly entries: Map<string, Inode>;

  constructor(
    before: Entries,
    private readonly nowMs: number,
  ) {
    this.entries = new Map(before);
  }

  private now(): string {
    return `${(this.nowMs / 1000).toFixed(3)}${String(++serial % 1e6).padStart(6, "0")}0`;
  }

  makeDirectory(path: string): void {
    if (this.entries.get(path)?.type === "d") return;
    const now = this.now();
    this.put(path, { ...DIRECTORY, number: ++serial, modified: now, changed: now });
  }

  /** Writes into the file if it exists. */
  write(path: string, content: string, bytes = content.length): void {
    const now = this.now();
    const block = bytes > 0 ? largeWrite(`file ${++serial}`, bytes) : HOLE;
    const written = { content, bytes, block, modified: now, changed: now };
    if (this.entries.get(path)?.type === "f") this.update(path, written);
    else this.put(path, { type: "f", number: ++serial, ...written });
  }

  setModified(path: string, modified: string): void {
    if (this.entries.get(path)?.modified !== modified) this.update(path, { modified, changed: this.now() });
  }

  link(from: string, to: string): void {
    this.update(from, { changed: this.now() });
    const inode = this.entries.get(from);
    if (inode) this.put(to, inode);
  }

  /** The entries below a directory keep their times. */
  move(from: string, to: string): void {
    const moved = entriesBelow(this.entries, from);
    this.remove(to);
    this.link(from, to);
    for (const [path, inode] of moved) if (path !== "") this.entries.set(`${to}/${path}`, inode);
    this.remove(from);
  }

  remove(root: string): void {
    if (!this.entries.has(root)) return;
    for (const path of this.entries.keys()) if (isWithin(path, root)) this.entries.delete(path);
    this.touch(parentOf(root));
  }

  namesIn(directory: string): string[] {
    return [...this.entries.keys()].filter((path) => path !== "" && parentOf(path) === directory);
  }

  private put(path: string, inode: Inode): void {
    this.makeDirectory(parentOf(path));
    this.entries.set(path, inode);
    this.touch(parentOf(path));
  }

  private touch(directory: string): void {
    const now = this.now();
    this.update(directory, { modified: now, changed: now });
  }

  /** All names of a file show the change. */
  private update(path: string, change: Partial<Inode>): void {
    const { number } = this.entries.get(path) ?? {};
    for (const [name, inode] of this.entries)
      if (inode.number === number) this.entries.set(name, { ...inode, ...change });
  }
}

const SUPERBLOCK = "file system ";
const SUBVOLUME = /^\/.*?\/subvol-\d+-[^/]+/;
const stored = new WeakMap<object, Map<string, Entries>>();

/** The file systems of one node. */
export class Trees {
  readonly root: Disk = { entries: EMPTY, totalBytes: 2 ** 50 };
  /** By mount point. The owner's disks stay here after a reboot, and volumes do not. */
  readonly mounts = new Map<string, Mount>();

  constructor(private readonly node: SimNode) {}

  private get superblocks(): Map<string, Entries> {
    return stored.getOrInsertComputed(this.node.world, () => new Map());
  }

  /** The file system that has a path, and the path below its mount point. */
  locate(path: string): { readonly mount: Mount; readonly rest: string } {
    let mount = this.subvolumeAt(path) ?? { path: "/", source: this.root };
    for (const one of this.mounts.values())
      if (isWithin(path, one.path) && one.path.length > mount.path.length) mount = one;
    return { mount, rest: path.slice(mount.path.length).replace(/^\/|\/$/g, "") };
  }

  private subvolumeAt(inside: string): Mount | undefined {
    const path = inside.includes("/subvol-") ? SUBVOLUME.exec(inside)?.[0] : undefined;
    if (path === undefined) return undefined;
    const { volumes } = this.node;
    const source =
      volumes.get(path.slice(1)) ?? [...volumes].find(([name]) => basename(name) === basename(path))?.[1];
    return source && { path, source };
  }

  isFormatted({ data }: Volume): boolean {
    return data.some((write) => write.startsWith(SUPERBLOCK));
  }

  format(volume: Volume): void {
    volume.data = [];
    this.store(volume, EMPTY);
  }

  /** A container's volume in which no test has made a file has one for each of its writes. */
  entriesOf(source: Disk | Volume): Entries {
    if ("entries" in source) return source.entries;
    const known = this.superblocks.get(source.data.find((write) => write.startsWith(SUPERBLOCK)) ?? "");
    const files = source.data.flatMap((block, at): [string, Inode][] => {
      const times = { modified: `${Bun.hash.crc32(block)}.0000000000`, changed: NEVER };
      const file = {
        type: "f",
        number: -at - 1 + 2 ** 40,
        bytes: bytesOfWrite(block),
        content: block,
      } as const;
      return known || block === HOLE ? [] : [[`data-${at}`, { ...file, ...times, block }]];
    });
    return known ?? new Map([...EMPTY, ...files]);
  }

  private store(source: Disk | Volume, entries: Entries): void {
    if ("entries" in source) {
      source.entries = entries;
      return;
    }
    const blocksIn = (some: Entries) => new Set(some.values().flatMap(({ block }) => (block ? [block] : [])));
    const [before, superblock] = [blocksIn(this.entriesOf(source)), `${SUPERBLOCK}${++serial}`];
    const others = source.data.filter((write) => !before.has(write) && !write.startsWith(SUPERBLOCK));
    this.superblocks.set(superblock, entries);
    source.data = [...others, superblock, ...blocksIn(entries)];
  }

  /** `change` gets the path below the mount point. Nothing changes if it throws. */
  edit(path: string, change: (editor: Editor, rest: string) => void): void {
    const { mount, rest } = this.locate(path);
    if (mount.isReadOnly) throw new Error(`${path} is on a read-only file system`);
    const editor = new Editor(this.entriesOf(mount.source), this.node.world.clock.now());
    change(editor, rest);
    this.store(mount.source, editor.entries);
  }

  private get isUnused(): boolean {
    return this.root.entries === EMPTY && this.mounts.size === 0;
  }

  inodeAt(path: string): Inode | undefined {
    if (this.isUnused && !path.includes("/subvol-")) return undefined;
    const { mount, rest } = this.locate(path);
    return this.entriesOf(mount.source).get(rest);
  }

  /** The tree in a directory, without the file systems below it. It is undefined if that is no directory. */
  treeAt(path: string): Entries | undefined {
    this.adopt(path);
    const { mount, rest } = this.locate(path);
    const entries = this.entriesOf(mount.source);
    return entries.get(rest)?.type === "d" ? entriesBelow(entries, rest) : undefined;
  }

  /** Takes over the plain files that a test has written into a directory. */
  adopt(directory: string): void {
    const { files } = this.node;
    for (const path of this.node.find(directory)) {
      this.edit(path, (editor, rest) => editor.write(rest, files.get(path) ?? ""));
      files.delete(path);
    }
  }

  read(path: string): string | undefined {
    const inode = this.inodeAt(path);
    return inode?.type === "f" ? inode.content : undefined;
  }

  /** Returns false for a path that is outside of these trees. Undefined deletes the file. */
  write(path: string, text: string | undefined): boolean {
    if (this.isUnused || (this.locate(path).mount.path === "/" && !this.inodeAt(path))) return false;
    this.edit(path, (editor, rest) => (text === undefined ? editor.remove(rest) : editor.write(rest, text)));
    return true;
  }

  list(directory: string): string[] {
    if (this.inodeAt(directory)?.type !== "d") return [];
    const { mount, rest } = this.locate(directory);
    return new Editor(this.entriesOf(mount.source), 0).namesIn(rest).map((path) => basename(path));
  }

  /** Mounts a disk of the owner, by default a new one. */
  mountDisk(path: string, disk: Disk = { entries: EMPTY, totalBytes: 2 ** 50 }): Disk {
    this.edit(path, (editor, rest) => editor.makeDirectory(rest));
    this.mounts.set(path, { path, source: disk });
    return disk;
  }

  mountOf(volume: Volume): Mount | undefined {
    return this.mounts.values().find(({ source }) => source === volume);
  }

  losePower(): void {
    for (const { path, source } of this.mounts.values()) if (!("entries" in source)) this.mounts.delete(path);
  }
}
