import { afterEach, beforeEach, expect, test } from "bun:test";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { runOk } from "../../scripts/run-ok.ts";
import { openResults, type Part } from "../results.ts";

const scenario = (name: string): Part => ({ name, files: [`test/scenarios/${name}.test.ts`], inLab: true });
const UP = scenario("up");
const LEAVE = scenario("leave");
const MANUAL: Part = { name: "manual", files: ["test/real/guide.test.ts"], inLab: true };
const UNIT: Part = { name: "unit", files: ["test/unit/a.test.ts"], inLab: false };
const PARTS = [UNIT, UP, LEAVE, MANUAL];

const passes = async () => ({ passed: 3, failed: 0, skipped: 0 });
const fails = async () => ({ passed: 2, failed: 1, skipped: 0 });

let dir = "";
const write = (path: string, text = "changed") => Bun.write(join(dir, path), text);
const open = (...roots: string[]) => openResults(join(dir, "results.json"), dir, roots);
const remaining = async (results = open()) => (await results.remaining(PARTS)).map(({ name }) => name);

/** All at once, as the lanes of a run do. */
async function passAll(): Promise<void> {
  const results = open();
  await Promise.all(PARTS.map((part) => results.record(part, passes)));
}

beforeEach(async () => {
  dir = await mkdtemp(join(tmpdir(), "tailmox-results-"));
  const others = ["src/main.ts", "test/scenarios/fixture.ts", "docs/guide/quick-start.md", "README.md"];
  for (const path of [...PARTS.flatMap(({ files }) => files), ...others]) await write(path, "original");
  await write(".gitignore", "/.cache/\n");
  await runOk(["git", "-C", dir, "init", "-q"]);
  await runOk(["git", "-C", dir, "add", "."]);
  await runOk([
    "git",
    "-C",
    dir,
    "-c",
    "user.name=test",
    "-c",
    "user.email=test@example.com",
    "commit",
    "-qm",
    "all",
  ]);
});
afterEach(() => rm(dir, { recursive: true, force: true }));

test("a later run continues with what failed or has not run", async () => {
  await open().record(UP, passes);
  await open().record(LEAVE, fails);
  expect(await remaining()).toEqual(["unit", "leave", "manual"]);
  const table = (await open().table(PARTS)).join("\n");
  expect(table).toMatch(/^unit +not run\nup +passed +3 +0 +0 .*\nleave +FAILED +2 +1 +0 /m);
  expect(table).toEndWith("1 of 4 passed, 1 failed, 2 not run, in 0 min.");
});

test("a failure replaces an earlier pass", async () => {
  await passAll();
  await open().record(UP, fails);
  expect(await remaining()).toEqual(["up"]);
});

test("a result names its commit only if that has the sources which ran", async () => {
  const head = (await runOk(["git", "-C", dir, "rev-parse", "--short=8", "HEAD"])).trim();
  const row = async () => {
    await open().record(UP, passes);
    return (await open().table([UP]))[1];
  };
  await write("README.md");
  expect(await row()).toContain(head);
  expect(await row()).toContain(head);
  await write("src/new/untracked.ts");
  expect(await row()).toContain("uncommitted");
  await rm(join(dir, "src/new"), { recursive: true });
  await write("src/main.ts");
  expect(await row()).toContain("uncommitted");
});

test("passes in a row are counted until a failure, or a change of the sources", async () => {
  const after = async (work: typeof passes) => {
    await open().record(UP, work);
    return (await open().table([UP]))[1]?.trim().split(" ").at(-1);
  };
  expect([await after(passes), await after(passes), await after(fails), await after(passes)]).toEqual([
    "1",
    "2",
    "0",
    "1",
  ]);
  await write("src/main.ts");
  expect(await after(passes)).toBe("1");
});

test.each([
  ["src/main.ts", ["unit", "up", "leave", "manual"]],
  ["src/untracked.ts", ["unit", "up", "leave", "manual"]],
  ["test/scenarios/fixture.ts", ["unit", "up", "leave", "manual"]],
  ["test/scenarios/up.test.ts", ["unit", "up"]],
  ["docs/guide/quick-start.md", ["unit", "manual"]],
  ["test/sample.ts", ["unit"]],
  ["README.md", ["unit", "manual"]],
  [".cache/ignored", []],
])("after a change to %s, these run again: %j", async (path, expected) => {
  await passAll();
  await write(path);
  expect(await remaining()).toEqual(expected);
});

test("deleting a source file discards the results, and restoring it brings them back", async () => {
  await passAll();
  await rm(join(dir, "src/main.ts"));
  expect(await remaining()).toHaveLength(4);
  await write("src/main.ts", "original");
  expect(await remaining()).toEqual([]);
});

test("a result does not count if the sources changed while the test ran", async () => {
  expect(await open().record(UP, () => write("src/main.ts").then(passes))).toBe(false);
  expect(await remaining()).toContain("up");
  await write("src/main.ts", "original");
  expect(await remaining()).toContain("up");
});

test("some files of a group do not count for the whole group", async () => {
  await open().record(UNIT, passes);
  const whole = { ...UNIT, files: [...UNIT.files, "test/unit/b.test.ts"] };
  expect(await open().remaining([whole])).toEqual([whole]);
});

test("the mocks and each release of the real programs have their own results", async () => {
  await write(".cache/8/etc/os-release", 'VERSION_ID="12"\n');
  await write(".cache/9/etc/os-release", 'VERSION_ID="13"\n');
  await passAll();
  await open(join(dir, ".cache/9")).record(UP, passes);
  expect(await remaining()).toEqual([]);
  expect(await remaining(open(join(dir, ".cache/9")))).toEqual(["unit", "leave", "manual"]);
  expect(await remaining(open(join(dir, ".cache/8")))).toHaveLength(4);
});

test("a file that contains something else is reported and left as it is", async () => {
  await write("results.json", '{"name": "tailmox"}');
  await expect(open().record(UP, passes)).rejects.toThrow("contains no test results");
  expect(await Bun.file(join(dir, "results.json")).text()).toBe('{"name": "tailmox"}');
});
