import type { Process, SimNode } from "./world.ts";

/** A process gets its ID when it first asks for it. After a boot, the IDs are used again. */
const processList = (): Process[] => [];
const FIRST_PID = 1_000;

/** /proc/PID/stat of tailmox's processes, or undefined for any other path. */
export function processFile(node: SimNode, caller: Process, path: string): string | undefined {
  const name = /^\/proc\/(self|\d+)\/stat$/.exec(path)?.[1];
  if (name === undefined) return undefined;
  const list = node.remember(processList);
  if (name === "self" && !list.includes(caller)) list.push(caller);
  const pid = name === "self" ? FIRST_PID + list.indexOf(caller) : Number(name);
  return list[pid - FIRST_PID]?.isAlive ? `${pid} (tailmox) S ${"0 ".repeat(20)}` : undefined;
}
