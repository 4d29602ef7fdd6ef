import { UserError } from "../errors.ts";
import { closedGate, type Gate, type Host, openGate, openHost } from "../host/host.ts";
import { interrupted, outliveTerminal, type StopPlace, stopBetweenChanges } from "../host/interrupt.ts";
import { localTransport } from "../host/local.ts";
import { type Journal, noJournal, openJournal, redact } from "../host/log.ts";
import { poll } from "../host/run.ts";
import { lockRun } from "../host/run-lock.ts";
import { APPLY_UNIT, leaveSession, leftoversOf } from "../host/session.ts";
import type { Ask, ShownPlan } from "../host/ui.ts";
import { VERSION } from "../version.ts";
import type { changeFlags, Given, readOnlyFlags } from "./command.ts";
import { askOnTerminal, watchTerminal } from "./prompt.ts";
import { envelope, errorEnvelope, errorLines, reportError } from "./report-error.ts";
import { type KeptApply, keepApply, readApply } from "./run-record.ts";
import { makeScreen, type Output, type Screen, silentScreen } from "./screen.ts";

type ChangeFlags = Omit<Given<typeof changeFlags>, "yes" | "logFile"> & {
  /** undefined: none is kept. */
  readonly logFile: string | undefined;
};
export type ReadOnlyFlags = Given<typeof readOnlyFlags>;

/** What a command that changes this host works with. */
export interface CommandContext {
  /** Behind the gate, which is closed for a dry run. */
  readonly host: Host;
  readonly gate: Gate;
  readonly journal: Journal;
  readonly screen: Screen;
  /** undefined where nobody can be asked. */
  readonly ask: Ask | undefined;
}

interface ChangeScope {
  /** Nothing of this host is changed, which may be any machine. */
  readonly isTailnetOnly?: boolean;
  /** Where it speaks: not on stdout where the result alone belongs there. */
  readonly stream?: NodeJS.WriteStream;
}

/** What came of it. */
export interface Done {
  readonly outcome: string;
  /** For --json. */
  readonly result: unknown;
  /** The closing lines, for people. */
  readonly lines: readonly string[];
  /** What of it failed, while the rest stands: the end is this error's. */
  readonly failure?: UserError | undefined;
}

/**
 * The frame of every command that changes something: a journal, Ctrl-C between two steps only. On this host one run at a
 * time, and with its first change it leaves its terminal behind: from there on it ends well though that is closed, and
 * `tailmox attach` shows it (docs/decisions.md#closed-terminals). Gives the exit status.
 */
export async function changeHere(
  command: string,
  flags: ChangeFlags,
  work: (place: CommandContext) => Promise<Done>,
  { isTailnetOnly = false, stream = process.stdout }: ChangeScope = {},
): Promise<number> {
  const terminal = watchTerminal();
  const kept = keepApply(command);
  const said: Said = { done: [], plans: [], warnings: [] };
  const { done, plans, warnings } = said;
  const screen = noting(openScreen(flags, terminal.output(stream), kept), said);
  const log = flags.dryRun || flags.logFile === undefined ? noJournal : openJournal(flags.logFile);
  const journal = flags.verbose ? telling(log, screen) : log;
  const begin = isTailnetOnly ? async () => undefined : () => beginApply(kept, screen, journal);
  const gate = flags.dryRun ? closedGate : withBeginning(openGate(journal), begin);
  const host = openHost(localTransport("this host"), gate, journal);
  const fail = (error: unknown): number => {
    screen.fail();
    const code = error instanceof UserError ? error.code : "E_INTERNAL";
    if (code === "E_NOT_AGREED" && terminal.isGone)
      screen.note("The terminal was closed, which counts as No.");
    if (code === "E_INTERRUPTED" && done.length > 0) screen.note(`Done: ${done.join(", ")}.`);
    journal.write({ event: "end", code, error: String(error) });
    const circumstances = { changes: gate.passed, logPath: journal.path };
    kept.output.write(`${errorLines(error, circumstances).join("\n")}\n`);
    const status = reportError(error, flags.json, circumstances);
    kept.end(status, code);
    return status;
  };
  const leave = (place: StopPlace) =>
    process.exit(fail(gate.passed === 0 ? stoppedEarly() : interrupted(place)));
  stopBetweenChanges((line) => screen.note(line), leave);
  try {
    screen.say(`tailmox ${VERSION}\n`);
    if (!flags.dryRun && !isTailnetOnly) {
      lockRun();
      await waitForKilledRun(screen);
    }
    const ask = flags.json
      ? undefined
      : terminal.asking(askOnTerminal(), (question) => kept.output.write(redact(`  ?   ${question}\n`)));
    const { outcome, result, lines, failure } = await work({ host, gate, journal, screen, ask });
    journal.write({ event: "end", outcome });
    for (const line of lines) screen.say(line);
    if (failure) {
      if (flags.json) process.stdout.write(`${errorEnvelope(failure, result)}\n`);
      else reportError(failure, false, { logPath: journal.path });
      kept.end(failure.exitCode, failure.code);
      return failure.exitCode;
    }
    const dryRun = flags.dryRun && { dryRun: { plans, warnings } };
    if (flags.json) process.stdout.write(`${envelope({ ok: true, result, ...dryRun })}\n`);
    kept.end(0);
    return 0;
  } catch (error) {
    return fail(error);
  }
}

