import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { projectDir } from "../../lab/paths.ts";
import { manualPages, parsePage } from "../manual/blocks.ts";
import { ACTIONS } from "../manual/story.ts";

const steps = manualPages().flatMap((page) =>
  parsePage(readFileSync(join(projectDir, page), "utf8")).map((step) => ({ ...step, page })),
);

test("every console block has its output (npm run docs:output writes it)", () => {
  const empty = steps.filter(
    (step) => step.kind === "block" && step.commands.every(({ output }) => output.length === 0),
  );
  expect(empty.map(({ page, line }) => `${page}:${line}`)).toEqual([]);
});

test("the pages ask for exactly the actions that the lab has", () => {
  const asked = steps.flatMap((step) => (step.kind === "action" ? [step.name] : []));
  expect(asked.sort()).toEqual(Object.keys(ACTIONS).sort());
});
