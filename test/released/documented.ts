/** Collects the command lines that the documentation for owners shows, with what the present code makes of each. */

import { readFileSync } from "node:fs";
import { join } from "node:path";
import { Glob } from "bun";
import { projectDir } from "../../lab/paths.ts";
import { findCommand } from "../../src/cli/argv.ts";
import { flagName } from "../../src/cli/command.ts";
import { UserError } from "../../src/errors.ts";
import { COMMANDS } from "../../src/program.ts";
import { findService } from "../../src/services/table.ts";
import { parse } from "../unit/cli/parse.ts";

/** The program's name at the start of a line, of a code span or of a command, up to the end of that command. */
const COMMAND_LINE = /(?<=^ *|[`#$|&;:] |`)tailmox((?: (?:"[^"]*"|'[^']*'|[^\s`|&;<>#()"']+))+)/gm;

/** The content of documented.json: the meaning of each line, which is given without the program's name. */
export async function documentedLines(): Promise<Record<string, string>> {
  const pages = [...new Glob("docs/**/*.md").scanSync(projectDir)].filter(
    (path) => !path.startsWith("docs/dev/"),
  );
  const text = ["README.md", "SECURITY.md", "CHANGELOG.md", ...pages]
    .map((path) => readFileSync(join(projectDir, path), "utf8").replace(/ \\\n */g, " "))
    .join("\n");
  const lines = new Set([...text.matchAll(COMMAND_LINE)].map(([, line = ""]) => line.trim()));
  const meanings: Record<string, string> = {};
  for (const line of [...lines].filter((one) => !one.includes("[options]")).sort()) {
    const meaning = await meaningOf(line);
    // The rest are sentences about tailmox.
    if (meaning !== undefined) meanings[line] = meaning;
  }
  return meanings;
}

/**
 * The name of the command that a line runs. A line that the parser refuses, because it has a placeholder or is only a part
 * of a command line, "mentions" its command if that has all of its options.
 */
export async function meaningOf(line: string): Promise<string | undefined> {
  const argv = (line.match(/"[^"]*"|'[^']*'|\S+/g) ?? []).map((word) => word.replace(/^["']|["']$/g, ""));
  if (findService(argv)) return "service";
  try {
    const { path, command, rest } = findCommand(Object.values(COMMANDS).flat(), argv);
    const runsNothing = !command || argv.includes("--help") || argv.includes("--version");
    const parsed = runsNothing ? undefined : await parse(argv).catch(refused);
    if (parsed) return parsed.name;
    const known = ["--help", "--version", ...Object.values(command?.flags ?? {}).map(flagName)];
    const options = rest.flatMap((word) => word.match(/^--[\w-]+/) ?? []);
    return options.every((one) => known.includes(one)) ? ["mentions", ...path].join(" ") : undefined;
  } catch (error) {
    return refused(error);
  }
}

function refused(error: unknown): undefined {
  if (!(error instanceof UserError && error.code === "E_USAGE")) throw error;
}
