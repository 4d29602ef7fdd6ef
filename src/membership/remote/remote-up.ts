import { z } from "zod";
import { ERROR_CODES } from "../../error-codes.ts";
import { type ErrorCode, UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Argv, Host } from "../../host/host.ts";
import { assertNotStopped } from "../../host/interrupt.ts";
import { parseJson } from "../../host/json.ts";
import { PROGRAM } from "../../host/programs.ts";
import type { RunResult } from "../../host/run.ts";
import { unix } from "../../host/unix-text.ts";

export interface RemoteRun {
  /** The flags of `tailmox up`. */
  readonly flags: readonly string[];
  /** The key is sent on standard input. */
  readonly authKey: string | undefined;
  readonly timeoutMs: number;
  /** Receives the host's progress messages. */
  readonly onProgress: (message: string) => void;
  /** Shows a URL that somebody has to open. */
  readonly visit: (message: string, url: string) => void;
}

/** The result of `tailmox up --json` on a host. */
export interface RemoteResult {
  readonly outcome: string;
  readonly plans: readonly z.output<typeof plan>[];
  readonly warnings: readonly string[];
  /** The risks for which the host would refuse to apply its plan. */
  readonly risks?: readonly UserError[];
  readonly web?: z.output<typeof webJson>;
}

/** Runs `tailmox up --dry-run` on a host, and rethrows its error. */
export function planThere(host: Host, run: RemoteRun): Promise<RemoteResult> {
  return runUntilAnswered(host, run, (options) => host.run(argvOf("--dry-run", run), options));
}

/**
 * Runs `tailmox up --yes` on a host, and rethrows its error. The run continues there if the connection is lost. In that
 * case, and if another run is in progress, this waits for it to end and then runs the command again.
 */
export function upThere(host: Host, run: RemoteRun): Promise<RemoteResult> {
  const change = { what: `run tailmox up on ${host.name}`, undo: `tailmox undo on ${host.name}` };
  return runUntilAnswered(host, run, (options) =>
    host.change(change, (writer) => writer.run(argvOf("--yes", run), options)),
  );
}

function argvOf(how: "--dry-run" | "--yes", { flags, authKey }: RemoteRun): Argv {
  const key = authKey === undefined ? [] : ["--auth-key-file=-"];
  return [PROGRAM, "up", how, "--json", "--verbose", ...key, ...flags];
}

type Attempt = (options: Parameters<Host["run"]>[1]) => Promise<RunResult>;

async function runUntilAnswered(host: Host, run: RemoteRun, attempt: Attempt): Promise<RemoteResult> {
  const deadline = clock.monotonic() + run.timeoutMs;
  const leftMs = () => Math.max(1_000, Math.ceil(deadline - clock.monotonic()));
  for (let lost = 0; ;) {
    assertNotStopped();
    const input = run.authKey === undefined ? {} : { input: run.authKey };
    const result = await attempt({ ...input, timeoutMs: leftMs(), onStderr: listen(run) });
    const reply = answer.safeParse(parseJson(result.stdout)).data;
    if (reply?.ok) {
      const { plans = [], warnings = [] } = reply.dryRun ?? {};
      const { outcome, risks, web } = reply.result;
      return { outcome, plans, warnings, ...(risks && { risks: risks.map(asError) }), ...(web && { web }) };
    }
    const isBusy = reply?.error.code === "E_RUN_LOCKED";
    if (reply && !isBusy) throw asError(reply.error);
    if (!reply) lost += 1;
    // The exit code is null if ssh itself was killed.
    const isLost = !reply && [SSH_FAILED, null].includes(result.exitCode);
    if (result.timedOut || (!reply && !isLost) || lost > MOST_LOST) {
      throw resultUnknown(host.name, result);
    }
    if (reply && clock.monotonic() >= deadline) throw asError(reply.error);
    run.onProgress(isBusy ? "waiting for another tailmox run on that host" : "connection lost; trying again");
    await clock.sleep(AGAIN_MS);
    // `attach` exits when the run that it follows ends.
    await host.run([PROGRAM, "attach", "--json"], { timeoutMs: leftMs() });
  }
}

/** The exit code of ssh when it cannot connect or loses the connection (ssh(1)). */
const SSH_FAILED = 255;
const MOST_LOST = 5;
const AGAIN_MS = 3_000;

function resultUnknown(name: string, { stderr, timedOut, durationMs }: RunResult): UserError {
  const late = `it did not finish within ${Math.round(durationMs / 60_000)} min`;
  return new UserError("E_SEAT_LOST", `the result of tailmox up on ${name} is unknown`, {
    // tailmox indents its progress messages, so the other lines come from ssh.
    likely: timedOut ? late : lastLines(stderr.replace(unix(/^\s.*$/gm), "")) || "the connection was lost",
    fix: "it may still be running on that host; run the same command again to wait for it and resume",
  });
}

const text = z.string();
const plan = z.object({
  title: text,
  steps: z.array(z.object({ title: text, why: text.exactOptional() })),
  losses: z.array(text),
  notes: z.array(z.object({ code: text, subjects: z.array(text), lines: z.array(text) })).optional(),
});
const problem = z.object({ code: text, what: text, likely: text, fix: text });
const webJson = z.object({ url: text.exactOptional(), reason: text.exactOptional() });
const answer = z.discriminatedUnion("ok", [
  z.object({
    ok: z.literal(true),
    result: z.object({ outcome: text, risks: z.array(problem).optional(), web: webJson.optional() }),
    dryRun: z.object({ plans: z.array(plan), warnings: z.array(text) }).optional(),
  }),
  z.object({ ok: z.literal(false), error: problem.extend({ problems: z.array(problem).optional() }) }),
]);

type Problem = z.infer<typeof problem>;

function asError({
  code,
  what,
  likely,
  fix,
  problems = [],
}: Problem & { problems?: Problem[] | undefined }): UserError {
  const known = Object.keys(ERROR_CODES).find((one): one is ErrorCode => one === code) ?? "E_INTERNAL";
  return new UserError(known, what, { likely, fix, others: problems.slice(1).map(asError) });
}

/** Parses the progress messages and URLs that `--json --verbose` writes to standard error (src/cli/run.ts). */
export function listen({
  onProgress,
  visit,
}: Pick<RemoteRun, "onProgress" | "visit">): (text: string) => void {
  let rest = "";
  let note: string[] = [];
  return (more) => {
    const lines = (rest + more).split("\n").map((line) => line.slice(0, LONGEST_LINE));
    rest = lines.pop() ?? "";
    for (const line of lines) {
      const message = /^ {2}\S.*? \.\. {3}(\S.*)$/.exec(line)?.[1];
      const noted = /^ {6}(\S.*)$/.exec(line)?.[1];
      if (message !== undefined) onProgress(message.replace(/ \(usually [^)]*\)?$/, ""));
      if (noted !== undefined && /^https?:\/\/[!-~]{1,1000}$/.test(noted)) {
        visit(note.join(" ").replace(/:$/, ""), noted);
        note = [];
      } else if (noted !== undefined) {
        // Only the lines directly above a URL describe it.
        note = /^(ran|asked|change): /.test(noted) ? [] : [...note, noted].slice(-MOST_LINES);
      } else if (line !== "") {
        note = [];
      }
    }
  };
}

/** Only a URL can be this long. Everything else is wrapped at 80 columns. */
const LONGEST_LINE = 1_100;
/** The most lines that are kept as the description of a URL. */
const MOST_LINES = 10;
