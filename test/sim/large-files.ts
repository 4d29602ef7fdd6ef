import { COPIES_PATH } from "../../src/state/records/backup-copies.ts";
import { zfsSpaceOf } from "./pool-space.ts";
import { directoryOf, isShared, sectionsIn } from "./storage-config.ts";
import { spaceOn } from "./storage-status.ts";
import { lvOn, thinPoolOn, usageOf, usedBytesIn } from "./thin-pools.ts";
import { bytesIn, Exit, largeWrite, type SimNode, type Space } from "./world.ts";

/* Files with a size, such as archives, and the file systems that they can fill. A file's text is its JSON. */

export interface LargeFile {
  readonly bytes: number;
}

/** What /etc/fstab mounts on the directory of the archives. */
export const mountedVolumeOf = (node: SimNode) =>
  new RegExp(`^/dev/(\\S+) ${COPIES_PATH} `, "m").exec(node.read("/etc/fstab") ?? "")?.[1];

interface FileSystem {
  readonly type: string;
  readonly source: string;
  readonly total: number;
  readonly used: number;
  /** What the pool below it has left, which `df` does not know. */
  readonly poolFree?: number;
  grow(bytes: number): void;
}

export function fileSystemOf(node: SimNode, path: string): FileSystem {
  const volume = mountedVolumeOf(node);
  if (volume && `${path}/`.startsWith(`${COPIES_PATH}/`)) return onVolume(node, volume);
  const holder = sectionsIn(node.db).find((one) => {
    const directory = directoryOf(one);
    return (
      directory && path.startsWith(`${directory}/`) && (isShared(one) || node.fileSystems.has(directory))
    );
  });
  if (holder?.id !== undefined && holder.id !== "local") {
    const space = spaceOn(node, holder);
    if (!space) throw new Exit(`${path}: Host is down`);
    const known = node.world.exports.get(holder.id) ?? node.fileSystems.get(directoryOf(holder) ?? "");
    return {
      type: holder.type === "dir" ? "ext4" : (holder.type ?? ""),
      source: holder.id,
      ...space,
      grow: growing(known),
    };
  }
  // The installer puts the root file system into the ZFS pool, or beside the thin pool.
  if (node.hasZfsPool && node.thinPools.size === 0) {
    const { used, available } = zfsSpaceOf(node, "rpool");
    return {
      type: "zfs",
      source: "rpool/var-lib-vz",
      total: used + available,
      used,
      grow: growing(node.zfsPools.get("rpool")),
    };
  }
  const local = sectionsIn(node.db).find(({ id }) => id === "local");
  const space = (local && spaceOn(node, local)) ?? { total: 0, used: 0 };
  return {
    type: "ext4",
    source: "/dev/mapper/pve-root",
    ...space,
    grow: growing(node.fileSystems.get("/var/lib/vz")),
  };
}

const growing = (space: Space | undefined) => (bytes: number) => {
  if (space) space.otherBytes += bytes;
};

function onVolume(node: SimNode, path: string): FileSystem {
  const volume = lvOn(node, path);
  const { pool } = volume.lv;
  const used = bytesIn(volume.data);
  return {
    ...{
      type: "ext4",
      source: `/dev/mapper/${path.replaceAll("-", "--").replace("/", "-")}`,
      total: volume.size,
      used,
    },
    poolFree: thinPoolOn(node, pool).dataBytes - usedBytesIn(node, pool),
    grow(bytes) {
      volume.data = used + bytes > 0 ? [largeWrite("archives", used + bytes)] : [];
      node.notePeak(pool, usageOf(node, pool).data);
    },
  };
}

export function readLarge<T extends LargeFile>(node: SimNode, path: string): T | undefined {
  const text = node.read(path);
  return text?.startsWith('{"') ? JSON.parse(text) : undefined;
}

/** Undefined deletes the file. `node.recordOf(source).peak` has the highest share that was in use. */
export function writeLarge<T extends LargeFile>(node: SimNode, path: string, file: T | undefined): void {
  const { source, total, used, poolFree = Infinity, grow } = fileSystemOf(node, path);
  const added = (file?.bytes ?? 0) - (readLarge(node, path)?.bytes ?? 0);
  node.notePeak(source, (used + added) / total);
  if (added > Math.min(total - used, poolFree)) throw new Exit(`${path}: No space left on device`);
  grow(added);
  node.write(path, file && JSON.stringify(file));
}

export function removeLarge(node: SimNode, path: string): void {
  for (const one of [path, ...node.find(path)]) writeLarge(node, one, undefined);
}
