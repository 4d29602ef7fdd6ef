import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { basename, join } from "node:path";
import { Glob } from "bun";
import { projectDir } from "../../lab/paths.ts";
import { STATE_FILES } from "../../src/state/registry/registry.ts";

const read = (path: string) => readFileSync(join(projectDir, path), "utf8");
const namesIn = (text = "") => [...text.matchAll(/`([^`]+)`/g)].map(([, name = ""]) => name);
const rows = read("docs/dev/assumptions.md")
  .split("\n")
  .map((line) => line.split("|"));

test("docs/dev/assumptions.md says for each record that outlasts a reboot what notices when it is no longer true", () => {
  const listed = rows.flatMap((cells) => namesIn(cells[2]));
  const lasting = STATE_FILES.filter(({ path }) => !path.startsWith("/run/"));
  expect(lasting.map(({ path }) => basename(path)).filter((name) => !listed.includes(name))).toEqual([]);
});

test("the findings that it names exist", () => {
  const code = [...new Glob("src/**/*.ts").scanSync(projectDir)].map(read).join("\n");
  const ids = rows.flatMap((cells) => namesIn(cells[3])).filter((name) => /^[a-z-]+$/.test(name));
  expect(ids.length).toBeGreaterThan(50);
  expect(ids.filter((id) => !code.includes(`"${id}"`))).toEqual([]);
});
