import { dirname } from "node:path/posix";
import { ARCHIVES_PATH, COPIES_PATH } from "../../../src/state/records/backup-copies.ts";
import type { ArchiveFile } from "../archives.ts";
import {
  fileSystemOf,
  type LargeFile,
  mountedVolumeOf,
  readLarge,
  removeLarge,
  writeLarge,
} from "../large-files.ts";
import { directoryOf, isShared, sectionsIn } from "../storage-config.ts";
import { lvOn } from "../thin-pools.ts";
import { fillerOf, hasUplink } from "../uplink.ts";
import { bytesIn, Exit, type Program, type SimNode, type World } from "../world.ts";
import { isBackingUp } from "./archive-jobs.ts";
import { spaceOfTree } from "./directories.ts";
import type { End } from "./thin-streams.ts";

/*
 * The scripts of src/storage-tools/rsync/, whose own test runs the real rsync. It sends the writes that the basis lacks, or
 * everything if the archive is compressed with zstd.
 */

/** `received` is how much of this archive's difference the basis already has. A link takes no space. */
interface Basis extends LargeFile {
  readonly writes: readonly string[];
  readonly received?: { readonly name: string; readonly bytes: number };
  readonly complete?: ArchiveFile;
}

const PIECE_BYTES = 25e6;
const PIECE_MS = 12_000;

/** What has reached the receivers in all. */
export const rsyncTraffic = new WeakMap<World, number>();
/** While a simulation is in this set, each copy arrives damaged. */
export const damagedCopies = new WeakSet<World>();

const writesOf = ({ disks }: ArchiveFile) => disks.flatMap(([, writes]) => writes);

async function send({ node, args: [name = ""], read, print, fill }: End) {
  // It keeps the file open, so a deletion does not affect it.
  const file = readLarge<ArchiveFile>(node, name);
  if (!file) throw new Exit(`rsync: [sender] link_stat "${name}" failed: No such file or directory (2)`, 23);
  await print("rsync --server");
  const basis: Basis = JSON.parse(await read());
  const missing = writesOf(file).filter((write) => name.endsWith(".zst") || !basis.writes.includes(write));
  const total = bytesIn(missing);
  const step = hasUplink(node) ? PIECE_BYTES : Math.ceil(total / 4);
  for (let bytes = basis.received?.name === name ? basis.received.bytes : 0; bytes < total;) {
    const piece = Math.min(step, total - bytes);
    for (const chunk of fillerOf(node, piece)) await fill(chunk);
    if (!hasUplink(node)) await node.world.clock.sleep(PIECE_MS);
    bytes += piece;
    await print(
      JSON.stringify({
        bytes: Math.round((file.bytes * bytes) / total),
        writes: [],
        received: { name, bytes },
        piece,
      }),
    );
  }
  await print(JSON.stringify({ bytes: file.bytes, writes: writesOf(file), complete: file }));
  await read();
}

async function receive({ node, args: [work = ""], read, print }: End) {
  await read();
  await print(JSON.stringify(readLarge<Basis>(node, `${work}/archive`) ?? { bytes: 0, writes: [] }));
  for (;;) {
    const { piece = 0, ...part }: Basis & { readonly piece?: number } = JSON.parse(await read());
    rsyncTraffic.set(node.world, (rsyncTraffic.get(node.world) ?? 0) + piece);
    writeLarge(node, `${work}/parts/archive`, part);
    if (!part.complete) continue;
    writeLarge(node, `${work}/parts/archive`, undefined);
    writeLarge(node, `${work}/archive`, part);
    return print("done");
  }
}

export const ARCHIVE_ENDS = { send, receive };

function prepare(node: SimNode, work: string, previous: string | undefined): void {
  const [path, partPath] = [`${work}/archive`, `${work}/parts/archive`];
  node.write(`${work}/lock`, "");
  if (previous !== undefined && !readLarge(node, path)) {
    const file = readLarge<ArchiveFile>(node, previous);
    if (!file) throw new Exit(`ln: failed to access '${previous}': No such file or directory`);
    writeLarge<Basis>(node, path, { bytes: 0, writes: writesOf(file) });
  }
  const [basis, part] = [readLarge<Basis>(node, path), readLarge<Basis>(node, partPath)];
  if (!part) return;
  const writes = basis?.writes ?? [];
  const joined = { ...part, writes, bytes: Math.max(part.bytes, basis?.bytes ?? 0, bytesIn(writes)) };
  writeLarge(node, partPath, joined);
  writeLarge(node, partPath, undefined);
  writeLarge(node, path, joined);
}

