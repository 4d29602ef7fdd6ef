// What `npm run test:long` and `npm run acceptance` remember, so that a long run can be interrupted and continued. Each
// result is stored with a digest of its sources, and counts only for as long as that digest stays the same.
import { createHash } from "node:crypto";
import { existsSync } from "node:fs";
import { mkdir, readFile, rename, writeFile } from "node:fs/promises";
import { dirname, join, relative, resolve } from "node:path";
import type { z } from "zod";
import { releaseOf } from "../lab/images/roots.ts";
import { runOk } from "../scripts/run-ok.ts";
import { Result, Stored, type Verdict } from "../scripts/stored-results.ts";
import { messageOf } from "../src/errors.ts";
import { alignColumns } from "../src/format.ts";

/** One run of `bun test`: a file that needs a lab, or a group of files that need none. */
export interface Part {
  readonly name: string;
  readonly files: readonly string[];
  readonly inLab: boolean;
}

export interface Counts {
  passed: number;
  failed: number;
  skipped: number;
}

export interface Outcome extends Counts {
  /** By the test's full title. */
  readonly tests?: Readonly<Record<string, z.infer<typeof Verdict>>>;
}

export interface Results {
  /** Returns the parts that have not passed with the present sources. */
  remaining(parts: readonly Part[]): Promise<Part[]>;
  /** Runs a part and stores its result. Returns false, and stores nothing, if its sources changed meanwhile. */
  record(part: Part, work: () => Promise<Outcome>): Promise<boolean>;
  /** Returns a row for each part, and a summary. */
  table(parts: readonly Part[]): Promise<string[]>;
}

/** The results in `file` of the checkout `dir`, on the mocks or on the real programs in `roots`. */
export function openResults(file: string, dir: string, roots: readonly string[]): Results {
  const programs = roots.length > 0 ? `real ${roots.map(releaseOf).join(" and ")}` : "mocks";
  const own = [file, `${file}.new`].map((path) => relative(dir, resolve(path)));
  const readDigest = () => readSources(dir, own);
  /** The two lanes of a run must not overwrite each other's result. */
  let writing = Promise.resolve();

  async function current(parts: readonly Part[]): Promise<(Result | undefined)[]> {
    const [stored, digestOf] = await Promise.all([readStored(file), readDigest()]);
    return parts.map((part) => {
      const result = stored[programs]?.[part.name];
      return result?.sources === digestOf(part) ? result : undefined;
    });
  }

  async function store(name: string, result: Result): Promise<void> {
    const stored = await readStored(file);
    const earlier = stored[programs]?.[name];
    const before = earlier?.sources === result.sources ? (earlier.inARow ?? 0) : 0;
    const counted = Result.parse({ ...result, inARow: result.failed > 0 ? 0 : before + 1 });
    const sorted = Object.entries({ ...stored[programs], [name]: counted }).sort(([a], [b]) =>
      a < b ? -1 : 1,
    );
    const text = JSON.stringify({ ...stored, [programs]: Object.fromEntries(sorted) }, undefined, 2);
    await mkdir(dirname(file), { recursive: true });
    await writeFile(`${file}.new`, `${text}\n`);
    await rename(`${file}.new`, file);
  }

  return {
    async remaining(parts) {
      const results = await current(parts);
      return parts.filter((_, index) => stateOf(results[index]) !== "passed");
    },
    async record(part, work) {
      const sources = (await readDigest())(part);
      const commit = await readCommit(dir, own, part);
      const since = performance.now();
      const outcome = await work();
      const seconds = Math.round((performance.now() - since) / 1_000);
      if ((await readDigest())(part) !== sources) return false;
      const date = new Date().toISOString().slice(0, 10);
      writing = writing.then(() => store(part.name, { sources, commit, date, ...outcome, seconds }));
      await writing;
      return true;
    },
    async table(parts) {
      const results = await current(parts);
      const rows = parts.map(({ name }, index) => {
        const result = results[index];
        const details = result
          ? [
              result.passed,
              result.failed,
              result.skipped,
              result.seconds,
              result.date,
              result.commit ?? "uncommitted",
              result.inARow ?? "",
            ]
          : [];
        return [name, stateOf(result), ...details.map(String)];
      });
      const count = (state: State) => results.filter((result) => stateOf(result) === state).length;
      const minutes = Math.round(results.reduce((sum, result) => sum + (result?.seconds ?? 0), 0) / 60);
      return [
        ...alignColumns([
          ["", "result", "passed", "failed", "skipped", "seconds", "date", "commit", "in a row"],
          ...rows,
        ]),
        "",
        `With the present sources (${programs}): ${count("passed")} of ${parts.length} passed, ` +
          `${count("FAILED")} failed, ${count("not run")} not run, in ${minutes} min.`,
      ];
    },
  };
}

type State = "passed" | "FAILED" | "not run";

function stateOf(result: Result | undefined): State {
  if (!result) return "not run";
  return result.failed > 0 ? "FAILED" : "passed";
}

async function readStored(file: string): Promise<z.infer<typeof Stored>> {
  if (!existsSync(file)) return {};
  try {
    return Stored.parse(JSON.parse(await readFile(file, "utf8")));
  } catch (error) {
    throw new Error(`${file} contains no test results. Delete it or name another file: ${messageOf(error)}`);
  }
}

/** The only lab test that reads the manual. */
const FOLLOWS_THE_MANUAL = "test/real/guide.test.ts";

/**
 * Reads every file that git does not ignore, committed or not, and returns the digest for a part. A lab test depends on
 * everything except the documentation and the other test files, which nothing imports. Correcting one test or one page
 * therefore does not cost the results of several hours.
 */
async function readSources(dir: string, own: readonly string[]): Promise<(part: Part) => string> {
  const listed = await git(dir, "ls-files", "-z", "--cached", "--others", "--exclude-standard");
  const paths = [...new Set(listed.split("\0"))]
    .filter((path) => path !== "" && !own.includes(path))
    .filter((path) => existsSync(join(dir, path)))
    .sort();
  const files = await Promise.all(
    paths.map(async (path) => ({ path, hash: Bun.hash(await readFile(join(dir, path))) })),
  );
  return (part) => {
    const digest = createHash("sha256").update(part.files.join("\0"));
    for (const { path, hash } of files) if (dependsOn(part, path)) digest.update(`\0${path}\0${hash}`);
    return digest.digest("hex").slice(0, 16);
  };
}

/** The commit that has exactly the sources of this part, if there is one. `own` are the files of the results. */
async function readCommit(dir: string, own: readonly string[], part: Part): Promise<string | undefined> {
  const status = await git(dir, "status", "--porcelain", "-z", "--no-renames", "--untracked-files=all");
  const changed = status.split("\0").flatMap((entry) => entry.slice("XY ".length) || []);
  if (changed.some((path) => !own.includes(path) && dependsOn(part, path))) return undefined;
  return (await git(dir, "rev-parse", "--short=8", "HEAD")).trim();
}

const git = (dir: string, ...words: string[]) => runOk(["git", "-C", dir, ...words]);

function dependsOn({ files, inLab }: Part, path: string): boolean {
  if (!inLab) return true;
  // Entering the durations that a run has measured must not discard that run.
  if (path === "test/sample.ts") return false;
  if (path.endsWith(".test.ts")) return files.includes(path);
  return !/^(docs\/|[^/]+\.md$)/.test(path) || files.includes(FOLLOWS_THE_MANUAL);
}
