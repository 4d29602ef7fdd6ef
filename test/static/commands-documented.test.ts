import { expect, test } from "bun:test";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { Glob } from "bun";
import type { Command } from "commander";
import { projectDir } from "../../lab/paths.ts";
import { WRITTEN } from "../../scripts/docs.ts";
import { TOPICS } from "../../src/commands/help-pages.ts";
import { sectionAt } from "../../src/commands/help-places.ts";
import { makeProgram } from "../../src/program.ts";

test.each(Object.entries(WRITTEN))(
  "%s is what the program says now (npm run docs writes it)",
  async (page, text) => {
    expect(await readFile(join(projectDir, page), "utf8")).toBe(text());
  },
);

test("messages send people to no file of docs/, which they do not have", async () => {
  const found = (await linesOf("src/**/*.ts")).filter(
    ({ text }) => /\bdocs\/[\w/-]+\.md/.test(text) && !text.startsWith("import "),
  );
  expect(found).toEqual([]);
});

test("every `tailmox help TOPIC (Heading)` in messages and documents is there", async () => {
  const wrong = (await linesOf("src/**/*.ts", "docs/*/*.md", "README.md")).filter(
    ({ file, text }) =>
      // The examples of `help` itself show searches.
      file !== "src/commands/help.ts" &&
      [...text.matchAll(/tailmox help ([a-z][\w-]*)(?: \(([A-Z][^)]+)\))?/g)].some(
        ([, topic = "", heading]) => {
          const page = sectionAt(topic)?.text;
          return page === undefined || (heading !== undefined && !page.includes(`## ${heading}\n`));
        },
      ),
  );
  expect(wrong).toEqual([]);
});

test("the page on scripting names every environment variable that src/ reads", async () => {
  const names = (await linesOf("src/**/*.{ts,sh}")).flatMap(
    ({ text }) => text.match(/\bTAILMOX_[A-Z_]+|(?<=\b(?:process\.env|environment)\.)[A-Z_]+/g) ?? [],
  );
  expect(names).toContain("SSL_CERT_FILE");
  expect(names.filter((name) => !TOPICS.scripting?.includes(`\`${name}\``))).toEqual([]);
});

test("every command that messages and documents name is there", async () => {
  const program = makeProgram(() => undefined);
  const wrong = (await linesOf("src/**/*.ts", "docs/*/*.md", "README.md")).filter(({ file, text }) =>
    [...text.matchAll(file.endsWith(".ts") ? IN_MESSAGE : IN_DOCUMENT)].some(
      ([, words = ""]) => !isCommand(program, words.split(" ")),
    ),
  );
  expect(wrong).toEqual([]);
});

const IN_MESSAGE = /(?:(?:fix|undo): ["`]|Next: |\w `)tailmox ((?:[a-z]+ ?)+)/g;
const IN_DOCUMENT = /(?:`|^ {4})tailmox ((?:[a-z]+ ?)+)/g;

/** True when its first word is a command, and the next one, too, of a group. */
function isCommand(parent: Command, [first = "", ...rest]: readonly string[]): boolean {
  const command = parent.commands.find((one) => one.name() === first);
  if (!command) return false;
  const isGroup = command.commands.length > 0 && /^[a-z]+$/.test(rest[0] ?? "");
  return !isGroup || isCommand(command, rest);
}

/** All lines that are no comments. */
async function linesOf(...patterns: readonly string[]): Promise<{ file: string; text: string }[]> {
  const found = patterns.flatMap((pattern) => [...new Glob(pattern).scanSync(projectDir)]);
  const files = found.filter((file) => file !== "docs/reference/commands.md");
  const texts = await Promise.all(files.map((file) => readFile(join(projectDir, file), "utf8")));
  return files.flatMap((file, place) =>
    (texts[place] ?? "").split("\n").flatMap((line) => {
      const text = file.endsWith(".ts") ? line.replace(/^\s*(?:\*|\/\*\*|\/\/).*| \/\/ .*$/, "") : line;
      return text === "" ? [] : [{ file, text }];
    }),
  );
}
