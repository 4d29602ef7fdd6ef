import { zfsRoomIn } from "../pool-space.ts";
import { thinPoolOn, usedBytesIn } from "../thin-pools.ts";
import { type Editor, type Entries, entriesBelow, type Inode, isWithin, joined, parentOf } from "../trees.ts";
import { fillerOf } from "../uplink.ts";
import { Exit, type SimNode, type World } from "../world.ts";
import { listingOf, openTree, spaceOfTree } from "./directories.ts";
import type { End } from "./thin-streams.ts";

/*
 * The streams of directory.sh, whose own test runs the real rsync. The files travel in two batches, between which a copy
 * can break off. A file that changes during its batch arrives torn. A file is always sent whole.
 */

export const TORN = "torn";
const BATCH_MS = 500;

/** The bytes of files that have been sent in all. */
export const directoryTraffic = new WeakMap<World, number>();

/** What the sender says first. */
interface Offer {
  readonly options: readonly string[];
  readonly entries: readonly (readonly [string, Inode])[];
  /** The directories of which it has named all entries. */
  readonly complete: readonly string[];
  /** What its rules protect from deletion. */
  readonly kept?: readonly string[];
}

const optionOf = (options: readonly string[], name: string) =>
  options.find((one) => one.startsWith(`--${name}=`))?.slice(name.length + 3);

function isExcluded(options: readonly string[], path: string): boolean {
  return options.some(
    (one) => one.startsWith("--exclude=/") && isWithin(path, one.slice("--exclude=/".length)),
  );
}

