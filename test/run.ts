import { availableParallelism } from "node:os";
import { delimiter, join, resolve } from "node:path";
import { parseArgs } from "node:util";
import { execa } from "execa";
import type { z } from "zod";
import { ROOTS_VARIABLE } from "../lab/images/roots.ts";
import { missingForLab } from "../lab/machines/preflight.ts";
import { cacheDir, projectDir } from "../lab/paths.ts";
import { progressOnStderr } from "../lab/progress.ts";
import { FOR_TESTS } from "../lab/setup/debian-packages.ts";
import { ensureSetup } from "../lab/setup/setup.ts";
import { Verdict } from "../scripts/stored-results.ts";
import { messageOf } from "../src/errors.ts";
import { staysInMemory, usesSimulator } from "./in-memory.ts";
import { isInQuickCheck } from "./quick-check.ts";
import { type Counts, type Outcome, openResults, type Part } from "./results.ts";
import {
  FIRST_PATH,
  IN_LAB,
  isInGate,
  nameOf,
  type Run,
  readSeed,
  SAMPLE_MINUTES,
  sampleOf,
  scheduleOf,
  secondsOf,
  testFiles,
} from "./sample.ts";
import { SHORT_VARIABLE, SLICE_VARIABLE, STEPS_VARIABLE } from "./slice.ts";

/**
 * Sets up what the tests need, runs them, and ends with a line that counts them. docs/dev/testing.md lists the options.
 *
 * `npm test` is a quick check with one cluster in the lab. With `--ci`, it runs every test that needs no lab, and a
 * fixed set of the others.
 * `npm run test:sample` passes `--sample`, and runs a seeded sample of the remaining lab tests that fits into `--minutes`.
 * `npm run test:long` passes `--all`, and runs every test that has not yet passed with the present sources.
 * `npm run acceptance` is the same for the stories of test/acceptance/, with the results that the manual shows.
 * Arguments such as `mock scenarios/up` limit either command to these groups and files.
 */
const QUICK = ["static", "unit"] as const;
/** These keep all cores busy for a minute, which would delay the unit tests and the lab tests that measure time. */
const BUSY = ["install"] as const;
/** What tests the lab itself or its mock says nothing there; what the mock cannot play is tested there alone. */
const ON_ROOTS = ["acceptance", "smoke", "scenarios", "real"] as const;
/** Its VMs are hosts of the lab, which only the mock can start. */
const NOT_ON_ROOTS = "test/scenarios/testbed.test.ts";

const DEFAULT_RESULTS = join(cacheDir, "test-results.json");
/** These make a test run only some of its cases, which must not be remembered as a pass. */
const NARROWING = [SLICE_VARIABLE, SHORT_VARIABLE, STEPS_VARIABLE, "TAILMOX_FROM_CHANGE", "TAILMOX_NO_LAB"];

const QUICK_LIMIT = "--timeout=300000";
/**
 * A test on the simulator only computes, and the simulator itself fails one that keeps waiting. Its real time depends on
 * the machine and its load, so this limit only ends an endless loop.
 */
const SIMULATED_LIMIT = "--timeout=3600000";
const LAB_LIMIT = "--timeout=7200000";

/** What of a failure is said again at the end. */
const LINES_OF_A_FAILURE = 40;

const { flags, names, minutes } = readArgs();
const roots = flags.rootfs ?? [];
const named = names.map((name) => `test/${name}`);
const isPlain = named.length === 0 && !flags.ci && !flags.all && !flags.sample;
const forLab =
  roots.length > 0 ? testFiles(ON_ROOTS).filter((file) => file !== NOT_ON_ROOTS) : testFiles(IN_LAB);
