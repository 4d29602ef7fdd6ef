import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { Glob } from "bun";
import { projectDir } from "../../lab/paths.ts";
import EXCEPTIONS from "./storage-kinds.json" with { type: "json" };

/** The drivers, what chooses between them, and the code that describes the two kinds of storage, file system and job. */
const HOME =
  /^(?:storage-tools\/|host\/free-space\.ts|pve\/replication\/|storage\/(?:zfs\/|thin\/|disks\.ts|properties\.ts))/;
const KIND_TEST = /\b(?:isThin\w*|isOnThin|withoutThin|hasThinJob)\b|(?:[!=]==|\bcase) "(?:thin|zfs)"/g;

function countIn(code: string): number {
  return code.replace(/^import [^;]*;|^\s*(?:\/\/|\/?\*).*/gm, "").match(KIND_TEST)?.length ?? 0;
}

test.each([
  ["guest.pools.some(isThin)", 1],
  ['job.kind !== "zfs" || hasThinJob(config, id)', 2],
  ['switch (kind) { case "thin":', 1],
  ['import {\n  isThin,\n} from "./volume-names.ts";\n// isThin', 0],
  ["propertiesOf(job.kind).hasProxmoxJobs", 0],
])("the tests for the kind of storage in %p are counted", (code, count) => {
  expect(countIn(code)).toBe(count);
});

const counts = new Map(
  [...new Glob("**/*.{ts,tsx}").scanSync(join(projectDir, "src"))]
    .filter((file) => !HOME.test(file))
    .map((file) => [file, countIn(readFileSync(join(projectDir, "src", file), "utf8"))]),
);
const allowed = new Map(Object.entries(EXCEPTIONS));

// Never raise a number in storage-kinds.json, and never add a file to it.
test("new code asks for a property in src/storage/properties.ts, and not for the kind of storage", () => {
  expect([...counts].filter(([file, count]) => count > (allowed.get(file) ?? 0))).toEqual([]);
});

test("a test for the kind that has gone is also gone from storage-kinds.json", () => {
  const spare = [...allowed].filter(([file, count]) => count > (counts.get(file) ?? 0));
  expect(spare.map(([file]) => [file, counts.get(file) ?? 0])).toEqual([]);
});
