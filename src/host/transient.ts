import { UserError } from "../errors.ts";
import { clock } from "./clock.ts";
import type { Argv, Writer } from "./host.ts";
import { type Failure, type RunResult, runOrThrow } from "./run.ts";
import { unix } from "./unix-text.ts";

/** The settings of a transient unit (systemd-run(1)). */
export interface Transient {
  /** Without a name, systemd invents one. A name can be taken only once at a time. */
  readonly unit?: string;
  readonly description?: string;
  /**
   * When systemd-run returns: by default once the unit has started, with "no-block" once it is queued, and with "wait"
   * once it has ended. With "scope" the command runs in the foreground and keeps its input and output. "pipe"
   * does the same for a service.
   */
  readonly mode?: "no-block" | "wait" | "scope" | "pipe";
  readonly type?: "exec" | "oneshot" | "forking";
  /** Starts the command after this many seconds, from the timer UNIT.timer. */
  readonly afterS?: number;
  readonly timerProperties?: readonly string[];
  /** Settings such as "KillMode=process". */
  readonly properties?: readonly string[];
  /** Keeps a failed unit loaded until `systemctl reset-failed`, so that its result can be read. */
  readonly keepFailed?: boolean;
}

/**
 * Runs a command as a transient unit, which depends neither on this process nor on its SSH connection. With `failure`
 * it throws unless systemd-run succeeds; without it the caller checks the result. Except in a scope, systemd expands
 * `${NAME}` and `$$` in the arguments, also inside a script.
 */
export function runTransient(
  writer: Pick<Writer, "run">,
  argv: Argv,
  options: Transient & { readonly timeoutMs?: number; readonly failure?: Failure },
): Promise<RunResult> {
  const { failure, timeoutMs = 30_000 } = options;
  const command = transientArgv(argv, options);
  return failure ? runOrThrow(writer, command, failure, { timeoutMs }) : writer.run(command, { timeoutMs });
}

/** The command line of `runTransient`, for callers that pass commands to a runner of their own. */
export function transientArgv(argv: Argv, options: Transient): Argv {
  const {
    unit,
    description,
    mode,
    type,
    afterS,
    timerProperties = [],
    properties = [],
    keepFailed,
  } = options;
  const flags = [
    !keepFailed && "--collect",
    mode && `--${mode}`,
    type && `--service-type=${type}`,
    unit && `--unit=${unit}`,
    // By default a timer may fire up to a minute late.
    ...(afterS === undefined ? [] : [`--on-active=${afterS}`, "--timer-property=AccuracySec=1s"]),
    ...timerProperties.map((property) => `--timer-property=${property}`),
    ...properties.map((property) => `--property=${property}`),
    description && `--description=${description}`,
  ];
  return ["systemd-run", "--quiet", ...flags.flatMap((flag) => flag || []), "--", ...argv];
}

export interface UnitResult {
  readonly stdout: string;
  readonly stderr: string;
  readonly timedOut: boolean;
  readonly durationMs: number;
}

interface UnitOptions {
  /** The name of the unit, without its suffix. */
  readonly unit: string;
  readonly timeoutMs: number;
  /** Extends the timeout, depending on the output so far. */
  readonly moreMs?: (stdout: string) => number;
  /**
   * Commands that systemd runs when the program has ended, even if this process is gone by then. `output` is the file
   * with the program's output. A failure skips the remaining commands, unless the command's name starts with a hyphen.
   */
  readonly afterwards?: (output: string) => readonly Argv[];
  /** Lets the program's children keep running when it ends or is stopped. */
  readonly leaveChildren?: boolean;
  /** Is called about twice a second with all output so far. */
  readonly onOutput?: (stdout: string) => void;
}

/**
 * Runs a program as a transient unit, follows its output, and waits for it to end. After the timeout systemd ends every
 * process in the unit. A signal would not be enough, because programs such as pvecm fork workers.
 */
export async function runInUnit(writer: Writer, argv: Argv, options: UnitOptions): Promise<UnitResult> {
  const { unit } = options;
  const started = clock.monotonic();
  try {
    await removeUnitFiles(writer, unit);
    await writer.write(streamFile(unit, "in"), "", 0o600);
    await start(writer, argv, options);
    const timedOut = !(await untilEnded(writer, options, started));
    if (timedOut) await writer.run(["systemctl", "stop", unit], { timeoutMs: 30_000 });
    return {
      stdout: (await writer.text(streamFile(unit, "out"))) ?? "",
      stderr: (await writer.text(streamFile(unit, "err"))) ?? "",
      timedOut,
      durationMs: clock.monotonic() - started,
    };
  } finally {
    await removeUnitFiles(writer, unit);
    await writer.run(["systemctl", "reset-failed", unit], { timeoutMs: 10_000 });
  }
}

/** Removes the files of `runInUnit`, which a killed run leaves behind. */
export async function removeUnitFiles(writer: Writer, unit: string): Promise<void> {
  for (const stream of ["in", "out", "err"] as const) await writer.remove(streamFile(unit, stream));
}

function streamFile(unit: string, stream: "in" | "out" | "err"): string {
  return `/run/tailmox/${unit}.${stream}`;
}

async function start(
  writer: Writer,
  argv: Argv,
  { unit, leaveChildren, afterwards }: UnitOptions,
): Promise<void> {
  const properties = [
    `StandardInput=file:${streamFile(unit, "in")}`,
    // The output is appended, because the commands of `afterwards` open these files again.
    `StandardOutput=append:${streamFile(unit, "out")}`,
    `StandardError=append:${streamFile(unit, "err")}`,
    "TimeoutStopSec=10",
    ...(leaveChildren ? ["KillMode=process"] : []),
    // The quotes keep systemd from splitting an argument at a space. No argument contains a quote or a dollar sign.
    ...(afterwards?.(streamFile(unit, "out")) ?? []).map((argv) => {
      const mayFail = argv[0].startsWith("-") ? "-" : "";
      return `ExecStopPost=${mayFail}"${argv.join('" "').slice(mayFail.length)}"`;
    }),
    // pvecm runs ssh-copy-id, which looks for the keys under HOME.
    "Environment=HOME=/root LC_ALL=C PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
  ];
  const { exitCode, stderr } = await runTransient(writer, argv, {
    unit,
    type: "exec",
    properties,
    keepFailed: true,
  });
  if (exitCode === 0) return;
  throw new UserError("E_COMMAND_FAILED", `${argv[0]} could not be started as unit ${unit}`, {
    likely: stderr.trim() || "systemd-run printed nothing",
    fix: "check systemctl status on that host, then try again",
  });
}

/** Returns false if the unit is still running at its timeout. */
async function untilEnded(writer: Writer, options: UnitOptions, started: number): Promise<boolean> {
  const { unit, timeoutMs, onOutput, moreMs } = options;
  let limitMs = timeoutMs;
  for (let pauseMs = 50; clock.monotonic() - started < limitMs; pauseMs = Math.min(400, 2 * pauseMs)) {
    await clock.sleep(pauseMs);
    const output = (await writer.text(streamFile(unit, "out"))) ?? "";
    onOutput?.(output);
    limitMs = timeoutMs + (moreMs?.(output) ?? 0);
    const { exitCode, stdout } = await writer.run(["systemctl", "show", unit, "--property=ActiveState"], {
      timeoutMs: 10_000,
    });
    // Without an answer the program may still be running, and the caller must not start to undo its work.
    if (exitCode !== 0) continue;
    if (!unix(/^ActiveState=(active|activating|deactivating|reloading)$/m).test(stdout)) return true;
  }
  return false;
}
