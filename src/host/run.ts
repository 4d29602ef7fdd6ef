import { join } from "node:path";
import { messageOf, UserError } from "../errors.ts";
import { lastLines, timeSpan } from "../format.ts";
import { bytesOf, textOf } from "./bytes.ts";
import { clock } from "./clock.ts";
import { outlivesTerminal } from "./interrupt.ts";
import { plain } from "./log.ts";
import { isStuck, noteKilled } from "./stuck.ts";

export interface RunResult {
  readonly argv: readonly string[];
  /** It is null if a signal ended the command or it could not be started. */
  readonly exitCode: number | null;
  /** The unmodified output, or "" if it exceeded the size limit. */
  readonly stdout: string;
  /** The error output without control characters. After a timeout it ends with a note about that. */
  readonly stderr: string;
  readonly timedOut: boolean;
  readonly durationMs: number;
}

export interface RunOptions {
  /** The standard input, which is empty by default. Secrets go here and never into argv. */
  readonly input?: string;
  /** Binary standard input. */
  readonly inputBytes?: Uint8Array;
  /** Is called with each raw chunk of the error output. */
  readonly onStderr?: (text: string) => void;
  /** After this time the command gets SIGTERM, and SIGKILL 2 s later. The default is 1 minute. */
  readonly timeoutMs?: number;
  /** These variables are added to the environment of this process. */
  readonly env?: Readonly<Record<string, string>>;
  readonly cwd?: string;
  readonly signal?: AbortSignal;
  /** Starts the command in its own session, so that Ctrl-C does not reach it. */
  readonly ownSession?: boolean;
}

/** Runs a program without a shell. It does not throw if the program fails, so callers check `exitCode` and `timedOut`. */
export async function run(
  argv: readonly [string, ...string[]],
  options: RunOptions = {},
): Promise<RunResult> {
  const [file] = argv;
  const timeoutMs = options.timeoutMs ?? 60_000;
  const work = argv.join("\0");
  const isFree = async () => options.signal?.aborted === true || !isStuck(work);
  if (isStuck(work) && !(await waitFor(timeoutMs, 200, isFree))) {
    const stderr = withTimeoutNote(`an earlier ${file} is still blocked, and cannot be killed`, timeoutMs);
    return { argv, exitCode: null, stdout: "", stderr, timedOut: true, durationMs: timeoutMs };
  }
  const startedMs = clock.monotonic();
  const { exitCode, stdout, stderr, timedOut } = await Promise.try(start, argv, options).then(
    (child) => supervise(child, argv, { ...options, timeoutMs }),
    (error: unknown) => ({ exitCode: null, stdout: "", stderr: messageOf(error), timedOut: false }),
  );
  const said = timedOut ? withTimeoutNote(plain(stderr), timeoutMs) : plain(stderr);
  return { argv, exitCode, stdout, stderr: said, timedOut, durationMs: clock.monotonic() - startedMs };
}

type Child = Bun.Subprocess<"pipe", "pipe", "pipe">;

/** Throws if the program cannot be started. It uses no library, to keep services small (docs/dev/decisions.md#libraries). */
function start(argv: readonly string[], options: RunOptions): Child {
  const detached = options.ownSession === true || outlivesTerminal();
  const child = Bun.spawn([...argv], {
    stdio: ["pipe", "pipe", "pipe"],
    env: { ...process.env, ...options.env },
    ...(options.cwd ? { cwd: options.cwd } : workingDirectory()),
    detached,
  });
  if (!detached) attached.add(child);
  // A program may exit without reading its input.
  const input = options.inputBytes ?? bytesOf(options.input ?? "");
  Promise.try(() => child.stdin.write(input))
    .finally(() => child.stdin.end())
    .catch(() => undefined);
  return child;
}

/** Collects the output until the program has ended, and stops it if it is late, aborted or prints too much. */
async function supervise(child: Child, argv: readonly string[], options: RunOptions & { timeoutMs: number }) {
  const timers: Timer[] = [];
  const { promise: givenUp, resolve: giveUp } = Promise.withResolvers<void>();
  const stop = () => {
    child.kill();
    timers.push(setTimeout(() => child.kill("SIGKILL"), FORCE_MS));
    // A process that the program left behind may hold the pipes open, and must not keep this waiting.
    timers.push(setTimeout(giveUp, FORCE_MS + 1_000));
  };
  let timedOut = false;
  const onTimeout = () => {
    timedOut = true;
    stop();
  };
  timers.push(setTimeout(onTimeout, options.timeoutMs));
  if (options.signal?.aborted) stop();
  options.signal?.addEventListener("abort", stop);
  const [out, errors] = [collect(child.stdout, stop), collect(child.stderr, stop, options.onStderr)];
  await Promise.race([Promise.all([child.exited, out.ended, errors.ended]), givenUp]);
  const [stdout, stderr] = await Promise.all([out.close(), errors.close()]);
  for (const timer of timers) clearTimeout(timer);
  options.signal?.removeEventListener("abort", stop);
  attached.delete(child);
  // No signal ends a program that is blocked on /etc/pve (docs/dev/facts/proxmox.md#a-hanging-etcpve).
  if (child.exitCode === null && child.signalCode === null) noteKilled(argv.join("\0"), child.pid);
  if (stdout !== undefined && stderr !== undefined)
    return { exitCode: child.exitCode, stdout, stderr, timedOut };
  // Truncated output must not be mistaken for complete output.
  const message = `${argv[0]} printed more than ${MOST_BYTES / 1e6} MB and was terminated`;
  return { exitCode: null, stdout: "", stderr: message, timedOut };
}

