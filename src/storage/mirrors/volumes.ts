/**
 * The volumes of the mirrors of directories. On both kinds of storage, a mirror is an ext4 file system on a sparse volume,
 * so only these few operations differ.
 */

import type { Host } from "../../host/host.ts";
import { changeStorage } from "../../storage-tools/command.ts";
import { type MirrorName, mirrorName, mountPointOf } from "../../storage-tools/mirror-names.ts";
import script from "./mount-mirror.sh" with { type: "text" };

export interface MirrorVolume extends MirrorName {
  /** The features' name of its pool. */
  readonly pool: string;
  readonly device: string;
  /** The command with which the owner deletes it. */
  readonly removal: string;
  activate(): Promise<void>;
  /** Makes a version of the receiving volume, or a writable volume from a version. */
  derive(name: MirrorName): Promise<void>;
  remove(): Promise<void>;
}

/** One pool of a node. */
export interface MirrorPool {
  readonly name: string;
  readonly volumes: readonly MirrorVolume[];
  create(id: string, bytes: number): Promise<void>;
  /** What deleting each set of volumes would free in this pool. */
  measure(sets: readonly (readonly MirrorVolume[])[], withinMs: number): Promise<number[]>;
}

export function findVolume(pools: readonly MirrorPool[], name: MirrorName): MirrorVolume | undefined {
  return pools.flatMap(({ volumes }) => volumes).find((one) => mirrorName(one) === mirrorName(name));
}

/** mount-mirror.sh explains the ways. */
export async function mountVolume(
  node: Host,
  volume: MirrorVolume,
  way: "format" | "mount" | "show" | "keep",
): Promise<void> {
  await volume.activate();
  await run(node, way, volume);
}

export function unmountVolume(node: Host, volume: MirrorVolume): Promise<void> {
  return run(node, "unmount", volume);
}

/** Fails, and deletes nothing, while a guest or a shell uses the volume. */
export async function deleteVolume(node: Host, volume: MirrorVolume): Promise<void> {
  if (!volume.version || volume.use) await unmountVolume(node, volume);
  await volume.remove();
}

function run(node: Host, verb: string, volume: MirrorVolume): Promise<void> {
  return changeStorage(node, ["sh", "-c", script, "tailmox", verb, volume.device, mountPointOf(volume)]);
}
