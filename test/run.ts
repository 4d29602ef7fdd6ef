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
import { nameOf, readSeed, sampleOf, scheduleOf, testFiles } from "./sample.ts";

/**
 * `npm test`: sets up what the tests need, runs them, and closes with the one line that counts. What needs no lab runs
 * always; of the rest a seeded sample that fits into `--minutes`, and with `--all` (npm run test:long) all.
 * `npm test -- standin scenarios/up` runs a group and a file, and nothing else; `--fail-on-skip` makes a skipped test a
 * failure. `--rootfs DIR` boots the scenarios' hosts from a root with Proxmox's own programs.
 */
const QUICK = ["static", "unit"] as const;
/** Keeps all cores busy for a minute: alone, so that nothing is late for it. */
const BUSY = ["install"] as const;
const IN_LAB = ["lab", "contract", "standin", "cluster", "smoke", "scenarios"] as const;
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
  console.error(`\n!!  No lab on this machine: ${missing.join("; ")}.`);
  console.error("!!  Every test that needs one is SKIPPED. What passes below proves only the rest.\n");
} else if (inLab.length > 0) {
  // On roots of its own a lab makes what it needs itself.
  const images = roots.length > 0 ? [] : (["pve8", "pve9"] as const);
  await ensureSetup(
    progressOnStderr(),
    images.map((release) => ({ release })),
    { packages: FOR_TESTS },
  );
}

const total: Counts = { passed: 0, failed: 0, skipped: 0 };
/** Each failure with what was printed before it: said again at the end, since of a long log often only that is kept. */
const failures: string[] = [];
/** A line for each file that ran in the lab. */
const rows: string[] = [];
// Proxmox's own programs keep two cores busy.
if (roots.length > 0) await testInTurn(inLab);
else await testOnImages();
if (rows.length > 0) {
  console.log(`\n== on ${roots.join(" and ") || "the stand-in"}`);
  console.log(`${"".padEnd(34)}  passed  failed skipped seconds\n${rows.sort().join("\n")}`);
}
if (failures.length > 0) console.log(`\n== what failed\n${failures.join("\n")}`);
console.log(`\n${total.passed} passed, ${total.failed} failed, ${total.skipped} skipped`);
process.exitCode = total.failed > 0 || (total.skipped > 0 && flags["fail-on-skip"]) ? 1 : 0;

async function testOnImages(): Promise<void> {
  // Most of these wait for something: three times as many at once as there are cores.
  if (quick.length > 0)
    await testAll(QUICK.join(" and "), quick, [QUICK_LIMIT, `--parallel=${3 * availableParallelism()}`]);
  if (busy.length > 0) await testAll(BUSY.join(), busy, [QUICK_LIMIT]);
  const { alone, lanes } = scheduleOf(await chosen());
  await testInTurn(alone);
  await Promise.all(lanes.map(testInTurn));
}

/** One file after the other, each with a time limit of its own. */
async function testInTurn(files: readonly string[]): Promise<void> {
  for (const file of files) {
    const name = nameOf(file);
    const since = performance.now();
    const { passed, failed, skipped } = await testAll(name, [file]);
    const seconds = Math.round((performance.now() - since) / 1_000);
    const figures = [passed, failed, skipped, seconds].map((figure) => String(figure).padStart(8));
    rows.push(`${name.padEnd(34)}${figures.join("")}`);
  }
}

async function chosen(): Promise<readonly string[]> {
  if (flags.all || named.length > 0) return inLab;
  const seed = await readSeed();
  const files = sampleOf(inLab, seed, minutes * 60);
  console.log(`\n== in the lab: ${files.length} of ${inLab.length} files; npm run test:long runs all`);
  console.log(`   the same again: TAILMOX_SEED=${seed.slice(0, 7)} npm test -- --minutes ${minutes}`);
  return files;
}

/**
 * Runs `bun test` over some files; what cannot be counted (a crash, no test at all) counts as a failure. In the lab each
 * test waits for one thing at a time and knows how long: how long all of it takes depends on machine and programs.
 */
async function testAll(
  name: string,
  paths: readonly string[],
  more: readonly string[] = ["--timeout=3600000"],
): Promise<Counts> {
  console.log(`\n== ${name}`);
  const running = execa(process.execPath, ["test", ...more, ...paths.map((path) => `./${path}`)], {
    cwd: projectDir,
    env: {
      TAILMOX_NO_LAB: missing.length > 0 ? "1" : "",
      [ROOTS_VARIABLE]: roots.map((dir) => resolve(dir)).join(delimiter),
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
    const what = `${name} ended with ${result.exitCode ?? result.signal} and no failure named`;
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
        "fail-on-skip": { type: "boolean" },
        minutes: { type: "string", default: "4" },
        rootfs: { type: "string", multiple: true },
      },
      allowPositionals: true,
    });
    const minutes = Number(values.minutes);
    if (!(minutes > 0)) throw new Error(`--minutes takes a number above 0, not "${values.minutes}".`);
    return { flags: values, names: positionals, minutes };
  } catch (error) {
    console.error(messageOf(error));
    process.exit(2);
  }
}
