/** The manual's tables of what has been tested, which come from the recorded results and so cannot claim more. */

import { readFileSync } from "node:fs";
import { join } from "node:path";
import type { z } from "zod";
import { type Result, Stored } from "./stored-results.ts";

const read = (path: string) => readFileSync(join(import.meta.dir, "..", path), "utf8");

const RELEASES: Readonly<Record<string, string>> = { "real pve9": "9", "real pve8": "8" };

export function requirementsPage(): string {
  const stored = Stored.parse(JSON.parse(read("docs/dev/evidence/test-results.json")));
  const [stories, others] = testedTables(stored);
  return read("docs/reference/requirements.md").replace(/^\| Story \|.*\n(?:\n?\|.*\n)+/m, () =>
    [stories, others].filter(Boolean).join("\n"),
  );
}

/** A file has a row only if all of its tests have passed in one go, on the real programs and on a commit. */
export function testedTables(stored: z.infer<typeof Stored>): [stories: string, others: string] {
  const passed = Object.entries(stored).flatMap(([programs, results]) =>
    Object.entries(results).flatMap(([name, result]) => {
      const titles = titlesOf(result);
      const release = RELEASES[programs];
      if (!release || !result.commit || titles.length === 0) return [];
      return { isStory: name.startsWith("acceptance/"), titles, run: `${release} | ${result.commit}` };
    }),
  );
  const stories = passed
    .filter(({ isStory }) => isStory)
    .map(
      ({ titles, run }) =>
        `${subjectOf(titles)} | ${titles.map((title) => `${upper(title.at(-1))}.`).join(" ")} | ${run}`,
    );
  const others = passed
    .filter(({ isStory }) => !isStory)
    .map(({ titles, run }) => `${subjectOf(titles)} | ${run}`);
  return [
    table(["Story", "What has passed", "Proxmox VE", "Commit"], stories),
    others.length > 0 ? table(["Further test", "Proxmox VE", "Commit"], others) : "",
  ];
}

/** Each test's title, split into those of its groups and its own. There are none unless all have passed. */
function titlesOf({ tests = {}, passed, failed, skipped }: Result): string[][] {
  const isWhole = failed + skipped === 0 && Object.keys(tests).length === passed;
  return isWhole ? Object.keys(tests).map((title) => title.split(" > ")) : [];
}

const subjectOf = (titles: readonly string[][]) =>
  [...new Set(titles.map(([group]) => upper(group)))].join("; ");

/** The name of a program or a command keeps its case. */
const upper = (text = "") => text.replace(/^(?!tailmox|mdadm|udev)[a-z]/, (letter) => letter.toUpperCase());

function table(columns: readonly string[], rows: readonly string[]): string {
  return `| ${columns.join(" | ")} |\n${"|---".repeat(columns.length)}|\n${rows.map((row) => `| ${row} |\n`).join("")}`;
}
