import { renderUnicodeCompact } from "uqr";
import { wrap } from "../format.ts";
import { redact } from "../host/log.ts";
import type { Phase, Progress, Together } from "../host/ui.ts";

export interface Screen extends Progress, Together {
  /** A line on its own. */
  say(line: string): void;
  /** What was under way has failed: its line ends with "!!". */
  fail(): void;
}

/**
 * Shows a report on a stream: on a terminal the current line lives, elsewhere only finished lines come. Where all of
 * it is kept as well, what goes on meanwhile has lines of its own.
 */
export function makeScreen(stream: Output, kept?: Output): Screen {
  let pending: Pending | undefined;
  const print = (lines: readonly string[]) => {
    const text = redact(lines.map((line) => `${line}\n`).join(""));
    pending?.live?.hide();
    stream.write(text);
    kept?.write(text);
  };
  const begin = (head: string, first: string, form: Form) => {
    const row: Row = { head, words: first, since: performance.now() };
    pending?.live?.stop();
    const keep = (words: string) => {
      const lines = wrap(words, `${head}..   `, " ".repeat(head.length + 5));
      kept?.write(redact(`${lines.join("\n")}\n`));
    };
    keep(first);
    const current: Pending = {
      live: stream.isTTY ? startLive(stream, () => [row]) : undefined,
      end(mark, words = row.words) {
        current.live?.stop();
        if (pending === current) pending = undefined;
        print(form(head, mark, words, secondsOf(row)));
      },
    };
    pending = current;
    return {
      update(words: string) {
        if (words !== row.words) keep(words);
        row.words = words;
        current.live?.draw();
      },
      ok: (words: string) => current.end("ok", words),
      absent: (words: string) => current.end("--", words),
      warn: (words: string) => current.end("!!", words),
      pause: () => current.live?.stop(),
    };
  };
  const together: Together["together"] = (names, doing) => {
    const width = Math.max(NAME_WIDTH, ...names.map((name) => name.length + 2));
    const since = performance.now();
    const rows = names.map((name): Row => ({ head: `  ${name.padEnd(width)}`, words: doing, since }));
    const open = new Set(rows);
    pending?.live?.stop();
    const live = stream.isTTY ? startLive(stream, () => [...open]) : undefined;
    const end = (row: Row, mark: string, words: string) => {
      if (!open.delete(row)) return;
      if (open.size === 0) {
        live?.stop();
        if (pending === current) pending = undefined;
      }
      print(phaseLines(row.head, mark, words, secondsOf(row)));
      if (open.size > 0) live?.draw();
    };
    const current: Pending = {
      live,
      end: (mark) => {
        for (const row of rows) end(row, mark, row.words);
      },
    };
    pending = current;
    return rows.map(
      (row): Phase => ({
        update(words) {
          row.words = words;
          if (open.has(row)) live?.draw();
        },
        ok: (words) => end(row, "ok", words),
        absent: (words) => end(row, "--", words),
        warn: (words) => end(row, "!!", words),
        pause: () => live?.stop(),
      }),
    );
  };
  return {
    together,
    phase: (name, doing) => begin(`  ${name.padEnd(NAME_WIDTH)}`, doing, phaseLines),
    step(count, name, usually) {
      const shown = begin(`  ${count}  `, `${name} (${usually})`, stepLines);
      return {
        update: (words) => shown.update(`${name}: ${words} (${usually})`),
        ok: (result) => shown.ok(`${name}: ${result}`),
        warn: (result) => shown.warn(`${name}: ${result}`),
      };
    },
    note: (...lines) => print(lines.flatMap((line) => wrap(line, NOTE, `${NOTE}${hang(line)}`))),
    visit(words, url) {
      print([...wrap(`${words}:`, NOTE, NOTE), "", `${NOTE}${url}`, "", ...qrLines(url, stream)]);
    },
    plan(title, steps, losses) {
      print([
        "",
        title,
        ...steps.flatMap(planLines),
        ...losses.flatMap((loss) => wrap(loss, "", hang(loss))),
        "",
      ]);
    },
    say: (line) => print([line]),
    fail: () => pending?.end("!!"),
  };
}

/** Shows nothing but what cannot wait, and that not on stdout: for --json. */
export const silentScreen: Screen = {
  visit: (words, url) => makeScreen(process.stderr).visit(words, url),
  phase: () => NO_PHASE,
  together: (names) => names.map(() => NO_PHASE),
  step: () => NO_PHASE,
  note: () => undefined,
  plan: () => undefined,
  say: () => undefined,
  fail: () => undefined,
};

