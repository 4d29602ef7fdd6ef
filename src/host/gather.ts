import { randomBytes } from "node:crypto";
import { clock } from "./clock.ts";
import gatherScript from "./scripts/gather.pl" with { type: "text" };

/** A command of several that run at once, and how long it is waited for. */
export interface Probe {
  readonly argv: readonly [string, ...string[]];
  readonly seconds: number;
}

/** What a command printed on stdout; undefined when it did not end in time, or there is no such program. */
export interface Answer {
  readonly exitCode: number;
  readonly stdout: string;
}

/** Answers by the names of their probes. */
export interface Gathered {
  readonly answers: ReadonlyMap<string, Answer>;
  /** Those that had not ended after their seconds. */
  readonly late: ReadonlySet<string>;
  /** When it began, by the host's own clock: ms since 1970, good to half a second. */
  readonly clockMs: number;
  /** How far its clock is ahead of this host's, and by how much that may be wrong. */
  readonly clock: { readonly aheadMs: number; readonly accuracyMs: number };
}

/**
 * Runs many commands on a host at once, and so asks it for everything in one round trip. Whoever reads a file system
 * that hangs (/etc/pve) may not even end when it is killed: nobody waits for it, and it ends with the file system's
 * hang. In perl, of which perl-base is enough, without modules, which cost more than all else in it; and files are read
 * by it as cat would do, because the monitor asks again and again. Words after it: a mark that no answer can have, then
 * for each command its name, seconds, number of words, words.
 */
const GATHER = ["perl", "-e", gatherScript, "--"] as const;

/** Runs all of them on a host; what has not ended when the time is over is left out. Undefined when nothing came. */
export async function gather(
  reader: Asked,
  probes: Readonly<Record<string, Probe>>,
  timeoutMs: number,
): Promise<Gathered | undefined> {
  const mark = `mark-${randomBytes(12).toString("hex")}`;
  const sentMs = clock.now();
  const { stdout } = await reader.run(gatherArgv(probes, mark), { timeoutMs });
  const read = readGathered(stdout, mark);
  if (!read) return undefined;
  const gotMs = clock.now();
  // Its clock was read somewhere between the question and the answer.
  const skew = { aheadMs: read.clockMs - (sentMs + gotMs) / 2, accuracyMs: 500 + (gotMs - sentMs) / 2 };
  return { ...read, clock: skew };
}

/** As much of a host as this needs. */
interface Asked {
  run(
    argv: readonly [string, ...string[]],
    options: { readonly timeoutMs: number },
  ): Promise<{ readonly stdout: string }>;
}

/** The command that runs all of them. */
export function gatherArgv(
  probes: Readonly<Record<string, Probe>>,
  mark: string,
): readonly [string, ...string[]] {
  const words = Object.entries(probes).flatMap(([name, { argv, seconds }]) => [
    name,
    String(seconds),
    String(argv.length),
    ...argv,
  ]);
  return [...GATHER, mark, ...words];
}

/** The commands that such a command runs; undefined when it is another one. */
export function gatheredCommands(argv: readonly string[]): string[][] | undefined {
  if (!GATHER.every((word, index) => argv[index] === word)) return undefined;
  const commands: string[][] = [];
  for (let at = GATHER.length + 1; at < argv.length; ) {
    const first = at + 3;
    const next = first + Number(argv[at + 2]);
    // Anything but a number of words would leave some unread.
    if (!(next > first)) return [[]];
    commands.push(argv.slice(first, next));
    at = next;
  }
  return commands;
}

/** Reads what it printed so far; undefined when it did not even begin. */
export function readGathered(stdout: string, mark: string): Omit<Gathered, "clock"> | undefined {
  const [head = "", ...parts] = stdout.split(`${mark} `).slice(1);
  const clockMs = Number.parseInt(head, 10);
  if (Number.isNaN(clockMs)) return undefined;
  const answers = new Map<string, Answer>();
  const late = new Set<string>();
  for (const part of parts) {
    const silent = /^(\S+) late\n$/.exec(part)?.[1];
    if (silent !== undefined) late.add(silent);
    const [, name, exitCode, text] = /^(\S+) (\d+)\n(.*)\n$/s.exec(part) ?? [];
    if (name !== undefined && text !== undefined)
      answers.set(name, { exitCode: Number(exitCode), stdout: text });
  }
  return { answers, late, clockMs };
}
