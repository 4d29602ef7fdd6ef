import type { Reader } from "./host.ts";
import { unix } from "./unix-text.ts";

/** Returns the free bytes of the file system that holds `path`, or undefined if df does not report them. */
export async function readFreeBytes(reader: Reader, path: string): Promise<number | undefined> {
  const argv = ["df", "--output=avail", "-B1", path] as const;
  return parseFreeBytes((await reader.run(argv, { timeoutMs: 5_000 })).stdout);
}

/** Parses the output of `df --output=avail -B1`. */
export function parseFreeBytes(text: string): number | undefined {
  const bytes = unix(/^[ \t]*(\d+)[ \t]*$/m).exec(text)?.[1];
  return bytes === undefined ? undefined : Number(bytes);
}

export interface FileSystem {
  readonly mountPoint: string;
  /** The ZFS pool whose free space it shares. */
  readonly pool: string | undefined;
  readonly totalBytes: number;
  readonly freeBytes: number;
  /** Both are 0 on a file system without a fixed number of inodes. */
  readonly totalInodes: number;
  readonly freeInodes: number;
}

/** Takes paths, and describes the file systems that hold them. */
export const FILE_SYSTEMS = [
  "df",
  "--output=size,avail,itotal,iavail,fstype,target,source",
  "-B1",
  "--",
] as const;

/** Lists each file system once, also if it is mounted in several places. */
export function parseFileSystems(text: string): FileSystem[] {
  const rows = text.matchAll(unix(/^ *(\d+) +(-?\d+) +(\d+|-) +(\d+|-) +(\S+) +(\/[\w/-]*) +(\S+)/gm));
  const all = [...rows].map(([, total, free, inodes, freeInodes, type, mountPoint = "", source = ""]) => {
    const pool = type === "zfs" ? source.split("/")[0] : undefined;
    const space = { totalBytes: Number(total), freeBytes: Math.max(0, Number(free)) };
    const files = { totalInodes: Number(inodes) || 0, freeInodes: Number(freeInodes) || 0 };
    return {
      device: type === "tmpfs" ? mountPoint : source,
      found: { mountPoint, pool, ...space, ...files },
    };
  });
  return [...Map.groupBy(all, ({ device }) => device).values()].flatMap(([first]) => first?.found ?? []);
}

/** The one among these that holds a path. */
export function fileSystemOf(all: readonly FileSystem[], path: string): FileSystem | undefined {
  return all
    .filter(({ mountPoint }) => mountPoint === "/" || `${path}/`.startsWith(`${mountPoint}/`))
    .sort((a, b) => b.mountPoint.length - a.mountPoint.length)[0];
}
