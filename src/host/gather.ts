import { randomBytes } from "node:crypto";
import { clock } from "./clock.ts";
import gatherScript from "./scripts/gather.pl" with { type: "text" };

/** One of several commands that run concurrently, with its timeout. */
export interface Probe {
  readonly argv: readonly [string, ...string[]];
  readonly seconds: number;
}

/** The result of a probe. A probe that timed out or whose program is missing has none. */
export interface Answer {
  readonly exitCode: number;
  readonly stdout: string;
}

/** The answers of a host, by the names of their probes. */
export interface Gathered {
  readonly answers: ReadonlyMap<string, Answer>;
  /** The probes that timed out. */
  readonly late: ReadonlySet<string>;
  /** Whether the time for the whole ran out, so that some probes have neither answered nor timed out. */
  readonly isCut?: boolean;
  /** When the probes started, by the host's own clock, in ms since 1970. It is accurate to half a second. */
  readonly clockMs: number;
  /** How far that host's clock is ahead of this one's, and the possible error. */
  readonly clock: { readonly aheadMs: number; readonly accuracyMs: number };
}

/**
 * Runs many commands concurrently, so that one round trip is enough for all facts of a host. It does not wait for a
 * command that has timed out, because one that is blocked on /etc/pve survives even SIGKILL. Each timeout counts from
 * the start of its own command, because a busy host takes seconds to start them all. It loads no Perl modules and reads
 * files itself instead of starting cat, because the monitor runs it all day.
 *
 * Arguments: a marker that occurs in no output, then for each command its name, timeout in seconds, argument count and
 * arguments.
 */
const GATHER = ["perl", "-e", gatherScript, "--"] as const;

/** Runs the probes on a host, and leaves out those that do not finish in time. Returns undefined if nothing arrived. */
export async function gather(
  reader: Runner,
  probes: Readonly<Record<string, Probe>>,
  timeoutMs: number,
): Promise<Gathered | undefined> {
  const mark = `mark-${randomBytes(12).toString("hex")}`;
  const sentMs = clock.now();
  const { stdout, timedOut } = await reader.run(gatherArgv(probes, mark), { timeoutMs });
  const read = readGathered(stdout, mark);
  if (!read) return undefined;
  const gotMs = clock.now();
  // The host read its clock at some time between the request and the response.
  const skew = { aheadMs: read.clockMs - (sentMs + gotMs) / 2, accuracyMs: 500 + (gotMs - sentMs) / 2 };
  return { ...read, isCut: timedOut, clock: skew };
}

interface Runner {
  run(
    argv: readonly [string, ...string[]],
    options: { readonly timeoutMs: number },
  ): Promise<{ readonly stdout: string; readonly timedOut: boolean }>;
}

/** The command that runs these probes. */
export function gatherArgv(
  probes: Readonly<Record<string, Probe>>,
  mark: string,
): readonly [string, ...string[]] {
  const args = Object.entries(probes).flatMap(([name, { argv, seconds }]) => [
    name,
    String(seconds),
    String(argv.length),
    ...argv,
  ]);
  return [...GATHER, mark, ...args];
}

/** The inverse of `gatherArgv`. Returns undefined for any other command. */
export function gatheredCommands(argv: readonly string[]): string[][] | undefined {
  if (!GATHER.every((arg, index) => argv[index] === arg)) return undefined;
  const commands: string[][] = [];
  for (let at = GATHER.length + 1; at < argv.length;) {
    const first = at + 3;
    const next = first + Number(argv[at + 2]);
    // With an invalid count some commands would go unchecked, so an empty command is returned, which is not read-only.
    if (!(next > first)) return [[]];
    commands.push(argv.slice(first, next));
    at = next;
  }
  return commands;
}

/** Parses the output, which may be incomplete. Returns undefined if the script did not start. */
export function readGathered(stdout: string, mark: string): Omit<Gathered, "clock"> | undefined {
  const [head = "", ...parts] = stdout.split(`${mark} `).slice(1);
  const clockMs = Number.parseInt(head, 10);
  if (Number.isNaN(clockMs)) return undefined;
  const answers = new Map<string, Answer>();
  const late = new Set<string>();
  for (const part of parts) {
    const silent = /^(\S+) late\n$/.exec(part)?.[1];
    if (silent !== undefined) late.add(silent);
    const [heading = "", name, exitCode] = /^(\S+) (\d+)\n/.exec(part) ?? [];
    const text = part.slice(heading.length);
    if (name !== undefined && text.endsWith("\n"))
      answers.set(name, { exitCode: Number(exitCode), stdout: text.slice(0, -1) });
  }
  return { answers, late, clockMs };
}
