import { availableParallelism } from "node:os";
import { delimiter, resolve } from "node:path";
import { parseArgs } from "node:util";
import { execa } from "execa";
import { ROOTS_VARIABLE } from "../lab/images/roots.ts";
import { missingForLab } from "../lab/machines/preflight.ts";
import { projectDir } from "../lab/paths.ts";
import { progressOnStderr } from "../lab/progress.ts";
import { FOR_TESTS } from "../lab/setup/debian-packages.ts";
import { ensureSetup } from "../lab/setup/setup.ts";
import { messageOf } from "../src/errors.ts";
import { IN_LAB, MINUTES, nameOf, type Run, readSeed, sampleOf, scheduleOf, testFiles } from "./sample.ts";
import { SLICE_VARIABLE } from "./slice.ts";

/**
 * `npm test`: sets up what the tests need, runs them, and closes with the one line that counts. What needs no lab runs
 * always; of the rest a seeded sample that fits into `--minutes`, and with `--all` (npm run test:long) all.
 * `--ci` makes the sample larger, and adds every smoke scenario and one scenario of any length.
 * `npm test -- standin scenarios/up` runs a group and a file, and nothing else; `--fail-on-skip` makes a skipped test a
 * failure. `--rootfs DIR` boots the scenarios' hosts from a root with Proxmox's own programs.
 */
const QUICK = ["static", "unit"] as const;
/** Keeps all cores busy for a minute: alone, so that nothing is late for it. */
const BUSY = ["install"] as const;
/** What tests the lab itself or its stand-in says nothing there; what the stand-in cannot play is tested there alone. */
const ON_ROOTS = ["smoke", "scenarios", "real"] as const;
/** Its VMs are hosts of the lab, which only the stand-in can start. */
const NOT_ON_ROOTS = "test/scenarios/testbed.test.ts";

interface Counts {
  passed: number;
  failed: number;
  skipped: number;
}

const QUICK_LIMIT = "--timeout=300000";
const LAB_LIMIT = "--timeout=3600000";

/** What of a failure is said again at the end. */
const LINES_OF_A_FAILURE = 40;

const { flags, names, minutes } = readArgs();
const roots = flags.rootfs ?? [];
const named = names.map((name) => `test/${name}`);
const forLab =
  roots.length > 0 ? testFiles(ON_ROOTS).filter((file) => file !== NOT_ON_ROOTS) : testFiles(IN_LAB);
const known = roots.length > 0 ? forLab : [...testFiles([...QUICK, ...BUSY]), ...forLab];
const unknown = named.find((name) => !known.some((file) => file.startsWith(name)));
if (unknown !== undefined) {
  console.error(
    `There is no test${roots.length > 0 ? " for --rootfs" : ""} whose path begins with ${unknown}.`,
  );
  process.exit(2);
}
const isNamed = (file: string) => named.length === 0 || named.some((name) => file.startsWith(name));
const quick = testFiles(roots.length > 0 ? [] : QUICK).filter(isNamed);
const busy = testFiles(roots.length > 0 ? [] : BUSY).filter(isNamed);
const inLab = forLab.filter(isNamed);

const missing = inLab.length > 0 ? await missingForLab() : [];
if (missing.length > 0) {
  console.error(`\n!!  The lab cannot run on this machine: ${missing.join("; ")}.`);
  console.error(
    "!!  All tests that need the lab are SKIPPED. The results below cover only the other tests.\n",
  );
} else if (inLab.length > 0) {
  // On roots of its own a lab makes what it needs itself.
  const images = roots.length > 0 ? [] : (["pve8", "pve9"] as const);
  // The smoke scenarios need the ZFS kernel and a plain Debian host. Building these with the rest of the set-up keeps
  // the compiler from slowing down a running lab, and the build out of a file's time limit.
  const smoke = named.length === 0 && (flags.ci === true || flags.all === true);
  await ensureSetup(
    progressOnStderr(),
    images.map((release) => ({ release, zfs: smoke, plain: smoke })),
    { packages: FOR_TESTS },
  );
}