const known = roots.length > 0 ? forLab : [...testFiles([...QUICK, ...BUSY]), ...forLab];
const unknown = named.find((name) => !known.some((file) => file.startsWith(name)));
if (unknown !== undefined) {
  console.error(
    roots.length === 0 && testFiles(ON_ROOTS).some((file) => file.startsWith(unknown))
      ? `${unknown} needs the real Proxmox programs: add -- --rootfs DIR (docs/dev/lab.md#real-proxmox-programs).`
      : `There is no test${roots.length > 0 ? " for --rootfs" : ""} whose path begins with ${unknown}.`,
  );
  process.exit(2);
}
/** A file's full name means that file alone, so that `scenarios/up` does not run `scenarios/upgrade`. */
const beginnings = named.map((name) => (known.includes(`${name}.test.ts`) ? `${name}.test.ts` : name));
const isNamed = (file: string) => named.length === 0 || beginnings.some((name) => file.startsWith(name));
const parts: Part[] = [
  ...(roots.length > 0 || flags.sample ? [] : [QUICK, BUSY]).map((groups) => ({
    name: groups.join(" and "),
    files: testFiles(groups).filter(isPlain ? isInQuickCheck : isNamed),
    inLab: false,
  })),
  ...forLab.filter(isNamed).map((file) => ({ name: nameOf(file), files: [file], inLab: true })),
].filter(({ files }) => files.length > 0);

const results = flags.all ? openResults(flags.results ?? DEFAULT_RESULTS, projectDir, roots) : undefined;
const remaining = (await results?.remaining(parts).catch(exitWithError)) ?? parts;
const toRun = flags.table ? [] : flags.again ? parts : remaining;
if (!flags.table && toRun.length < parts.length) {
  console.log(
    `${parts.length - toRun.length} of ${parts.length} have already passed with these sources. To repeat them, add --again.`,
  );
}
const inLab = toRun.filter((part) => part.inLab).flatMap(({ files }) => files);

const missing = inLab.length > 0 ? await missingForLab() : [];
if (missing.length > 0) {
  console.error(`\n!!  The lab cannot run on this machine: ${missing.join("; ")}.`);
  console.error(
    "!!  All tests that need the lab are SKIPPED. The results below cover only the other tests.\n",
  );
} else if (inLab.length > 0) {
  // On roots of its own a lab makes what it needs itself.
  const images = roots.length > 0 ? [] : (["pve8", "pve9"] as const);
  // The smoke scenarios need the ZFS kernel, LVM and a plain Debian host. Building these with the rest of the set-up keeps
  // the compiler from slowing down a running lab, and the build out of a file's time limit.
  const smoke = named.length === 0 && !isPlain;
  await ensureSetup(
    progressOnStderr(),
    images.flatMap((release) => [
      { release, zfs: smoke, plain: smoke },
      ...(smoke ? [{ release, lvm: true }] : []),
    ]),
    { packages: FOR_TESTS },
  );
}

const total: Counts = { passed: 0, failed: 0, skipped: 0 };
/** Each failure with what was printed before it: said again at the end, since of a long log often only that is kept. */
const failures: string[] = [];
/** A line for each file that ran in the lab. */
const rows: string[] = [];

const [quick, busy] = [QUICK, BUSY].map((groups) => toRun.find(({ name }) => name === groups.join(" and ")));
if (quick) await remembered(quick, () => testQuick(quick));
await testBusy();
// Proxmox's own programs keep two cores busy.
if (roots.length > 0) await testInTurn(inLab.map((file) => ({ file })));
else {
  const { alone, paired } = scheduleOf(inLab.length > 0 ? await chosen() : []);
  await testInTurn(alone);
  // Both lanes take from one iterator, so a wrong estimate leaves neither of them idle.
  const queue = paired.values();
  await Promise.all([testInTurn(queue), testInTurn(queue)]);
}

if (failures.length > 0) console.log(`\n== Failures\n${failures.join("\n")}`);
if (results) console.log(`\n== Results\n${(await results.table(parts)).join("\n")}`);
else if (rows.length > 0) {
  console.log(`\n== Lab results with ${roots.join(" and ") || "the mocks of Proxmox's programs"}`);
  console.log(`${"".padEnd(34)}  passed  failed skipped seconds\n${rows.sort().join("\n")}`);
}
const incomplete = ((await results?.remaining(parts)) ?? []).length > 0;
if (incomplete && !flags.table) console.log("To continue, run the same command again.");
if (isPlain) console.log("\nThis was the quick check. For everything that a change must pass, run .ci/run.");
if (toRun.length > 0)
  console.log(`\n${total.passed} passed, ${total.failed} failed, ${total.skipped} skipped`);
process.exitCode = incomplete || total.failed > 0 || (total.skipped > 0 && flags["fail-on-skip"]) ? 1 : 0;

