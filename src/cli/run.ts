/**
 * Runs a command. It sets up the output, the lock, the log, the handling of Ctrl-C, and the gate through which every
 * change to a host passes. With --dry-run the gate is closed, and only the commands of src/host/read-only.ts may run.
 */

import { untilTestsGiveWay } from "../activity/test-failovers.ts";
import { type Cluster, openCluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import { isWarning } from "../format.ts";
import { closedGate, type Gate, openGate } from "../host/gate.ts";
import { type Host, openHost } from "../host/host.ts";
import { interrupted, outliveTerminal, type StopPoint, stopBetweenChanges } from "../host/interrupt.ts";
import { localTransport, ownHost, THIS_HOST } from "../host/local.ts";
import { type Journal, noJournal, openJournal, redact } from "../host/log.ts";
import { planJson, type ShownPlan } from "../host/plan.ts";
import { pollUntil } from "../host/run.ts";
import { lockRun, lockSettings } from "../host/run-lock.ts";
import { APPLY_UNIT, leaveSession, leftoversOf } from "../host/session.ts";
import type { Guide, Ui } from "../host/ui.ts";
import { type TaskType, taskArgv } from "../pve/task.ts";
import { VERSION } from "../version.ts";
import { openBrowser } from "./browser.ts";
import type { changeFlags, Given, readOnlyFlags } from "./command.ts";
import { guideOnTerminal } from "./guide.ts";
import { askOnTerminal, watchTerminal } from "./prompt.ts";
import { assertRoot, envelope, errorEnvelope, errorLines, reportError } from "./report-error.ts";
import { type RunRecorder, readApply, recordRun } from "./run-record.ts";
import { makeScreen, NOWHERE, type Output, type Screen, silentScreen } from "./screen.ts";

type ChangeFlags = Omit<Given<typeof changeFlags>, "yes" | "logFile"> & {
  /** Without a path no log is written. */
  readonly logFile: string | undefined;
};
export type ReadOnlyFlags = Given<typeof readOnlyFlags>;

/** What a command that changes this host works with. */
export interface CommandContext extends Ui {
  /** This host. Its gate is closed in a dry run. */
  readonly host: Host;
  readonly gate: Gate;
  readonly screen: Screen;
  /** Asks like `ask`, for a guided command. */
  readonly guide: Guide | undefined;
}

interface ChangeScope {
  /** The command changes only the tailnet, and may run on any machine. */
  readonly isTailnetOnly?: boolean;
  /** The stream for progress, for commands whose stdout must contain only the result. */
  readonly stream?: NodeJS.WriteStream;
  /** How Proxmox's task log shows the run, if at all. */
  readonly task?: readonly [type: TaskType, subject: string | undefined] | undefined;
}

/** The result of a command. */
export interface Done {
  readonly outcome: string;
  /** This is printed with --json. */
  readonly result: unknown;
  /** These closing lines are printed without --json. */
  readonly lines: readonly string[];
  /** The error of a partial failure. The result is still printed, and the exit status is the error's. */
  readonly failure?: UserError | undefined;
  /** The exit status of a command that ran without an error and reports its findings through it. The default is 0. */
  readonly exitCode?: number;
}

/**
 * Runs a command that changes something, and returns its exit status. It opens the journal, defers Ctrl-C to the end of
 * a step, and allows one run per host. At its first change the run detaches from its terminal, so that it finishes even
 * if that is closed, and `tailmox attach` can follow it (docs/dev/decisions.md#closed-terminals). Throws E_NOT_ROOT.
 */
export async function changeHere(
  command: string,
  flags: ChangeFlags,
  work: (context: CommandContext) => Promise<Done>,
  { isTailnetOnly = false, stream = process.stdout, task }: ChangeScope = {},
): Promise<number> {
  if (!isTailnetOnly) assertRoot();
  const terminal = watchTerminal();
  const recorder = recordRun(command, { taskArgv: task && taskArgv(...task) });
  const browser = openBrowser(terminal.output(stream));
  const shownSoFar: Shown = { done: [], plans: [], warnings: [] };
  const { done, plans, warnings } = shownSoFar;
  const screen = recordingScreen(
    browser?.screen(recorder.output) ?? openScreen(flags, terminal.output(stream), recorder),
    shownSoFar,
  );
  const log = flags.dryRun || flags.logFile === undefined ? noJournal : openJournal(flags.logFile);
  const journal = flags.verbose ? verboseJournal(log, screen) : log;
  const begin = isTailnetOnly ? undefined : () => beginApply(recorder, screen, journal);
  const gate = flags.dryRun ? closedGate : openGate(journal, begin);
  const host = openHost(localTransport(THIS_HOST), gate, journal);
  const fail = (error: unknown): number => {
    screen.fail();
    const code = error instanceof UserError ? error.code : "E_INTERNAL";
    if (code === "E_NOT_AGREED" && terminal.isGone)
      screen.note("The terminal was closed, which counts as No.");
    if (code === "E_INTERRUPTED" && done.length > 0) screen.note(`Done: ${done.join(", ")}.`);
    journal.write({ event: "end", code, error: String(error) });
    const circumstances = { changes: gate.passed, logPath: journal.path };
    recorder.output.write(`${errorLines(error, circumstances).join("\n")}\n`);
    const status = reportError(error, flags.json, circumstances);
    recorder.end(status, code);
    return status;
  };
  const leave = (point: StopPoint) =>
    process.exit(fail(gate.passed === 0 ? stoppedEarly() : interrupted(point)));
  stopBetweenChanges((line) => screen.note(line), leave);
  try {
    screen.say(`tailmox ${VERSION}\n`);
    if (!flags.dryRun && !isTailnetOnly) {
      lockRun();
      await waitForKilledRun(screen);
      await waitForSettings(screen);
      await untilTestsGiveWay(await openOwnCluster({ gate, journal }), screen);
    }
    const watch = terminal.watch((question) => recorder.output.write(redact(`  ?   ${question}\n`)));
    const ask = flags.json ? undefined : (browser?.ask(watch) ?? askOnTerminal(watch));
    const guide = ask && !browser ? guideOnTerminal(watch) : undefined;
    const context = { host, gate, journal, screen, progress: screen, ask, guide };
    const { outcome, result, lines, failure, exitCode = 0 } = await work(context);
    journal.write({ event: "end", outcome });
    for (const line of lines) screen.say(line);
    if (failure) {
      if (flags.json) process.stdout.write(`${errorEnvelope(failure, result)}\n`);
      else reportError(failure, false, { logPath: journal.path });
      recorder.output.write(`${errorLines(failure).join("\n")}\n`);
      recorder.end(failure.exitCode, failure.code);
      return failure.exitCode;
    }
    const dryRun = flags.dryRun && { dryRun: { plans: plans.map(planJson), warnings } };
    if (flags.json) process.stdout.write(`${envelope({ ok: true, result, ...dryRun })}\n`);
    recorder.end(exitCode);
    return exitCode;
  } catch (error) {
    return fail(error);
  }
}

async function waitForKilledRun(screen: Screen): Promise<void> {
  const last = readApply();
  if (!last || last.end || last.pid === process.pid) return;
  const leftovers = () => leftoversOf(last.pid);
  const first = await leftovers();
  if (first.length === 0) return;
  const phase = screen.phase("Last run", `was killed; waiting for its processes: ${first.join(", ")}`);
  const left = await pollUntil(60_000, 200, leftovers, ({ length }) => length === 0);
  if (left.length === 0) phase.ok("was killed; its processes have ended");
  else phase.warn(`was killed; still running: ${left.join(", ")}`);
}

/** The timer's run stops after its present step once a command has begun. One that hangs must not prevent a failover. */
async function waitForSettings(screen: Screen): Promise<void> {
  const isIdle = async (waitMs: number) => {
    const release = await lockSettings(waitMs).catch(() => undefined);
    release?.();
    return release !== undefined;
  };
  if (await isIdle(3_000)) return;
  const phase = screen.phase("Settings", "are being applied; waiting for the present step");
  if (await isIdle(30_000)) phase.ok("the step that was running has ended");
  else phase.warn("are still being applied; continuing anyway");
}

/** Progress goes to the run's record, and also to the terminal unless --json is given without --verbose. */
function openScreen({ json, verbose }: ChangeFlags, stream: Output, { output }: RunRecorder): Screen {
  if (!json) return makeScreen(stream, output);
  if (verbose && process.stderr.isTTY) return makeScreen(process.stderr, output);
  // A caller that follows stderr also gets each intermediate status, on a line of its own.
  const both = {
    write(text: string) {
      output.write(text);
      process.stderr.write(text);
    },
  };
  if (verbose) return makeScreen(NOWHERE, both);
  return { ...makeScreen(NOWHERE, output), visit: silentScreen.visit };
}

/** What a run has shown so far. */
interface Shown {
  /** The names of the completed steps. */
  readonly done: string[];
  readonly plans: ShownPlan[];
  readonly warnings: string[];
}

/** Wraps a screen so that it also collects what it shows. */
function recordingScreen(screen: Screen, { done, plans, warnings }: Shown): Screen {
  return {
    ...screen,
    note(...lines) {
      warnings.push(...lines.filter(isWarning));
      screen.note(...lines);
    },
    plan(plan) {
      plans.push(plan);
      screen.plan(plan);
    },
    step(count, name, usually) {
      const shown = screen.step(count, name, usually);
      return {
        ...shown,
        ok(result, isQuiet) {
          done.push(name);
          shown.ok(result, isQuiet);
        },
      };
    },
  };
}

async function beginApply(recorder: RunRecorder, screen: Screen, journal: Journal): Promise<void> {
  outliveTerminal();
  const problem = await leaveSession();
  recorder.begin();
  journal.write({ event: "apply", unit: APPLY_UNIT, ...(problem !== undefined && { trouble: problem }) });
  if (problem === undefined) return;
  screen.note(
    `!! tailmox could not detach from this session (${problem}). Stay logged in until it finishes. It survives a ` +
      "closed terminal, but a web shell or session manager may kill every process of the session.",
  );
}

function stoppedEarly(): UserError {
  return new UserError("E_INTERRUPTED", "interrupted before anything was changed", {
    likely: "Ctrl-C, a signal, or a closed terminal",
    fix: "run the same command again when you are ready",
  });
}

/** Opens this host for a read-only command, with a closed gate. */
export function openReadOnlyHost(flags: ReadOnlyFlags): Host {
  return openHost(localTransport(THIS_HOST), closedGate, readOnlyJournal(flags));
}

/** The journal of a read-only command. It is printed on stderr with --verbose, and saved only with --log-file. */
export function readOnlyJournal({ verbose, logFile }: ReadOnlyFlags): Journal {
  const journal = logFile === undefined ? noJournal : openJournal(logFile);
  return verbose ? verboseJournal(journal, makeScreen(process.stderr)) : journal;
}

/** Wraps a journal so that each change, command and request is also shown. */
function verboseJournal(journal: Journal, screen: Screen): Journal {
  return {
    ...journal,
    write(entry) {
      journal.write(entry);
      const { event, what, undo, argv, exit, ms, method, path, status } = entry;
      if (event === "change") screen.note(`change: ${what} (to undo: ${undo})`);
      if (event === "run" && Array.isArray(argv))
        screen.note(`ran: ${argv.join(" ")} (exit ${exit}, ${ms} ms)`);
      if (event === "request") screen.note(`asked: ${method} ${path} (${status}, ${ms} ms)`);
    },
  };
}

/** Opens the cluster with this host under its node name, whereas `context.host` is called "this host". */
export async function openOwnCluster({
  gate,
  journal,
}: Pick<CommandContext, "gate" | "journal">): Promise<Cluster> {
  return openCluster(await ownHost(gate, journal));
}

export function openOwnClusterReadOnly(flags: ReadOnlyFlags): Promise<Cluster> {
  return openOwnCluster({ gate: closedGate, journal: readOnlyJournal(flags) });
}

export const DRY_RUN = "Dry run: nothing was changed.";
