import { expect, test } from "bun:test";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { Glob } from "bun";
import { projectDir } from "../../lab/paths.ts";
import { staysInMemory, usesSimulator } from "../in-memory.ts";
import { isInQuickCheck, MAIN_PATHS, SLOW } from "../quick-check.ts";
import { IN_LAB, isInGate, type Run, SAMPLE_MINUTES, sampleOf, scheduleOf, testFiles } from "../sample.ts";
import { inSlice, shortened } from "../slice.ts";

const files = testFiles(IN_LAB);
const seeds = Array.from({ length: 1_000 }, (_, seed) => seed.toString(16));
const samples = seeds.map((seed) => sampleOf(files, seed, SAMPLE_MINUTES));

const filesOf = (runs: readonly Run[]) => runs.map(({ file }) => file).sort();
const minutesOf = (runs: readonly Run[]) => scheduleOf(runs).seconds / 60;
const read = (path: string) => readFile(join(projectDir, path), "utf8");

test(".ci/run runs the gate that these tests check", async () => {
  expect(await read(".ci/run")).toContain("\nnpm test -- --ci --fail-on-skip 2>&1");
});

test("the gate has the main scenario, the mirrors, the recordings and every smoke scenario, within 15 minutes", () => {
  const gate = files.filter(isInGate);
  expect(gate).toEqual([
    "test/cluster/directories.test.ts",
    "test/mock/recordings.test.ts",
    "test/scenarios/up.test.ts",
    ...testFiles(["smoke"]),
  ]);
  expect(gate).toContain("test/smoke/lvm-thin.test.ts");
  expect(minutesOf(gate.map((file) => ({ file })))).toBeLessThanOrEqual(15);
});

test("a sample fits into its time", () => {
  expect(Math.max(...samples.map(minutesOf))).toBeLessThanOrEqual(SAMPLE_MINUTES);
});

test("a sample can draw every lab test that is not in the gate, and no other", () => {
  const drawn = new Set(filesOf(samples.flat()));
  expect(files.filter((file) => !drawn.has(file))).toEqual(files.filter(isInGate));
});

test("a sample can draw every slice of a sliced file, and such a file does select its cases", async () => {
  const sliced = new Set(filesOf(samples.flat().filter(({ slice }) => slice)));
  expect(sliced).toContain("test/scenarios/faults-in-join.test.ts");
  for (const file of sliced) {
    const runs = seeds.flatMap((seed) => sampleOf([file], seed, SAMPLE_MINUTES));
    const slices = [...new Set(runs.map(({ slice }) => slice))].sort();
    expect([file, slices]).toEqual([file, slices.map((_, index) => `${index + 1}/${slices.length}`)]);
    expect(await read(file)).toMatch(/\b(faultAtEveryChange|inSlice|slicedTests)\(/);
  }
});

test("npm test has the static tests and the main paths, and its lists name existing files", () => {
  const all = testFiles(["static", "unit", "install"]);
  expect([...MAIN_PATHS, ...SLOW].filter((one) => !all.some((file) => file.startsWith(one)))).toEqual([]);
  expect(testFiles(["static"]).filter((file) => !isInQuickCheck(file))).toEqual([]);
  expect(isInQuickCheck("test/unit/setup/two-hosts.test.ts")).toBe(true);
  expect(isInQuickCheck("test/unit/sim/histories.test.ts")).toBe(false);
});

test("each file of a sample is scheduled once", () => {
  for (const sample of samples) {
    const { alone, paired } = scheduleOf(sample);
    expect(filesOf([...alone, ...paired])).toEqual([...new Set(filesOf(sample))]);
  }
});

test("a seed repeats its sample, and another seed draws other files", () => {
  expect(samples[7]).toEqual(sampleOf(files, "7", SAMPLE_MINUTES));
  expect(filesOf(sampleOf(files, "7", SAMPLE_MINUTES))).not.toEqual(
    filesOf(sampleOf(files, "8", SAMPLE_MINUTES)),
  );
});

test("the slices of a series together have each case once, and no slice means all cases", () => {
  const cases = [1, 2, 3, 4, 5, 6, 7];
  expect(["1/3", "2/3", "3/3"].map((slice) => inSlice(cases, slice))).toEqual([
    [1, 4, 7],
    [2, 5],
    [3, 6],
  ]);
  expect(inSlice(cases, "")).toEqual(cases);
});

test("only a short run leaves out cases of a series in memory", () => {
  const cases = [1, 2, 3, 4, 5, 6, 7, 8];
  expect(shortened(cases, 2, true)).toEqual([3, 7]);
  expect(shortened([1], 2, true)).toEqual([1]);
  expect(shortened(cases, 2, false)).toEqual(cases);
});

test("a unit test shares its worker only if neither it nor its helpers leave memory", () => {
  expect(staysInMemory("test/unit/links/tune/tune.test.ts")).toBe(true);
  expect(staysInMemory("test/unit/host/stuck.test.ts")).toBe(false);
  expect(staysInMemory("test/unit/scripts/failover.test.ts")).toBe(false);
});

test("no test on the simulator has a time limit of its own, which a busy machine would exceed", async () => {
  const statement = /^( *)test\b(?:.*;$|[\s\S]*?^\1\S.*;$)/gm;
  const endsWithLimit = /,\s+[\dA-Z_]+,?\s*\);$/;
  const limited: string[] = [];
  for await (const file of new Glob("test/unit/**/*.ts").scan(projectDir)) {
    const tests = (await read(file)).match(statement) ?? [];
    if (tests.some((one) => endsWithLimit.test(one)) && usesSimulator(file)) limited.push(file);
  }
  expect(limited).toEqual([]);
});

test.each(["0/3", "4/3", "2", "1/0", "a/b"])("the slice %j is an error rather than an empty run", (slice) => {
  expect(() => inSlice([1, 2, 3], slice)).toThrow("TAILMOX_SLICE takes a slice such as 2/4");
});