/** The commands that end when this process exits. Ctrl-C and systemd send their signals to these directly. */
const attached = new Set<{ kill(): unknown }>();
process.once("exit", () => {
  for (const child of attached) child.kill();
});

/** Whether an absolute path names /etc/pve or something in it. Symbolic links are not followed. */
export function isInPve(path: string, root = "/"): boolean {
  return `${path}/`.startsWith(join(root, "etc/pve/"));
}

/** Programs never start in /etc/pve, because this process waits until its child has entered the directory. */
export function workingDirectory(): { readonly cwd?: string } {
  return isInPve(process.cwd()) ? { cwd: "/" } : {};
}

/** The note goes last, because error messages quote the end of the output. */
function withTimeoutNote(output: string, timeoutMs: number): string {
  const before = output === "" || output.endsWith("\n") ? output : `${output}\n`;
  return `${before}it timed out after ${timeSpan(timeoutMs)}`;
}

/** Reads a pipe. `close` returns its text so far, or undefined if it was too long. */
function collect(pipe: ReadableStream<Uint8Array>, onTooLong: () => void, onText?: (text: string) => void) {
  const reader = pipe.getReader();
  const chunks: Uint8Array[] = [];
  let bytes = 0;
  const read = async () => {
    while (bytes <= MOST_BYTES) {
      const { value } = await reader.read();
      if (value === undefined) return;
      chunks.push(value);
      bytes += value.length;
      onText?.(Buffer.from(value).toString());
    }
    onTooLong();
  };
  const close = async () => {
    await reader.cancel();
    return bytes > MOST_BYTES ? undefined : textOf(Buffer.concat(chunks));
  };
  return { ended: read(), close };
}

/** This is enough for the status of a tailnet with 10,000 hosts, and stops a peer whose output never ends. */
const MOST_BYTES = 16_000_000;

/** The time between SIGTERM and SIGKILL. */
const FORCE_MS = 2_000;

/** The timeout for a `sync` whose failure is ignored. Busy disks take minutes. */
export const SYNC_MS = 600_000;

/** Makes the error for a failed command. `likely` is the end of its error output, and is never empty. */
export type Failure = (command: string, likely: string, result: RunResult) => Error;

/** The failure of a command for which there is no better advice than to try it by hand. */
export function commandFailed({ name }: { readonly name: string }): Failure {
  return (command, likely) =>
    new UserError("E_COMMAND_FAILED", `${command} failed on ${name}`, {
      likely,
      fix: `run the command manually on ${name}`,
    });
}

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

/** Waits at most `ms` for the promise, and then throws the error that `late` makes. */
export async function withDeadline<T>(promise: Promise<T>, ms: number, late: () => Error): Promise<T> {
  const { promise: deadline, reject } = Promise.withResolvers<never>();
  const cancel = clock.after(ms, () => reject(late()));
  try {
    return await Promise.race([promise, deadline]);
  } finally {
    cancel();
  }
}

/** Calls `read` every `everyMs` until `isDone` accepts its value or `ms` have passed, and returns the last value. */
export async function pollUntil<T>(
  ms: number,
  everyMs: number,
  read: () => Promise<T>,
  isDone: (value: T) => boolean,
): Promise<T> {
  const deadline = clock.monotonic() + ms;
  for (;;) {
    const value = await read();
    if (isDone(value) || clock.monotonic() >= deadline) return value;
    await clock.sleep(everyMs);
  }
}

/** Calls `ask` every `everyMs` until it returns a value. Returns undefined after `ms`. */
export function poll<T>(ms: number, everyMs: number, ask: () => Promise<T | undefined>) {
  return pollUntil(ms, everyMs, ask, (answer) => answer !== undefined);
}

/** Checks a condition every `everyMs` until it holds. Returns false after `ms`. */
export function waitFor(ms: number, everyMs: number, holds: () => Promise<boolean>): Promise<boolean> {
  return pollUntil(ms, everyMs, holds, Boolean);
}

/** Works on all items at once. It waits for all before it throws the first error, so that none is left half done. */
export async function concurrently<T, R>(items: readonly T[], work: (item: T) => Promise<R>): Promise<R[]> {
  const settled = await Promise.allSettled(items.map(work));
  return settled.map((one) => {
    if (one.status === "fulfilled") return one.value;
    throw one.reason;
  });
}

/** Whether the program does not exist. Locally it then fails to start, and over SSH the shell exits with 127. */
export function isMissing(result: RunResult): boolean {
  const notStarted = result.exitCode === null && /ENOENT|Executable not found/.test(result.stderr);
  return notStarted || result.exitCode === 127;
}

/** Throws E_TOOL_MISSING if the program does not exist, so that its empty output is not taken for an answer. */
export function assertPresent(result: RunResult, debianPackage: string): RunResult {
  if (!isMissing(result)) return result;
  throw new UserError("E_TOOL_MISSING", `the program ${result.argv[0]} is missing on this host`, {
    likely: `the Debian package ${debianPackage} is not installed`,
    fix: `on this host, run: apt-get install ${debianPackage}`,
  });
}

/** The command that starts tailmox again: the executable, followed by the script if Bun runs it from source. */
export function ownProgram(): readonly [string, ...string[]] {
  const isCompiled = import.meta.path.startsWith("/$bunfs/");
  // Linux appends " (deleted)" when an upgrade has replaced the executable (proc_pid_exe(5)).
  return [process.execPath.replace(/ \(deleted\)$/, ""), ...(isCompiled ? [] : process.argv.slice(1, 2))];
}
