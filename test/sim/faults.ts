import type { RunResult } from "../../src/host/run.ts";
import type { World } from "./world.ts";

/** A command either fails without any effect, or takes effect and then times out. */
export type Fault = "fails" | "times out";

/**
 * Decides which commands fail. Unlike the interceptors, it also sees each probe of gather.pl, and the reads and writes
 * of files for which a real host needs a command.
 */
export const faults = new WeakMap<World, (line: string, isChange: boolean) => Fault | undefined>();

export const FAULT_TEXT = "Input/output error";

/** For these programs, the exit status 1 is an answer. */
const ANSWERS_WITH_1 = /^\S+ (?:test|grep|pgrep|pkill|cmp|diff) /;

export function resultOf(fault: Fault, line: string): Partial<RunResult> {
  if (fault === "times out") return { exitCode: null, timedOut: true, stderr: "it timed out" };
  return { exitCode: ANSWERS_WITH_1.test(line) ? 2 : 1, stderr: FAULT_TEXT };
}
