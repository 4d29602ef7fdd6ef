import { expect, test } from "bun:test";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { Glob } from "bun";
import { projectDir } from "../../lab/paths.ts";
import { parsePage } from "../manual/blocks.ts";

/** Commands that destroy data, as a message or a page spells them. Code that runs one has it as a list of arguments. */
const DESTRUCTIVE = new RegExp(
  [
    /zfs (?:destroy|rollback|release)|pvesr (?:delete|enable)|pvesm (?:free|remove)/,
    /(?:qm|pct) (?:destroy|rollback|delsnapshot)|pveceph purge|pvenode cert delete|apt(?:-get)? purge tail/,
    /STORAGE --delete|--unreplicated \S+ --delete|tailmox replicate --remove|tailmox testbed (?:destroy|revert)|rm -rf? \/(?:etc|var)/,
  ]
    .map(({ source }) => source)
    .join("|"),
  "g",
);
const NAMES_THE_LOSS = /delet|destroy|discard|erase|overwrit|throws away|\blos(?:es?|t)\b/i;

/** docs/dev/facts/ describes other programs and advises nothing, and docs/reference/commands.md is made from src/. */
const FILES = ["src/**/*.ts", "docs/*/*.md", "README.md", "packaging/{prerm,postinst}"];
const SKIPPED = /^docs\/reference\/commands\.md$/;

test("advice that destroys data says so next to the command", async () => {
  const files = FILES.flatMap((glob) => [...new Glob(glob).scanSync(projectDir)]);
  const silent: string[] = [];
  for (const file of files.filter((one) => !SKIPPED.test(one))) {
    const text = await readFile(join(projectDir, file), "utf8");
    const lines = text.split("\n");
    const output = file.endsWith(".md") ? recordedOutput(text) : [];
    for (const [index, line] of lines.entries()) {
      const [command] = line.match(DESTRUCTIVE) ?? [];
      if (command === undefined || !isAdvice(file, line) || output.includes(line.trim())) continue;
      // A message may continue on the next line of the source, and so may a comment on an example.
      const said = `${line} ${lines[index + 1]}`.replace(DESTRUCTIVE, "");
      if (!NAMES_THE_LOSS.test(said)) silent.push(`${file}:${index + 1}: ${command}`);
    }
  }
  expect(silent).toEqual([]);
});

/** What a page quotes from a run in the lab. Those messages are checked where src/ writes them. */
function recordedOutput(page: string): string[] {
  const commands = parsePage(page).flatMap((step) => (step.kind === "block" ? step.commands : []));
  return commands.flatMap(({ output }) => output.map((line) => line.trim()));
}

/** Not a comment, and not the name or the examples of the destructive command itself. */
function isAdvice(file: string, line: string): boolean {
  return !file.endsWith(".ts") || !/^\s*(?:\/?\*|\/\/)|changeHere\(|^ {2}tailmox /.test(line);
}
