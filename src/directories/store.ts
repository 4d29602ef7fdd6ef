/** The mirrors that one node has, and the files inside their volumes. */

import { z } from "zod";
import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import { parseJson } from "../host/json.ts";
import { runOrThrow } from "../host/run.ts";
import type { PveNode } from "../pve/nodes.ts";
import type { Mirror } from "../state/records/mirrors.ts";
import { driver } from "../storage/disks.ts";
import { findVolume, type MirrorPool, type MirrorVolume } from "../storage/mirrors/volumes.ts";
import { storageFailure } from "../storage-tools/command.ts";
import { filesPathOf, type MirrorName, mirrorName, mountPointOf } from "../storage-tools/mirror-names.ts";
import { type Place, readRecorded, recordTree } from "../storage-tools/rsync/directories.ts";
import type { Entries } from "../storage-tools/rsync/listing.ts";

export interface Store {
  readonly node: PveNode;
  readonly pools: readonly MirrorPool[];
  readonly volumes: readonly MirrorVolume[];
  find(name: MirrorName): MirrorVolume | undefined;
  /** Throws E_NO_POINT. */
  get(name: MirrorName): MirrorVolume;
}

export async function readStore(cluster: Cluster, node: PveNode): Promise<Store> {
  const pools = await driver.mirrorPools(node, (await cluster.config()).storages);
  const find = (name: MirrorName) => findVolume(pools, name);
  const get = (name: MirrorName) => {
    const volume = find(name);
    if (volume) return volume;
    throw new UserError("E_NO_POINT", `${node.name} does not have the volume ${mirrorName(name)}`, {
      likely: "it was deleted, or its pool is not available",
      fix: `on ${node.name}: pvesm status`,
    });
  };
  return { node, pools, volumes: pools.flatMap(({ volumes }) => volumes), find, get };
}

export function filesOf(node: PveNode, name: MirrorName): Place {
  return { host: node, path: filesPathOf(name) };
}

/** A volume has this beside its files, out of the guests' reach, together with a listing of those files. */
const originJson = z.object({
  /** The directory of which it is a copy, and the mount point of that directory's file system. */
  node: z.string(),
  path: z.string(),
  mount: z.string(),
  /** A failback has made that directory match the listing, and its guests may have changed it since. */
  isReturned: z.boolean().optional(),
});
type Origin = z.output<typeof originJson>;

const originFile = (name: MirrorName) => `${mountPointOf(name)}/origin.json`;
const listingFile = (name: MirrorName) => `${mountPointOf(name)}/listing.gz`;

/** What a mounted volume had when it was last in step with its origin. Without a record, that is nothing. */
export async function readBase(
  node: PveNode,
  name: MirrorName,
): Promise<{ origin?: Origin; entries: Entries }> {
  const text = await node.text(originFile(name));
  if (text === undefined) return { entries: new Map() };
  const origin = originJson.parse(parseJson(text));
  return { origin, entries: (await readRecorded({ host: node, path: listingFile(name) })).entries };
}

/** Records that a mounted volume is in step with its origin. */
export async function writeBase(node: PveNode, name: MirrorName, origin: Origin): Promise<void> {
  await recordTree(filesOf(node, name), listingFile(name));
  await node.change({ what: `write ${originFile(name)}`, undo: "nothing" }, (writer) =>
    writer.write(originFile(name), `${JSON.stringify(origin)}\n`, 0o600),
  );
}

/** Makes all files of a mounted volume count as new. */
export function forgetBase(node: PveNode, name: MirrorName): Promise<void> {
  return node.change({ what: `remove ${originFile(name)}`, undo: "nothing" }, async (writer) => {
    await writer.remove(originFile(name));
    const argv = ["sync", "-f", mountPointOf(name)] as const;
    await runOrThrow(writer, argv, (_, __, result) => storageFailure(node.name, argv, result));
  });
}

/** The mount point of the file system on which the passes of `node` have last found a directory, or the one around it. */
export function recordedMount(mirrors: readonly Mirror[], node: string, path: string): string | undefined {
  return mirrors
    .filter((one) => one.node === node && one.found && `${path}/`.startsWith(`${one.path}/`))
    .sort((a, b) => b.path.length - a.path.length || (b.triedMs ?? 0) - (a.triedMs ?? 0))[0]?.found?.mount;
}

/** Whether a directory that was on a file system mounted at `was` is now on the one below that. */
export function isUnmounted(was: string, now: string): boolean {
  return was !== now && was.startsWith(now.replace(/\/?$/, "/"));
}
