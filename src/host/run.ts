import type { Readable } from "node:stream";
import { execa } from "execa";
import { UserError } from "../errors.ts";
import { lastLines, timeSpan } from "../format.ts";
import { bytesOf, textOf } from "./bytes.ts";
import { clock } from "./clock.ts";
import { outlivesTerminal } from "./interrupt.ts";
import { plain } from "./log.ts";

export interface RunResult {
  readonly argv: readonly string[];
  /** null when a signal ended the command, or it could not be started. */
  readonly exitCode: number | null;
  /** As it came; "" when it was longer than any answer is. */
  readonly stdout: string;
  /** Words for people: plain text, whatever the program or the host behind it sent; of a time-out it says so. */
  readonly stderr: string;
  readonly timedOut: boolean;
  readonly durationMs: number;
}

export interface RunOptions {
  /** Written to standard input, which is closed otherwise. The place for secrets: never in argv. */
  readonly input?: string;
  /** The same for what is no text. */
  readonly inputBytes?: Uint8Array;
  /** Called with each piece of standard error, as it comes: not cleaned. */
  readonly onStderr?: (text: string) => void;
  /** After this many ms the command gets SIGTERM, 2 s later SIGKILL. Default 60000. */
  readonly timeoutMs?: number;
  /** Added to the environment of this process. */
  readonly env?: Readonly<Record<string, string>>;
  readonly cwd?: string;
  readonly signal?: AbortSignal;
  /** true: in a session of its own, so that a Ctrl-C meant for this program does not reach it. */
  readonly ownSession?: boolean;
}

/**
 * Runs a program by its argument list, never through a shell, and gives back what came of it.
 * Does not throw for a failing command: look at `exitCode` and `timedOut`.
 */
export async function run(
  argv: readonly [string, ...string[]],
  options: RunOptions = {},
): Promise<RunResult> {
  const [file, ...args] = argv;
  const timeoutMs = options.timeoutMs ?? 60_000;
  const child = execa(file, args, {
    reject: false,
    stripFinalNewline: false,
    // Gathered here: execa writes all of it into the text of its errors, character by character.
    buffer: false,
    timeout: timeoutMs,
    forceKillAfterDelay: FORCE_MS,
    input: options.inputBytes ?? bytesOf(options.input ?? ""),
    ...(options.env && { env: options.env }),
    ...(options.cwd && { cwd: options.cwd }),
    ...((options.ownSession || outlivesTerminal()) && { detached: true }),
    ...(options.signal && { cancelSignal: options.signal }),
  });
  const { onStderr } = options;
  if (onStderr) child.stderr.on("data", (chunk: Buffer) => onStderr(chunk.toString()));
  let isTooLong = false;
  const tooLong = () => {
    isTooLong = true;
    child.kill();
    letGo();
  };
  const [stdout, stderr] = [gather(child.stdout, tooLong), gather(child.stderr, tooLong)];
  // What the program left behind may hold its pipes open; that must not keep us waiting.
  const letGo = () => {
    child.stdout.destroy();
    child.stderr.destroy();
  };
  const lastMs = timeoutMs + FORCE_MS + 500;
  const late = setTimeout(letGo, lastMs);
  const onAbort = () => setTimeout(letGo, FORCE_MS + 500).unref();
  options.signal?.addEventListener("abort", onAbort, { once: true });
  // No signal ends a program that waits for an answer of /etc/pve (docs/facts/proxmox.md#a-full-disk).
  const unkilled = { exitCode: undefined, originalMessage: "", timedOut: true, durationMs: lastMs };
  const result = await withDeadline(child, lastMs + 500, () => new Error("it lives on")).catch(
    () => unkilled,
  );
  clearTimeout(late);
  options.signal?.removeEventListener("abort", onAbort);
  const { timedOut, durationMs } = result;
  if (isTooLong) {
    // Half an answer must not be read as a whole one.
    const words = `${file} printed more than ${MOST_BYTES / 1e6} MB and was terminated`;
    return { argv, exitCode: null, stdout: "", stderr: words, timedOut, durationMs };
  }
  const notStarted = result.exitCode === undefined && !timedOut ? (result.originalMessage ?? "") : "";
  return {
    argv,
    exitCode: result.exitCode ?? null,
    stdout: stdout(),
    stderr: timedOut ? lateWords(plain(stderr()), timeoutMs) : plain(stderr() || notStarted),
    timedOut,
    durationMs,
  };
}

/** At the end, which is what errors show: whoever quotes a command that gave no reason has one. */
function lateWords(said: string, timeoutMs: number): string {
  const before = said === "" || said.endsWith("\n") ? said : `${said}\n`;
  return `${before}it timed out after ${timeSpan(timeoutMs)}`;
}

/** Gives what the stream has brought so far. */
function gather(stream: Readable, tooLong: () => void): () => string {
  const chunks: Buffer[] = [];
  let bytes = 0;
  stream.on("data", (chunk: Buffer) => {
    chunks.push(chunk);
    bytes += chunk.length;
    if (bytes > MOST_BYTES) tooLong();
  });
  return () => textOf(Buffer.concat(chunks));
}

