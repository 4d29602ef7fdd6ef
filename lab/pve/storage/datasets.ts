import { run } from "../../../src/host/run.ts";
import { PveError } from "../errors.ts";
import { exists } from "../node/files.ts";
import type { PveNode } from "../node/pve-node.ts";
import type { StorageEntry } from "./volume-files.ts";

/** A host with `zfs: true`. Not the machine that runs unit tests, whose nodes are folders. */
export function hasZfs(node: PveNode): Promise<boolean> {
  return exists(node, "/usr/lib/lab-zfs/agent");
}

/** Does to the real dataset what is done to a volume's record, where there is one. `words` get the storage's pool. */
export async function onDataset(
  node: PveNode,
  entry: StorageEntry,
  words: (pool: string) => readonly string[],
): Promise<void> {
  if (entry.type !== "zfspool" || !(await hasZfs(node))) return;
  const { exitCode, stderr } = await run(["zfs", ...words(entry.pool ?? "rpool/data")]);
  if (exitCode !== 0) throw new PveError(`zfs error: ${stderr.trim()}`);
}

/** Where a dataset is mounted, unless it is missing or has no path. A host without real pools has ZFS's default. */
export async function mountpointOf(node: PveNode, dataset: string): Promise<string | undefined> {
  if (!(await hasZfs(node))) return `/${dataset}`;
  const { stdout } = await run(["zfs", "get", "-Ho", "value", "mountpoint", dataset]);
  return stdout.startsWith("/") ? stdout.trim() : undefined;
}