function offerOf(node: SimNode, root: string, options: readonly string[]): Offer {
  const tree = new Map([...openTree(node, root)].filter(([path]) => !isExcluded(options, path)));
  const list = optionOf(options, "files-from");
  if (list === undefined) {
    if (!options.includes("--recursive")) throw new Error("rsync would skip the directory");
    const complete = [...tree.keys()].filter((path) => tree.get(path)?.type === "d");
    return { options, entries: [...tree], complete };
  }
  const text = node.read(list);
  if (text === undefined) throw new Exit(`rsync: failed to open files-from file ${list}`);
  const [named, complete] = [new Set<string>(), new Set<string>()];
  for (const name of text.split("\0").slice(0, -1)) {
    const path = name.replace(/^\.\//, "").replace(/\/$/, "");
    if (!tree.has(path) && !options.includes("--ignore-missing-args"))
      throw new Exit(`rsync: [sender] link_stat "${name}" failed: No such file or directory (2)`, 23);
    if (!tree.has(path)) continue;
    for (let one = path; one !== ""; one = parentOf(one)) named.add(one);
    if (name.endsWith("/") && options.includes("--dirs")) complete.add(path);
  }
  const entries = [...tree].filter(([path]) => named.has(path) || complete.has(parentOf(path)));
  return { options, entries, complete: [...complete], kept: protectedBy(node, options) };
}

function protectedBy(node: SimNode, options: readonly string[]): string[] {
  const file = options.find((one) => one.startsWith("--filter=merge "))?.slice("--filter=merge ".length);
  const text = file === undefined ? "" : node.read(file);
  if (text === undefined) throw new Exit(`rsync: [client] failed to open exclude file ${file}`, 11);
  const patterns = text
    .split("\0")
    .slice(0, -1)
    .map((rule) => rule.slice("P /".length));
  return patterns.map((one) => (/[*?[]/.test(one) ? one.replace(/\\(.)/gs, "$1") : one));
}

type Batch = readonly (readonly [path: string, content: string])[];

async function send({ node, args: [root = "", , ...options], read, print, fill }: End) {
  await print(JSON.stringify(offerOf(node, root, options)));
  const wanted: string[] = JSON.parse(await read());
  const half = Math.ceil(wanted.length / 2);
  let hasVanished = false;
  for (const paths of [wanted.slice(0, half), wanted.slice(half)].filter(({ length }) => length > 0)) {
    const before = openTree(node, root);
    const bytes = paths.reduce((sum, path) => sum + (before.get(path)?.bytes ?? 0), 0);
    for (const chunk of fillerOf(node, bytes)) await fill(chunk);
    await node.world.clock.sleep(BATCH_MS);
    directoryTraffic.set(node.world, (directoryTraffic.get(node.world) ?? 0) + bytes);
    const after = node.trees.treeAt(root);
    const batch = paths.flatMap((path): Batch => {
      const [old, now] = [before.get(path), after?.get(path)];
      // It has the file open, so only a write into that very file matters.
      return old
        ? [[path, now?.number === old.number && now.content !== old.content ? TORN : old.content]]
        : [];
    });
    hasVanished ||= batch.length < paths.length;
    await print(JSON.stringify(batch));
  }
  await print("[]");
  await read();
  if (hasVanished) throw new Exit("rsync warning: some files vanished before they could be transferred", 24);
}

function freeBytesAt(node: SimNode, path: string): number {
  const { source } = node.trees.locate(path).mount;
  const { total = 0, used = 0 } = spaceOfTree(node, path) ?? {};
  if ("entries" in source) return total - used;
  const name = [...node.volumes].find(([, one]) => one === source)?.[0] ?? "";
  const { pool } = source.lv ?? {};
  const inPool = pool
    ? thinPoolOn(node, pool).dataBytes - usedBytesIn(node, pool)
    : zfsRoomIn(node, name.split("/")[0] ?? "");
  return Math.min(total - used, inPool);
}

/** The side of rsync that writes. Each method is one step that no kill divides. */
class Receiver {
  private readonly offered: Entries;

  constructor(
    private readonly node: SimNode,
    private readonly root: string,
    private readonly offer: Offer,
  ) {
    this.offered = new Map(offer.entries);
  }

  private edit(change: (editor: Editor, at: (path: string) => string) => void): void {
    openTree(this.node, this.root);
    if (this.node.trees.locate(this.root).mount.isReadOnly) throw new Exit("Read-only file system (30)", 23);
    this.node.trees.edit(this.root, (editor, rest) => change(editor, (path) => joined(rest, path)));
  }

  /** Deletes a file or a directory, or moves its files into the directory for backups. */
  private displace(editor: Editor, at: (path: string) => string, path: string): void {
    const backups = optionOf(this.offer.options, "backup-dir");
    for (const [name, { type }] of backups ? entriesBelow(editor.entries, at(path)) : [])
      if (type === "f") editor.move(at(joined(path, name)), at(joined(backups ?? "", path, name)));
    editor.remove(at(path));
  }

  private isSame(one: Inode, other: Inode | undefined): boolean {
    if (one.type !== other?.type || one.bytes !== other.bytes) return false;
    return this.offer.options.includes("--checksum")
      ? one.content === other.content
      : one.modified === other.modified;
  }

  /** Makes the directories, and returns the files that it lacks. */
  compare(basis: Entries | undefined): string[] {
    const [wanted, local] = [[] as string[], [] as [string, string][]];
    this.edit((editor, at) => {
      for (const [path, inode] of [...this.offered].sort(([a], [b]) => a.length - b.length)) {
        const present = editor.entries.get(at(path));
        if (present && present.type !== inode.type) this.displace(editor, at, path);
        const known = present ? undefined : basis?.get(path);
        if (inode.type === "d") editor.makeDirectory(at(path));
        else if (this.isSame(inode, present)) editor.setModified(at(path), inode.modified);
        else if (known && this.isSame(inode, known)) local.push([path, known.content]);
        else wanted.push(path);
      }
    });
    this.store(local);
    return wanted;
  }

  store(batch: Batch): void {
    for (const [path, content] of batch) {
      const { bytes = 0, modified = "" } = this.offered.get(path) ?? {};
      if (bytes > freeBytesAt(this.node, this.root))
        throw new Exit(`rsync: [receiver] write failed on "${path}": No space left on device (28)`, 11);
      this.edit((editor, at) => {
        this.displace(editor, at, path);
        editor.write(at(path), content, bytes);
        editor.setModified(at(path), modified);
      });
    }
  }

  finish(): void {
    const { options, complete, kept = [] } = this.offer;
    const directories = new Set(options.includes("--delete-delay") ? complete : []);
    const surplus = [...openTree(this.node, this.root).keys()].filter(
      (path) => directories.has(parentOf(path)) && !this.offered.has(path) && !isExcluded(options, path),
    );
    this.edit((editor, at) => {
      for (const path of surplus.filter((one) => !kept.includes(one))) this.displace(editor, at, path);
      for (const [path, { type, modified }] of this.offered)
        if (type === "d") editor.setModified(at(path), modified);
    });
  }
}

async function receive({ node, args: [root = "", basisPath], read, print }: End) {
  openTree(node, root);
  const basis = basisPath === undefined ? undefined : node.trees.treeAt(basisPath);
  if (basisPath !== undefined && !basis) throw new Exit(`${basisPath}/.: No such file or directory`);
  // A sender that could not start reports that itself.
  const first = await read().catch((error: unknown) => {
    if (!(error instanceof Exit) || error.status === 255) throw error;
  });
  if (first === undefined) return;
  const offer: Offer = JSON.parse(first);
  const receiver = new Receiver(node, root, offer);
  await print(JSON.stringify(receiver.compare(optionOf(offer.options, "copy-dest") ? basis : undefined)));
  for (let batch: Batch = JSON.parse(await read()); batch.length > 0; batch = JSON.parse(await read()))
    receiver.store(batch);
  receiver.finish();
  await print("done");
}

const compressed = (text: string) => Bun.gzipSync(Buffer.from(text), { level: 1 });
const namesIn = async ({ readAll }: End) => (await readAll()).split("\0").slice(0, -1);

export const DIRECTORY_ENDS: Readonly<Record<string, (end: End) => Promise<void>>> = {
  send,
  receive,
  list: ({ node, args: [path = ""], fill }) => fill(compressed(listingOf(node, path))),
  /** This is `cat` of a recorded listing, which the simulator stores uncompressed. */
  async cat({ node, args: [, path = ""], fill }) {
    const text = node.read(path);
    if (text === undefined) throw new Exit(`cat: ${path}: No such file or directory`);
    await fill(compressed(text));
  },
  async link(end) {
    const [names, [root = ""]] = [await namesIn(end), end.args];
    openTree(end.node, root);
    end.node.trees.edit(root, (editor, rest) => {
      for (let at = 0; at < names.length; at += 2) {
        const [old = "", moved = ""] = names.slice(at, at + 2).map((name) => joined(rest, name));
        if (!editor.entries.has(old) || editor.entries.has(moved)) continue;
        editor.setModified(old, "0.0000000000");
        editor.link(old, moved);
      }
    });
  },
  async delete(end) {
    const [names, [root = "", folder = ""]] = [await namesIn(end), end.args];
    if (openTree(end.node, root).get(folder)?.type !== "d")
      throw new Exit(`cd: ./${folder}: No such file or directory`);
    end.node.trees.edit(root, (editor, rest) => {
      const top = joined(rest, folder);
      for (const name of names) editor.remove(joined(top, name));
      const directories = [...editor.entries].filter(
        ([path, { type }]) => type === "d" && isWithin(path, top),
      );
      for (const path of [
        ...directories.map(([one]) => one).sort((a, b) => b.length - a.length),
        parentOf(top),
      ])
        if (editor.namesIn(path).length === 0) editor.remove(path);
    });
  },
};