/**
 * Tests that stay in memory leave nothing behind, so they share their workers' modules. That halves their CPU time, which
 * is otherwise spent on loading and compiling the same code for each file. Of those without the simulator, most of the
 * others wait for something, so three times as many run at once as there are cores.
 */
async function testQuick({ name, files }: Part): Promise<Counts> {
  const cores = availableParallelism();
  const options = {
    // The random histories take longest, and come late in the alphabet. On their own, they start at once.
    histories: [SIMULATED_LIMIT, `--parallel=${cores}`, "--no-isolate"],
    shared: [SIMULATED_LIMIT, `--parallel=${cores}`, "--no-isolate"],
    simulated: [SIMULATED_LIMIT, `--parallel=${cores}`],
    waiting: [QUICK_LIMIT, `--parallel=${3 * cores}`],
  };
  const groups = Map.groupBy(files, (file): keyof typeof options => {
    if (file.startsWith("test/unit/sim/histories.")) return "histories";
    if (file.startsWith("test/unit/") && staysInMemory(file)) return "shared";
    return usesSimulator(file) ? "simulated" : "waiting";
  });
  const all = await Promise.all([...groups].map(([group, paths]) => testAll(name, paths, options[group])));
  const sum = (key: keyof Counts) => all.reduce((total, counts) => total + counts[key], 0);
  return { passed: sum("passed"), failed: sum("failed"), skipped: sum("skipped") };
}

async function testBusy(): Promise<void> {
  if (!busy) return;
  const options = [QUICK_LIMIT, `--parallel=${availableParallelism()}`];
  await remembered(busy, () => testAll(busy.name, busy.files, options));
}

/** One file after the other, each with a time limit of its own. */
async function testInTurn(runs: Iterable<Run>): Promise<void> {
  for (const { file, slice } of runs) {
    if (flags.all && performance.now() / 1_000 + secondsOf({ file }) > minutes * 60) continue;
    const name = slice ? `${nameOf(file)} ${slice}` : nameOf(file);
    await remembered({ name, files: [file], inLab: true }, async () => {
      const since = performance.now();
      const counts = await testAll(name, [file], [LAB_LIMIT], slice);
      const seconds = Math.round((performance.now() - since) / 1_000);
      const figures = [counts.passed, counts.failed, counts.skipped, seconds];
      rows.push(`${name.padEnd(34)}${figures.map((figure) => String(figure).padStart(8)).join("")}`);
      return counts;
    });
  }
}

/** Tests that were skipped for want of a lab have not passed, so they leave no result. */
async function remembered(part: Part, work: () => Promise<Outcome>): Promise<void> {
  if (!results || (part.inLab && missing.length > 0)) await work();
  else if (!(await results.record(part, work)))
    console.error(`!!  The sources changed while ${part.name} ran, so its result does not count.`);
}

async function chosen(): Promise<readonly Run[]> {
  if (!flags.sample) {
    const isChosen = (file: string) =>
      flags.all || named.length > 0 || (flags.ci ? isInGate(file) : file === FIRST_PATH);
    return inLab.filter(isChosen).map((file) => ({ file }));
  }
  const seed = await readSeed();
  const budget = flags.minutes === undefined ? SAMPLE_MINUTES : minutes;
  const runs = sampleOf(inLab, seed, budget);
  const again = ["npm run test:sample -- --minutes", budget, ...names].join(" ");
  console.log(
    `\n== Lab tests: a sample of ${runs.length} of ${inLab.length} files (npm run test:long runs all)`,
  );
  console.log(`   To repeat this sample: TAILMOX_SEED=${seed.slice(0, 7)} ${again}`);
  for (const { file, slice } of runs.filter((run) => run.slice))
    console.log(`   To repeat one slice: ${SLICE_VARIABLE}=${slice} npm test -- ${nameOf(file)}`);
  return runs;
}

/**
 * Runs `bun test` over some files; what cannot be counted (a crash, no test at all) counts as a failure. In the lab each
 * test waits for one thing at a time and knows how long: how long all of it takes depends on machine and programs.
 */