const total: Counts = { passed: 0, failed: 0, skipped: 0 };
/** Each failure with what was printed before it: said again at the end, since of a long log often only that is kept. */
const failures: string[] = [];
/** A line for each file that ran in the lab. */
const rows: string[] = [];
// Proxmox's own programs keep two cores busy.
if (roots.length > 0) await testInTurn(inLab.map((file) => ({ file })));
else await testOnImages();
if (rows.length > 0) {
  console.log(`\n== Lab results with ${roots.join(" and ") || "the mocks of Proxmox's programs"}`);
  console.log(`${"".padEnd(34)}  passed  failed skipped seconds\n${rows.sort().join("\n")}`);
}
if (failures.length > 0) console.log(`\n== Failures\n${failures.join("\n")}`);
console.log(`\n${total.passed} passed, ${total.failed} failed, ${total.skipped} skipped`);
process.exitCode = total.failed > 0 || (total.skipped > 0 && flags["fail-on-skip"]) ? 1 : 0;

async function testOnImages(): Promise<void> {
  // Most of these wait for something: three times as many at once as there are cores.
  if (quick.length > 0)
    await testAll(QUICK.join(" and "), quick, [QUICK_LIMIT, `--parallel=${3 * availableParallelism()}`]);
  if (busy.length > 0) await testAll(BUSY.join(), busy, [QUICK_LIMIT]);
  const { alone, paired } = scheduleOf(await chosen());
  await testInTurn(alone);
  // Both lanes take from one iterator, so a wrong estimate leaves neither of them idle.
  const queue = paired.values();
  await Promise.all([testInTurn(queue), testInTurn(queue)]);
}

/** One file after the other, each with a time limit of its own. */
async function testInTurn(runs: Iterable<Run>): Promise<void> {
  for (const { file, slice } of runs) {
    const name = slice ? `${nameOf(file)} ${slice}` : nameOf(file);
    const since = performance.now();
    const { passed, failed, skipped } = await testAll(name, [file], [LAB_LIMIT], slice);
    const seconds = Math.round((performance.now() - since) / 1_000);
    const figures = [passed, failed, skipped, seconds].map((figure) => String(figure).padStart(8));
    rows.push(`${name.padEnd(34)}${figures.join("")}`);
  }
}

async function chosen(): Promise<readonly Run[]> {
  if (flags.all || named.length > 0) return inLab.map((file) => ({ file }));
  const seed = await readSeed();
  const runs = sampleOf(inLab, seed, { minutes, ci: flags.ci === true });
  const again = `npm test -- ${flags.ci ? "--ci " : ""}--minutes ${minutes}`;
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
): Promise<Counts> {
  console.log(`\n== ${name}`);
  const running = execa(process.execPath, ["test", ...more, ...paths.map((path) => `./${path}`)], {
    cwd: projectDir,
    env: {
      TAILMOX_NO_LAB: missing.length > 0 ? "1" : "",
      [ROOTS_VARIABLE]: roots.map((dir) => resolve(dir)).join(delimiter),
      [SLICE_VARIABLE]: slice,
      TMPDIR: "/tmp",
      FORCE_COLOR: "0",
    },
    all: true,
    reject: false,
    timeout: flags.all || named.length > 0 ? 150 * 60_000 : 30 * 60_000,
  });
  let sinceVerdict: string[] = [];
  for await (const line of running.iterable({ from: "all" })) {
    const said = `${name} | ${line}`;
    console.log(said);
    sinceVerdict.push(said);
    const verdict = /^\((pass|fail|skip)\)/.exec(line)?.[1];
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
  return counts;
}

function readArgs() {
  try {
    const { values, positionals } = parseArgs({
      options: {
        all: { type: "boolean" },
        ci: { type: "boolean" },
        "fail-on-skip": { type: "boolean" },
        minutes: { type: "string" },
        rootfs: { type: "string", multiple: true },
      },
      allowPositionals: true,
    });
    const minutes = Number(values.minutes ?? (values.ci ? MINUTES.ci : MINUTES.local));
    if (!(minutes > 0))
      throw new Error(`--minutes must be a number greater than 0, not "${values.minutes}".`);
    return { flags: values, names: positionals, minutes };
  } catch (error) {
    console.error(messageOf(error));
    process.exit(2);
  }
}