const NO_PHASE = {
  update: () => undefined,
  ok: () => undefined,
  absent: () => undefined,
  warn: () => undefined,
  pause: () => undefined,
};

interface Pending {
  readonly live: Live | undefined;
  /** With its last words, where there are no others. */
  end(mark: string, words?: string): void;
}

/** Something that lasts. */
interface Row {
  readonly head: string;
  words: string;
  readonly since: number;
}

function secondsOf({ since }: Row): number {
  return (performance.now() - since) / 1000;
}

type Form = (head: string, mark: string, words: string, seconds: number) => string[];

const NAME_WIDTH = 12;
const NOTE = "      ";
const WIDTH = 80;

/** Name, verdict, evidence; the time at the right where it took long enough to be of interest. */
function phaseLines(head: string, mark: string, words: string, seconds: number): string[] {
  const lines = wrap(words, `${head}${mark}   `, " ".repeat(head.length + 5));
  const last = lines.pop() ?? "";
  const time = timeWords(seconds);
  if (last.length + 1 + time.length > WIDTH) return [...lines, last, time.padStart(WIDTH)];
  return [...lines, time === "" ? last : last.padEnd(WIDTH - time.length) + time];
}

/** A step's verdict stands at the right, under those of the others. */
function stepLines(head: string, mark: string, words: string, seconds: number): string[] {
  const lines = wrap(words, head, " ".repeat(head.length), WIDTH - 12);
  const last = lines.pop() ?? "";
  return [...lines, `${last.padEnd(WIDTH - 11)}${timeWords(seconds).padStart(7)}  ${mark}`];
}

function timeWords(seconds: number): string {
  return seconds < 1 ? "" : `${seconds.toFixed(1)} s`;
}

/** A line goes on below its words: not below its mark, nor left of its own margin. */
function hang(line: string): string {
  return " ".repeat(/^(?:!! |-- | *)/.exec(line)?.[0].length ?? 0);
}

function planLines({ title, why }: { title: string; why?: string }, index: number): string[] {
  const head = wrap(title, `  ${index + 1}. `, "     ");
  return why === undefined ? head : [...head, ...wrap(why, "       ", "       ")];
}

/** Where lines are written: a terminal or not. */
export interface Output {
  readonly isTTY?: boolean;
  readonly columns?: number;
  write(text: string): unknown;
}

/** The last lines of a terminal while something lasts. */
interface Live {
  draw(): void;
  /** Makes room for a finished line; they come back by themselves. */
  hide(): void;
  /** Takes them away. */
  stop(): void;
}

/** Lines that are written over twice a second: what goes on, and for how long already. */
function startLive(stream: Output, rows: () => readonly Row[]): Live {
  let drawn = 0;
  const hide = () => {
    stream.write(drawn > 1 ? `\r\x1b[${drawn - 1}A\x1b[J` : "\r\x1b[2K");
    drawn = 0;
  };
  const draw = () => {
    const lines = rows().map((row) => {
      const seconds = Math.floor(secondsOf(row));
      const time = seconds < 1 ? "" : `  ${seconds} s`;
      // The whole line has to fit, or the terminal would break it and keep the first half for good.
      const room = (stream.columns || 80) - 1 - time.length;
      return `${redact(`${row.head}..   ${row.words}`).slice(0, room)}${time}`;
    });
    hide();
    stream.write(lines.join("\n"));
    drawn = lines.length;
  };
  draw();
  const timer = setInterval(draw, 500);
  return {
    draw,
    hide,
    stop() {
      clearInterval(timer);
      hide();
    },
  };
}

/** A QR code of a page that somebody opens on a telephone; none off a terminal, or where it does not fit. */
function qrLines(url: string, { isTTY, columns }: Output): string[] {
  if (!isTTY || !speaksUtf8()) return [];
  const lines = renderUnicodeCompact(url, { border: 2 }).split("\n");
  const fits = lines.every((line) => line.length + INDENT.length < (columns || 80));
  return fits ? [...lines.map((line) => `${INDENT}${line}`), ""] : [];
}

const INDENT = "      ";

/** Half blocks need UTF-8; the first of these that is set decides (POSIX, locale). */
function speaksUtf8(): boolean {
  const { LC_ALL, LC_CTYPE, LANG } = process.env;
  return /utf-?8/i.test(LC_ALL || LC_CTYPE || LANG || "");
}