const digestOf = (file: ArchiveFile | undefined) => Bun.SHA256.hash(JSON.stringify(file ?? ""), "hex");

export const overrides: Record<string, Program> = {
  "receive-archive.sh"({ world, node, args: [verb, work = "", first, path = ""] }) {
    if (verb === "prepare") prepare(node, work, first);
    if (verb !== "publish") return "";
    const file = readLarge<Basis>(node, `${work}/archive`)?.complete;
    removeLarge(node, work);
    if (digestOf(file) !== first || damagedCopies.has(world))
      throw new Exit("the copy differs from the original, and has been deleted");
    writeLarge(node, path, file);
    return "";
  },
  "list-archives.sh"({ node, args: [folder = ""] }) {
    fileSystemOf(node, folder);
    if (node.read(folder) !== undefined) throw new Exit(`${folder} is not a directory`);
    const names = node.list(folder).filter((name) => node.read(`${folder}/${name}`) !== undefined);
    // Only a test writes a log, for an archive of the owner.
    const logs = names.filter((name) => name.endsWith(".log")).map((name) => `${folder}/${name}\n`);
    const sizeOf = (name: string) =>
      /\.(?:log|protected|tailmox)$/.test(name) ? 0 : readLarge(node, `${folder}/${name}`)?.bytes;
    const labels = names
      .filter((name) => name.endsWith(".tailmox"))
      .map((name) => `${folder}/${name}:${node.read(`${folder}/${name}`)}`);
    return [...names.map((name) => `${sizeOf(name) ?? 0} ${name}\n`), ...logs, ...labels].join("");
  },
  "check-archive.sh"({ node, args: [path = ""] }) {
    const file = readLarge<ArchiveFile>(node, path);
    if (!file || file.isCutOff) throw new Exit(`gzip: ${path}: unexpected end of file`);
    return `${Math.round(file.bytes)}\n`;
  },
  sha256sum({ node, args: [, path = ""] }) {
    const file = path.includes("/vzdump-") ? readLarge<ArchiveFile>(node, path) : undefined;
    return file && `${digestOf(file)}  ${path}\n`;
  },
  rm({ node, args }) {
    const path = args.at(-1) ?? "";
    if (!path.startsWith(`${COPIES_PATH}/`)) return undefined;
    removeLarge(node, path);
    return "";
  },
  df({ node, args: [fields, , , path = ""] }) {
    if (fields !== "--output=avail,size,fstype,source") return undefined;
    const known = ["/var", "/var/tmp", dirname(COPIES_PATH)].includes(path) || node.fileSystems.has(path);
    const isShare = sectionsIn(node.db).some((one) => isShared(one) && directoryOf(one) === path);
    if (!known && !isShare && !node.has(path)) throw new Exit(`df: ${path}: No such file or directory`);
    const { total, used, type, source } = spaceOfTree(node, path) ?? fileSystemOf(node, `${path}/.`);
    return `Avail 1B-blocks Type Filesystem\n${Math.round(total - used)} ${Math.round(total)} ${type} ${source}\n`;
  },
  "mount-archives.sh"({ node, args: [device = "", path, zeroing] }) {
    if (isBackingUp(node)) throw new Exit("a backup is running");
    const { lv } = lvOn(node, device.replace("/dev/", ""));
    if (!lv.isActive) throw new Exit(`${device} does not exist`);
    if (zeroing !== (node.thinPools.get(lv.pool)?.zeroes ? "zeroing" : "not-zeroing"))
      throw new Error(`the pool of ${device} is not ${zeroing}`);
    if (mountedVolumeOf(node)) return "";
    const files = node.find(ARCHIVES_PATH).map((one) => [one, readLarge(node, one) ?? { bytes: 0 }] as const);
    removeLarge(node, COPIES_PATH);
    node.write("/etc/fstab", `${node.read("/etc/fstab") ?? ""}${device} ${path} ext4 discard,nofail 0 0\n`);
    node.write(`${COPIES_PATH}/lost+found`, "");
    for (const [one, file] of files) writeLarge(node, one, file);
    return "";
  },
};
