import { RUN_LOCK } from "../../src/host/run-lock.ts";
import type { Process, SimNode } from "./world.ts";

/** A process gets its ID when it first asks for it. After a boot, the IDs are used again. */
const processList = (): Process[] => [];
const FIRST_PID = 1_000;

export function pidOf(node: SimNode, process: Process): number {
  const list = node.remember(processList);
  if (!list.includes(process)) list.push(process);
  return FIRST_PID + list.indexOf(process);
}

/** The commands that have taken the run lock. */
export const commandList = (): Process[] => [];

/** /proc/PID/stat of tailmox's processes and the state of the run lock, or undefined for any other path. */
export function processFile(node: SimNode, caller: Process, path: string): string | undefined {
  if (path === RUN_LOCK) return "999\n";
  if (path === "/proc/locks")
    return node.remember(commandList).some(({ isAlive }) => isAlive)
      ? "1: FLOCK  ADVISORY  WRITE 999 00:1a:7 0 EOF\n"
      : "";
  const name = /^\/proc\/(self|\d+)\/stat$/.exec(path)?.[1];
  if (name === undefined) return undefined;
  const list = node.remember(processList);
  const pid = name === "self" ? pidOf(node, caller) : Number(name);
  return list[pid - FIRST_PID]?.isAlive ? `${pid} (tailmox) S ${"0 ".repeat(20)}` : undefined;
}
