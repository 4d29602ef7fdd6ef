import { statSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { type Answer, type Gathered, gatherArgv, readGathered } from "../../host/gather.ts";
import { undefinedIfMissing } from "../../host/local.ts";
import { fillIn } from "../../host/script.ts";
import { quote } from "../../host/ssh.ts";
import { probesFor } from "../../pve/probes.ts";
import { guestsProbe } from "./guests.ts";
import READER_SCRIPT from "./monitor-reader.sh" with { type: "text" };

/**
 * Whoever corosync lets in by uidgid.d may also end members and change its settings
 * (docs/facts/corosync.md#who-may-ask-corosync), and much of the rest only root can read. So a small program of root's
 * reads, and takes no input from anybody; the monitor, which talks to the network, sees the files that it writes, and
 * has no way to a change (docs/decisions.md#monitor).
 */
export const FACTS_DIR = "/run/tailmox-monitor/facts";

/** Seconds between two rounds. Starting programs is what it costs: twice as often is twice as much. */
export const ROUND_S = 60;

/**
 * What is read in every how many rounds: what takes much CPU, or hardly changes, seldom. Each part has all of those
 * before it, too, so a round writes one file, with one program that asks.
 */
const PARTS = ["now", "often", "seldom"] as const;
type Part = (typeof PARTS)[number];

const NOW = ["quorum", "stats", "units", "uptime", "init"];
const OFTEN = [
  "moves",
  ...["conf", "masterConf", "members", "group", "pmxcfs", "tailnet", "copies", "copyJobs", "upgrade"],
  ...["ha", "haNote", "spareHosts", "lanRecord", "firstCopies", "takeovers", "takeoverUnit"],
  ...["protectUnits", "holds", "holdErrors"],
];

function partOf(probe: string): Part {
  return NOW.includes(probe) ? "now" : OFTEN.includes(probe) ? "often" : "seldom";
}

/**
 * corosync's log tells what changes: a link, the members, the configuration
 * (docs/facts/corosync.md#tools-and-log-lines). So it is known at once, and nobody has to ask all the time.
 */
const EVENTS = "link: [0-9]+ is (up|down)|Members\\[|Config reload requested";

/** The text of the reader, which repeatedly runs the probes of `status` and `doctor`. */
export function readerProgram({
  node,
  address,
}: {
  readonly node: string;
  readonly address: string;
}): string {
  const probes = Object.entries({ ...probesFor(node, [], false), guests: guestsProbe(node) });
  const gather = gatherArgv({}, "").slice(0, -1);
  const argsOf = (part: Part) => {
    const chosen = probes.filter(([name]) => PARTS.indexOf(partOf(name)) <= PARTS.indexOf(part));
    return gatherArgv(Object.fromEntries(chosen), "")
      .slice(gather.length + 1)
      .map(quote)
      .join(" ");
  };
  return fillIn(READER_SCRIPT, {
    FACTS_DIR,
    ROUND_S,
    ADDRESS: quote(address),
    GATHER: gather.map(quote).join(" "),
    EVENTS: quote(EVENTS),
    NOW_PROBES: argsOf("now"),
    OFTEN_PROBES: argsOf("often"),
    SELDOM_PROBES: argsOf("seldom"),
  });
}

/**
 * What the reader has left, as one; undefined before its first round. Without the clock of `gather`, which is for others.
 * Throws what is no absence: a monitor without files to open does not know that this is no member.
 */
export async function readAnswers(folder = FACTS_DIR): Promise<OwnAnswers | undefined> {
  const read = await Promise.all(
    PARTS.map(async (name) => {
      const text = await readFile(join(folder, name), "utf8").catch(undefinedIfMissing);
      const mark = text?.slice(0, text.indexOf(" ")) ?? "";
      const part = text === undefined ? undefined : readGathered(text, mark);
      return part ? [{ round: Number.parseInt(mark, 10), ...part }] : [];
    }),
  );
  // By their rounds, since the host's clock may jump: what is newer replaces what is older.
  const parts = read.flat().sort((a, b) => a.round - b.round);
  const newest = parts.at(-1);
  if (!newest) return undefined;
  const answers = new Map<string, Answer>();
  const late = new Set<string>();
  const readMs = new Map<string, number>();
  for (const part of parts) {
    for (const [name, answer] of part.answers) {
      answers.set(name, answer);
      late.delete(name);
    }
    for (const name of part.late) {
      answers.delete(name);
      late.add(name);
    }
    for (const name of [...part.answers.keys(), ...part.late]) readMs.set(name, part.clockMs);
  }
  const changing = [...readMs].filter(([name]) => partOf(name) !== "seldom");
  const oldestMs = Math.min(newest.clockMs, ...changing.map(([, ms]) => ms));
  return { clockMs: newest.clockMs, oldestMs, answers, late };
}

/** When the reader has written last, ms since 1970; 0 before it did. Asked every 2 s, this way it costs next to nothing. */
export function writtenMs(folder = FACTS_DIR): number {
  const files = PARTS.map((part) => statSync(join(folder, part), { throwIfNoEntry: false }));
  return Math.max(0, ...files.map((file) => file?.mtimeMs ?? 0));
}

export interface OwnAnswers extends Omit<Gathered, "clock"> {
  /** When the oldest was read of those that change within minutes, by the same clock. */
  readonly oldestMs: number;
}
