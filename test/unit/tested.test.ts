import { expect, test } from "bun:test";
import type { Result } from "../../scripts/stored-results.ts";
import { testedTables } from "../../scripts/tested.ts";

const PASSED: Result = {
  sources: "digest",
  commit: "0123abcd",
  date: "2027-01-05",
  passed: 2,
  failed: 0,
  skipped: 0,
  seconds: 60,
  tests: { "a home > `setup` joins it": "pass", "a home > it fails over": "pass" },
};

const rowsOf = (programs: string, name: string, result: Result) =>
  testedTables({ [programs]: { [name]: result } }).map((table) => table.split("\n").slice(2, -1));

test("a story has a row with its steps, and another test one with its title", () => {
  expect(rowsOf("real pve9", "acceptance/thin", PASSED)).toEqual([
    ["| A home | `setup` joins it. It fails over. | 9 | 0123abcd |"],
    [],
  ]);
  expect(rowsOf("real pve8", "real/drift", PASSED)).toEqual([[], ["| A home | 8 | 0123abcd |"]]);
});

test.each<[string, string, Partial<Result>]>([
  ["on the mocks", "mocks", {}],
  ["on uncommitted sources", "real pve9", { commit: undefined }],
  ["with a failure", "real pve9", { failed: 1 }],
  ["with a skipped test", "real pve9", { skipped: 1 }],
  ["without the titles of all tests", "real pve9", { passed: 3 }],
])("a result %s claims nothing", (_, programs, change) => {
  expect(rowsOf(programs, "acceptance/thin", { ...PASSED, ...change })).toEqual([[], []]);
});