/** Room for the status of a tailnet of ten thousand hosts; a peer that never stops to speak is stopped. */
const MOST_BYTES = 16_000_000;

/** Between SIGTERM and SIGKILL. */
const FORCE_MS = 2_000;

/** For a `sync` after which the work goes on whatever it says: busy disks take minutes. */
export const SYNC_MS = 600_000;

/** As `run`, but throws E_COMMAND_FAILED or E_COMMAND_TIMEOUT unless the command exits 0; gives its stdout. */
export async function runOk(argv: readonly [string, ...string[]], options: RunOptions = {}): Promise<string> {
  const result = await run(argv, options);
  if (result.exitCode === 0) return result.stdout;
  const words = result.stderr.trim() || result.stdout.trim() || "it printed nothing";
  throw result.timedOut
    ? new UserError("E_COMMAND_TIMEOUT", `${argv[0]} timed out after ${result.durationMs.toFixed(0)} ms`, {
        likely: `the command is hanging, or this machine is overloaded: ${argv.join(" ")}`,
        fix: "run the command manually to see what it is waiting for",
      })
    : new UserError("E_COMMAND_FAILED", `${argv.join(" ")} failed (exit ${result.exitCode})`, {
        likely: lastLines(words, 4),
        fix: "check the command's output above, or run it manually",
      });
}

/** Makes the error for a failed command. `likely` is the end of its error output, and is never empty. */
export type Failure = (command: string, likely: string, result: RunResult) => Error;

/** Runs a command on a host, and throws what `failure` makes unless it exits with 0. The default timeout is 2 minutes. */
export async function runOrThrow(
  host: { run(argv: readonly [string, ...string[]], options: RunOptions): Promise<RunResult> },
  argv: readonly [string, ...string[]],
  failure: Failure,
  options: RunOptions = {},
): Promise<RunResult> {
  const result = await host.run(argv, { timeoutMs: 120_000, ...options });
  if (result.exitCode === 0) return result;
  // The text of a script would bury the message.
  const command = argv.map((arg) => (arg.includes("\n") ? "..." : arg)).join(" ");
  throw failure(command, lastLines(result.stderr, 3) || "it gave no reason", result);
}

/**
 * Gives a function that runs a command on a host, and throws what `failed` makes of the command and its last words
 * unless it exits 0.
 */
export function orFail(failed: (command: string, likely: string) => Error, timeoutMs = 120_000) {
  return async (
    host: { run(argv: readonly [string, ...string[]], options: RunOptions): Promise<RunResult> },
    argv: readonly [string, ...string[]],
  ): Promise<RunResult> => {
    const result = await host.run(argv, { timeoutMs });
    if (result.exitCode === 0) return result;
    // Of a program in an argument nobody wants to read the text.
    const command = argv.map((word) => (word.includes("\n") ? "..." : word)).join(" ");
    throw failed(command, lastLines(result.stderr, 3) || "it gave no reason");
  };
}

/** Waits for the promise, but no longer than `ms`: then throws what `late` makes. */
export async function withDeadline<T>(promise: Promise<T>, ms: number, late: () => Error): Promise<T> {
  const { promise: deadline, reject } = Promise.withResolvers<never>();
  const cancel = clock.after(ms, () => reject(late()));
  try {
    return await Promise.race([promise, deadline]);
  } finally {
    cancel();
  }
}

/** Asks until the answer is not undefined, every `everyMs`, for at most `ms`; then gives undefined. */
export async function poll<T>(
  ms: number,
  everyMs: number,
  ask: () => Promise<T | undefined>,
): Promise<T | undefined> {
  const deadline = clock.monotonic() + ms;
  for (;;) {
    const answer = await ask();
    if (answer !== undefined || clock.monotonic() >= deadline) return answer;
    await clock.sleep(everyMs);
  }
}

/** True when there is no such program: locally it could not be started, over ssh the shell says 127. */
export function isMissing(result: RunResult): boolean {
  const notStarted = result.exitCode === null && /ENOENT|Executable not found/.test(result.stderr);
  return notStarted || result.exitCode === 127;
}

/** Throws E_TOOL_MISSING when the program is not there: that must never be read as an answer. */
export function assertPresent(result: RunResult, debianPackage: string): RunResult {
  if (!isMissing(result)) return result;
  throw new UserError("E_TOOL_MISSING", `the program ${result.argv[0]} is missing on this host`, {
    likely: `the Debian package ${debianPackage} is not installed`,
    fix: `on this host, run: apt-get install ${debianPackage}`,
  });
}

/** How this very program is started again: its file, and the script where Bun runs it from source. */
export function ownProgram(): readonly [string, ...string[]] {
  const isCompiled = import.meta.path.startsWith("/$bunfs/");
  // So Linux names a file that an upgrade has replaced: the new one stands in its place (proc_pid_exe(5)).
  return [process.execPath.replace(/ \(deleted\)$/, ""), ...(isCompiled ? [] : process.argv.slice(1, 2))];
}
