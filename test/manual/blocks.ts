/** Reads the console blocks of a page of the manual, and writes output into them (docs/dev/testing.md#output-in-the-manual). */
import { join } from "node:path";
import { Glob } from "bun";
import { projectDir } from "../../lab/paths.ts";

export interface Command {
  readonly host: string;
  /** What is typed after the prompt. */
  readonly typed: string;
  readonly output: readonly string[];
}

export interface Block {
  readonly kind: "block";
  /** The line numbers of the two fences, counted from 1. */
  readonly line: number;
  readonly endLine: number;
  /** A block in a numbered list is indented. */
  readonly indent: string;
  readonly commands: readonly Command[];
  /** The exit status that each of its commands must have. */
  readonly status: number;
  /** The page shows the output only from the last line that begins with this. */
  readonly from: string | undefined;
  /** The page also shows each question before that line, with its answer and the title of its plan. */
  readonly withQuestions: boolean;
  /** The lab's name for the host, where two hosts have the same prompt. */
  readonly on: string | undefined;
}

type Directions = Pick<Block, "status" | "from" | "withQuestions" | "on">;

const NO_DIRECTIONS: Directions = { status: 0, from: undefined, withQuestions: false, on: undefined };

/** What a comment says about the next block, or nothing if it names an action. */
function directionsIn(comment: string): Partial<Directions> | undefined {
  const [, word, rest = ""] = /^(\w+) (.+)$/.exec(comment) ?? [];
  if (word === "exit") return { status: Number(rest) };
  if (word === "from" || word === "on") return { [word]: rest };
  return comment === "with questions" ? { withQuestions: true } : undefined;
}

/** Something that happens to the lab between two blocks. */
export interface Action {
  readonly kind: "action";
  readonly line: number;
  readonly name: string;
}

/** Paths from the project's root. */
export function manualPages(): string[] {
  return ["README.md", "SECURITY.md", ...[...new Glob("docs/*/*.md").scanSync(projectDir)].sort()];
}

const PROMPT = /^root@([\w-]+):~# (\S.*)$/;

/** Returns the blocks and actions in the order of the page. Throws for a console block that cannot be run. */
export function parsePage(text: string): (Block | Action)[] {
  const lines = text.split("\n");
  const steps: (Block | Action)[] = [];
  let directions = NO_DIRECTIONS;
  for (let index = 0; index < lines.length; index += 1) {
    const line = index + 1;
    const [, name] = /^ *<!-- lab: (.+) -->$/.exec(lines[index] ?? "") ?? [];
    const more = directionsIn(name ?? "");
    if (more) directions = { ...directions, ...more };
    else if (name !== undefined) steps.push({ kind: "action", line, name });

    const [, indent = "", fence, language] = /^( *)(`{3,})(\w*)$/.exec(lines[index] ?? "") ?? [];
    if (fence === undefined) continue;
    index = lines.indexOf(`${indent}${fence}`, line);
    if (index === -1) throw new Error(`line ${line}: the code block is never closed`);
    if (language !== "console") continue;
    const body = lines.slice(line, index).map((one) => one.replace(indent, ""));
    steps.push({
      kind: "block",
      line,
      endLine: index + 1,
      indent,
      commands: commandsOf(body, line),
      ...directions,
    });
    directions = NO_DIRECTIONS;
  }
  return steps;
}

function commandsOf(body: readonly string[], line: number): Command[] {
  const commands: (Command & { output: string[] })[] = [];
  if (!PROMPT.test(body[0] ?? "")) throw new Error(`line ${line}: a console block must begin with a prompt`);
  for (const text of body) {
    const [, host, typed] = PROMPT.exec(text) ?? [];
    if (host !== undefined && typed !== undefined) commands.push({ host, typed, output: [] });
    else commands.at(-1)?.output.push(text);
  }
  return commands;
}

/** Throws if the output lacks the line with which the excerpt begins. */
export function excerpt(
  output: readonly string[],
  { from, withQuestions }: Pick<Block, "from" | "withQuestions">,
): readonly string[] {
  if (from === undefined) return output;
  const start = output.findLastIndex((line) => line.startsWith(from));
  if (start === -1) throw new Error(`no line of the output begins with "${from}"`);
  const questions = withQuestions ? output.slice(0, start).filter(isOfQuestion) : [];
  return ["[...]", ...questions, ...(questions.length > 0 ? ["[...]"] : []), ...output.slice(start)];
}

/** An answered question begins with a diamond, and its further lines with a bar. */
function isOfQuestion(line: string): boolean {
  return /^(?:◇|│ +\S|Plan\b|Paste )/.test(line);
}

/** Returns the page with the contents of these blocks replaced. They must come from `parsePage(text)`, in its order. */
export function rewritePage(text: string, blocks: readonly Block[]): string {
  const lines = text.split("\n");
  // From the end, so that the line numbers of the earlier blocks stay right.
  for (const { line, endLine, indent, commands } of blocks.toReversed()) {
    const body = commands.flatMap(({ host, typed, output }) => [`root@${host}:~# ${typed}`, ...output]);
    lines.splice(line, endLine - line - 1, ...body.map((one) => `${indent}${one}`.trimEnd()));
  }
  return lines.join("\n");
}

/** Returns the lines of the `sh` blocks in one section of a page. The walk does not run those by itself. */
export async function commandsUnder(page: string, heading: string): Promise<string[]> {
  const text = await Bun.file(join(projectDir, "docs", `${page}.md`)).text();
  const section = text.split("\n## ").find((one) => one.startsWith(`${heading}\n`)) ?? "";
  return [...section.matchAll(/```sh\n([^`]+)```/g)].flatMap(([, block = ""]) => block.trim().split(/\n */));
}
