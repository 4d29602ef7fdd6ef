import type { World } from "./world.ts";

/**
 * Sees each command of tailmox and each access to a file over SSH, as "NODE: ARGV", with the size of its input and
 * output. The content of a stream is not counted.
 */
export const meters = new WeakMap<World, (line: string, bytes: number) => void>();

/** Sees the path of each file that tailmox reads, on its own node too. */
export const readMeters = new WeakMap<World, (path: string) => void>();