async function waitForKilledRun(screen: Screen): Promise<void> {
  const last = readApply();
  if (!last || last.end || last.pid === process.pid) return;
  let left = await leftoversOf(last.pid);
  if (left.length === 0) return;
  const phase = screen.phase("Last run", `was killed; waiting for its processes: ${left.join(", ")}`);
  await poll(60_000, 200, async () => {
    left = await leftoversOf(last.pid);
    return left.length === 0 || undefined;
  });
  if (left.length === 0) phase.ok("was killed; its processes have ended");
  else phase.warn(`was killed; still running: ${left.join(", ")}`);
}

/** On stdout, or for --json not at all; and into the record of the run. */
function openScreen({ json, verbose }: ChangeFlags, stream: Output, { output }: KeptApply): Screen {
  if (!json) return makeScreen(stream, output);
  if (verbose && process.stderr.isTTY) return makeScreen(process.stderr, output);
  const nobody = { write: () => true };
  // For whoever follows it from elsewhere: what goes on now, too, each on a line of its own.
  const both = {
    write(text: string) {
      output.write(text);
      process.stderr.write(text);
    },
  };
  if (verbose) return makeScreen(nobody, both);
  return { ...makeScreen(nobody, output), visit: silentScreen.visit };
}

/** What a run has told so far. */
interface Said {
  /** Names of steps that were done. */
  readonly done: string[];
  readonly plans: ShownPlan[];
  readonly warnings: string[];
}

/** The screen, which notes what it shows. */
function noting(screen: Screen, { done, plans, warnings }: Said): Screen {
  return {
    ...screen,
    note(...lines) {
      warnings.push(...lines.filter((line) => line.startsWith("!! ")));
      screen.note(...lines);
    },
    plan(title, steps, losses) {
      const shown = steps.map(({ title, why }) => ({ title, ...(why !== undefined && { why }) }));
      plans.push({ title, steps: shown, losses });
      screen.plan(title, steps, losses);
    },
    step(count, name, usually) {
      const shown = screen.step(count, name, usually);
      return {
        ...shown,
        ok(result) {
          done.push(name);
          shown.ok(result);
        },
      };
    },
  };
}

/** The gate, with something that has to be there before the first change. */
function withBeginning(gate: Gate, begin: () => Promise<void>): Gate {
  let begun: Promise<void> | undefined;
  return {
    get passed() {
      return gate.passed;
    },
    async pass(host, change, apply) {
      begun ??= begin();
      await begun;
      return gate.pass(host, change, apply);
    },
  };
}

async function beginApply(kept: KeptApply, screen: Screen, journal: Journal): Promise<void> {
  outliveTerminal();
  const trouble = await leaveSession();
  kept.begin();
  journal.write({ event: "apply", unit: APPLY_UNIT, ...(trouble !== undefined && { trouble }) });
  if (trouble === undefined) return;
  screen.note(
    `!! tailmox could not detach from this session (${trouble}). Stay logged in until it finishes. It survives a ` +
      "closed terminal, but a web shell or session manager may kill every process of the session.",
  );
}

function stoppedEarly(): UserError {
  return new UserError("E_INTERRUPTED", "interrupted before anything was changed", {
    likely: "Ctrl-C, a signal, or a closed terminal",
    fix: "run the same command again when you are ready",
  });
}

/** This host for a command that only looks: its gate stays closed. */
export function openReadOnlyHost(flags: ReadOnlyFlags): Host {
  return openHost(localTransport("this host"), closedGate, readOnlyJournal(flags));
}

/** Told on stderr with --verbose, and kept only where --log-file names a place: looking leaves no trace. */
export function readOnlyJournal({ verbose, logFile }: ReadOnlyFlags): Journal {
  const kept = logFile === undefined ? noJournal : openJournal(logFile);
  return verbose ? telling(kept, makeScreen(process.stderr)) : kept;
}

/** Keeps the journal, and tells every change and command as well. */
function telling(journal: Journal, screen: Screen): Journal {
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

/** Throws E_NOT_ROOT for anybody else: Proxmox's own tools would, one after the other. */
export function assertRoot(): void {
  if (process.getuid?.() === 0) return;
  throw new UserError("E_NOT_ROOT", "this command must run as root", {
    likely: "it was started as an ordinary user",
    fix: "log in as root, or use sudo",
  });
}
