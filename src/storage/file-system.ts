/** Which file system a directory is on, and which pool of guests lies below that. Proxmox knows neither. */

import type { Reader } from "../host/host.ts";
import { declareReading } from "../host/read-only.ts";
import { commandFailed, runOrThrow } from "../host/run.ts";
import { unix } from "../host/unix-text.ts";
import type { Section } from "../pve/files/section-file.ts";
import { isAvailableOn, zfsPoolOf } from "../pve/guests/storage.ts";
import type { Capacity } from "../space/limits.ts";
import { poolOf } from "../storage-tools/volume-names.ts";
import { readThin } from "./thin/pools.ts";

export interface FileSystem {
  /** Such as "ext4", and the device or the dataset. */
  readonly type: string;
  readonly source: string;
  readonly space: Capacity;
  /** The features' name for a storage whose pool also holds this file system. */
  readonly storage: string | undefined;
}

/** Throws E_COMMAND_FAILED. */
export async function readFileSystem(
  node: Reader,
  storages: readonly Section[],
  path: string,
): Promise<FileSystem> {
  const argv = ["df", "--output=avail,size,fstype,source", "-B1", "--", path] as const;
  const result = await runOrThrow(node, argv, commandFailed(node), { timeoutMs: 20_000 });
  const [, free, total, type = "", source = ""] =
    unix(/^\s*(\d+)\s+(\d+)\s+(\S+)\s+(.*\S)/m).exec(result.stdout) ?? [];
  if (free === undefined) throw commandFailed(node)(argv.join(" "), "its output has no sizes", result);
  const space = { freeBytes: Number(free), totalBytes: Number(total) };
  return { type, source, space, storage: await poolBelow(node, storages, source) };
}

const FIND_MOUNT = declareReading(["findmnt", "-no", "TARGET", "-T"] as const);

/** The mount point of the file system that has `path`. Throws E_COMMAND_FAILED. */
export async function readMountPoint(node: Reader, path: string): Promise<string> {
  const { stdout } = await runOrThrow(node, [...FIND_MOUNT, path], commandFailed(node), {
    timeoutMs: 20_000,
  });
  // File systems that are mounted on top of each other have a line each.
  return stdout.trimEnd().split("\n").at(-1) || "/";
}

async function poolBelow(
  node: Reader,
  storages: readonly Section[],
  source: string,
): Promise<string | undefined> {
  if (!source.startsWith("/dev/mapper/")) {
    const datasets = storages.flatMap((one) => (isAvailableOn(one, node.name) && zfsPoolOf(one)) || []);
    return datasets.find((dataset) => poolOf(dataset) === poolOf(source));
  }
  const escaped = (name: string) => name.replaceAll("-", "--");
  const volumes = [...(await readThin(node)).volumes];
  const [name] =
    volumes.find(([, lv]) => source === `/dev/mapper/${escaped(lv.vg)}-${escaped(lv.name)}`) ?? [];
  return name?.slice(0, name.lastIndexOf("/"));
}
