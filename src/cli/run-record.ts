import { appendFileSync, mkdirSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { z } from "zod";
import { isoNow } from "../host/clock.ts";
import type { Argv } from "../host/host.ts";
import { parseJson } from "../host/json.ts";
import { spawn } from "../host/spawn.ts";
import { readProcess } from "../host/stuck.ts";
import { openTask, type Task } from "../pve/task.ts";
import type { Output } from "./screen.ts";

/** The output of the last run that changed this host. */
export const APPLY_LOG = "/run/tailmox/apply.log";
const APPLY_FILE = "/run/tailmox/apply.json";

const applyJson = z.object({
  /** Such as "tailmox up". */
  command: z.string(),
  pid: z.number(),
  /** The process's start in clock ticks since boot, which tells it from a later process with the same ID. */
  ticks: z.string(),
  /** The time is in ISO 8601. */
  startedAt: z.string(),
  /** It is absent while the process runs, and stays absent if it is killed. */
  end: z
    .object({
      /** The time is in ISO 8601. */
      at: z.string(),
      status: z.number(),
      /** The code of the error with which it ended. */
      code: z.string().optional(),
    })
    .optional(),
});

export type ApplyRecord = z.infer<typeof applyJson>;

/** The last run that changed this host since it booted, or undefined if there is none. */
export function readApply(path = APPLY_FILE): ApplyRecord | undefined {
  try {
    return applyJson.safeParse(parseJson(readFileSync(path, "utf8"))).data;
  } catch {
    return undefined;
  }
}

/** Whether the recorded process is still running. */
export function isRunning({ pid, ticks, end }: ApplyRecord): boolean {
  return end === undefined && startTicks(pid) === ticks;
}

/** Records all output of a run for `tailmox attach` and Proxmox's task log, but saves it only once the run changes something. */
export interface RunRecorder {
  readonly output: Output;
  /** Starts saving to disk, and replaces the record of the previous run. */
  begin(): void;
  end(status: number, code?: string): void;
}

interface Places {
  readonly log?: string;
  readonly file?: string;
  /** The result of `taskArgv`, for a command that Proxmox should show. */
  readonly taskArgv?: Argv | undefined;
}

/** Write errors are ignored, so that a full /run affects only what `attach` can show. */
export function recordRun(
  command: string,
  { log = APPLY_LOG, file = APPLY_FILE, taskArgv }: Places = {},
): RunRecorder {
  const early: string[] = [];
  let record: ApplyRecord | undefined;
  let task: Task | undefined;
  return {
    output: {
      write: (text) => {
        if (record) ignoreErrors(() => appendFileSync(log, text));
        else early.push(text);
        task?.write(text);
      },
    },
    begin() {
      const { pid } = process;
      record = { command, pid, ticks: startTicks(pid), startedAt: isoNow() };
      ignoreErrors(() => {
        mkdirSync(dirname(log), { recursive: true, mode: 0o700 });
        replace(log, early.join(""));
        replace(file, JSON.stringify(record));
      });
      ignoreErrors(() => {
        task = taskArgv && openTask(spawn(taskArgv));
        task?.write(early.join(""));
      });
    },
    end(status, code) {
      if (!record || record.end) return;
      const end = { at: isoNow(), status, ...(code !== undefined && { code }) };
      record = { ...record, end };
      ignoreErrors(() => replace(file, JSON.stringify(record)));
      // The task outlives this process, so the command need not wait for it.
      void task?.end(
        status === 0 ? undefined : `${command} has failed with ${code ?? `exit status ${status}`}`,
      );
    },
  };
}

/** Replaces a file atomically, because `attach` may be reading it. */
function replace(path: string, text: string): void {
  writeFileSync(`${path}.new`, text, { mode: 0o600 });
  renameSync(`${path}.new`, path);
}

function ignoreErrors(write: () => void): void {
  try {
    write();
  } catch {
    // The run matters more than its record.
  }
}

/** It is "" if there is no such process. */
function startTicks(pid: number): string {
  return readProcess(pid)?.ticks ?? "";
}