async function testAll(
  name: string,
  paths: readonly string[],
  more: readonly string[],
  slice = process.env[SLICE_VARIABLE] ?? "",
): Promise<Outcome> {
  console.log(`\n== ${name}`);
  const running = execa(process.execPath, ["test", ...more, ...paths.map((path) => `./${path}`)], {
    cwd: projectDir,
    env: {
      TAILMOX_NO_LAB: missing.length > 0 ? "1" : "",
      [ROOTS_VARIABLE]: roots.map((dir) => resolve(dir)).join(delimiter),
      [SLICE_VARIABLE]: slice,
      ...(isPlain && { [SHORT_VARIABLE]: "1" }),
      ...(flags.ci && { [SHORT_VARIABLE]: "" }),
      ...(flags.all && { TAILMOX_FAULTS: "." }),
      // The last stage of the JIT compiler costs short tests more time than it saves them.
      ...(name === QUICK.join(" and ") && { BUN_JSC_useFTLJIT: "0" }),
      TMPDIR: "/tmp",
      FORCE_COLOR: "0",
    },
    all: true,
    reject: false,
    timeout: flags.all || flags.sample || named.length > 0 ? 150 * 60_000 : 70 * 60_000,
  });
  let sinceVerdict: string[] = [];
  const tests: Record<string, z.infer<typeof Verdict>> = {};
  for await (const line of running.iterable({ from: "all" })) {
    const said = `${name} | ${line}`;
    console.log(said);
    sinceVerdict.push(said);
    const [, verdict, title] = /^\((pass|fail|skip)\) (.*?)(?: \[[\d.]+m?s\])?$/.exec(line) ?? [];
    if (title) tests[title] = Verdict.parse(verdict);
    // bun's own list at the end names them once more, without the error.
    if (verdict === "fail" && !failures.includes(said)) {
      failures.push(...sinceVerdict.slice(-LINES_OF_A_FAILURE));
    }
    if (verdict) sinceVerdict = [];
  }
  const result = await running;
  const count = (word: string) => Number(new RegExp(`^\\s*(\\d+) ${word}$`, "m").exec(result.all)?.[1] ?? 0);
  const counts = { passed: count("pass"), failed: count("fail"), skipped: count("skip") };
  const counted = counts.passed + counts.failed + counts.skipped > 0;
  if (!counted || (result.exitCode !== 0 && counts.failed === 0)) {
    const what = `${name} exited with ${result.exitCode ?? result.signal} without reporting a failed test`;
    console.error(`!!  ${what}`);
    failures.push(what);
    counts.failed += 1;
  }
  total.passed += counts.passed;
  total.failed += counts.failed;
  total.skipped += counts.skipped;
  // The manual lists what has passed on the real programs.
  return roots.length > 0 ? { ...counts, tests } : counts;
}

function readArgs() {
  try {
    const { values, positionals } = parseArgs({
      options: {
        again: { type: "boolean" },
        all: { type: "boolean" },
        ci: { type: "boolean" },
        "fail-on-skip": { type: "boolean" },
        minutes: { type: "string" },
        results: { type: "string" },
        rootfs: { type: "string", multiple: true },
        sample: { type: "boolean" },
        table: { type: "boolean" },
      },
      allowPositionals: true,
    });
    const onlyLong = (["again", "results", "table"] as const).find((name) => values[name] !== undefined);
    if (onlyLong && !values.all) throw new Error(`--${onlyLong} is an option of npm run test:long.`);
    if ([values.all, values.ci, values.sample].filter(Boolean).length > 1)
      throw new Error("--all, --ci and --sample exclude each other.");
    if (values.minutes !== undefined && !values.all && !values.sample)
      throw new Error("--minutes is an option of npm run test:sample and npm run test:long.");
    const narrowing = NARROWING.find((name) => process.env[name]);
    if (narrowing && values.all)
      throw new Error(`npm run test:long runs every case. Unset ${narrowing}, or use npm test -- NAME.`);
    const minutes = Number(values.minutes ?? Number.POSITIVE_INFINITY);
    if (!(minutes > 0))
      throw new Error(`--minutes must be a number greater than 0, not "${values.minutes}".`);
    return { flags: values, names: positionals, minutes };
  } catch (error) {
    return exitWithError(error);
  }
}

function exitWithError(error: unknown): never {
  console.error(messageOf(error));
  process.exit(2);
}
