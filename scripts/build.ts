import { createHash } from "node:crypto";
import { mkdir, readdir, readFile, rename, rm, writeFile } from "node:fs/promises";
import { basename, join } from "node:path";
import manifest from "../package.json" with { type: "json" };
import { run } from "../src/host/run.ts";
import { runOk } from "./run-ok.ts";

export interface Sources {
  /** A release has a version such as "0.2.0". Other builds add the time, as in "0.2.0-dev.20261222083528". */
  readonly version: string;
  /** When the sources were last changed. */
  readonly date: Date;
}

/**
 * Uses the time of the last commit, so that builds are reproducible. With uncommitted changes or without git it uses
 * the current time.
 */
export async function readSources(folder = project): Promise<Sources> {
  // The repository is named explicitly, because git would otherwise accept one in a parent directory.
  // Without optional locks, a build by root leaves no index that belongs to root.
  const git = [
    "git",
    "--no-optional-locks",
    `--git-dir=${join(folder, ".git")}`,
    `--work-tree=${folder}`,
  ] as const;
  const [commit, changed] = await Promise.all([
    run([...git, "log", "-1", "--format=%ct"]),
    run([...git, "status", "--porcelain", "--untracked-files=no"]),
  ]);
  const isCommitted = commit.exitCode === 0 && changed.exitCode === 0 && changed.stdout === "";
  const seconds = isCommitted ? Number(commit.stdout) : Math.floor(Date.now() / 1000);
  const date = new Date(seconds * 1000);
  const time = date.toISOString().replace(/\D/g, "").slice(0, 14);
  return { version: manifest.version.replace(/-dev$/, `-dev.${time}`), date };
}

/** Writes all executables to dist/, and prints and returns their paths. */
export async function buildAll({ version }: Sources): Promise<string[]> {
  for (const system of allSystems) {
    const started = performance.now();
    await compile(system, version, dist);
    console.log(`${target(system)}  ${((performance.now() - started) / 1000).toFixed(1)} s`);
  }
  return allSystems.map(target);
}

/**
 * Writes the executable for this Linux host to dist/, and returns its path. Its runtime is the Bun that runs the build,
 * whose checksum install.sh has verified. Bun would otherwise download one that package-lock.json does not pin.
 */
export async function buildForThisHost({ version }: Sources): Promise<string> {
  await compile(HOST_SYSTEM, version, dist, [`--compile-executable-path=${process.execPath}`]);
  return target(HOST_SYSTEM);
}

/** Compiles another entry point in the same way for this machine, and returns the executable's path in `into`. */
export async function buildVariant(entry: string, into: string): Promise<string> {
  await compile(HOST_SYSTEM, (await readSources()).version, into, [], entry);
  return join(into, fileName(HOST_SYSTEM));
}

const HOST_SYSTEM = process.arch === "arm64" ? "linux-arm64" : "linux-x64";

/** Writes what `tailmox up HOST...` needs to a directory: the executable for this machine and those for the hosts. */
export async function buildForSeat({ version }: Sources, into: string): Promise<void> {
  const own = `${process.platform === "win32" ? "windows" : process.platform}-${process.arch}`;
  const system = allSystems.find((name) => name === own);
  if (!system) throw new Error(`there is no tailmox for ${own}, only for ${allSystems.join(", ")}`);
  await rm(into, { recursive: true, force: true });
  for (const one of new Set<System>([system, "linux-x64", "linux-arm64"])) await compile(one, version, into);
}

/**
 * The executable for this machine's processor, built only when a source file changed since the last time.
 * Gives its path under dist/.
 */
export function ensureExecutable(): Promise<string> {
  underWay ??= compileIfStale();
  return underWay;
}

/** Two callers at once in one process share one build. */
let underWay: Promise<string> | undefined;

async function compileIfStale(): Promise<string> {
  const system = HOST_SYSTEM;
  // Several checkouts may share the cache, but each has its own executable.
  const stamp = join(cache, `built-${system}-${Bun.hash(dist).toString(16)}`);
  const digest = await sourcesDigest();
  const built = await readFile(stamp, "utf8").catch(() => "");
  if (built !== digest || !(await Bun.file(target(system)).exists())) {
    // The executable keeps the version of the commit at which it was built until one of its sources changes.
    await compile(system, (await readSources()).version, dist);
    await mkdir(cache, { recursive: true });
    await writeFile(stamp, digest);
  }
  return target(system);
}

const project = join(import.meta.dir, "..");
const cache = join(project, ".cache");
export const dist = join(project, "dist");

export const SUMS = "SHA256SUMS";

/**
 * The targets other than Linux are for laptops that run `tailmox up HOST...`, and have never been run
 * (docs/dev/decisions.md#executable).
 */
const SYSTEMS = {
  "linux-x64": "bun-linux-x64",
  "linux-arm64": "bun-linux-arm64",
  "darwin-arm64": "bun-darwin-arm64",
  "darwin-x64": "bun-darwin-x64",
  "windows-x64": "bun-windows-x64",
} as const;
type System = keyof typeof SYSTEMS;
const allSystems = Object.keys(SYSTEMS) as System[];

function fileName(system: System): string {
  return `tailmox-${system}${system === "windows-x64" ? ".exe" : ""}`;
}

export function target(system: System): string {
  return join(dist, fileName(system));
}

/**
 * By default a Bun executable loads bunfig.toml and .env from its working directory, which is unsafe for a program that
 * root may start in /tmp. The last two kinds are already off by default.
 */
const NOTHING_FROM_HERE = ["bunfig", "dotenv", "tsconfig", "package-json"].map(
  (kind) => `--no-compile-autoload-${kind}`,
);

async function compile(
  system: System,
  version: string,
  into: string,
  flags: readonly string[] = [],
  entry = join(project, "src/main.ts"),
): Promise<void> {
  // It builds in a temporary directory, so that an interruption leaves no partial executable. The file keeps its name,
  // because the name is embedded in it.
  const folder = join(into, `unfinished-${process.pid}-${system}`);
  const unfinished = join(folder, fileName(system));
  await mkdir(folder, { recursive: true });
  try {
    await runOk(
      [
        process.execPath,
        "build",
        "--compile",
        `--target=${SYSTEMS[system]}`,
        "--minify",
        // Bytecode halves the start-up time (docs/dev/decisions.md#executable).
        "--bytecode",
        "--format=esm",
        // Each service then loads only its own part of the bytecode.
        "--splitting",
        ...NOTHING_FROM_HERE,
        ...flags,
        `--define=BUILT_VERSION=${JSON.stringify(version)}`,
        `--outfile=${unfinished}`,
        entry,
      ],
      { cwd: project, timeoutMs: 300_000, env: { BUN_INSTALL_CACHE_DIR: join(cache, "bun") } },
    );
    // Sums of the executable that was there before are no longer true.
    await rm(join(into, SUMS), { force: true });
    await rename(unfinished, join(into, fileName(system)));
  } finally {
    await rm(folder, { recursive: true, force: true });
  }
}

/** Writes SHA256SUMS of these files into their folder, and gives its path. */
export async function writeSums(paths: readonly string[], into: string): Promise<string> {
  const lines = await Promise.all(paths.map(sumLine));
  await writeFile(join(into, SUMS), lines.join(""));
  return join(into, SUMS);
}

/** A file's line in SHA256SUMS. */
export async function sumLine(path: string): Promise<string> {
  const digest = createHash("sha256")
    .update(await readFile(path))
    .digest("hex");
  return `${digest}  ${basename(path)}\n`;
}

async function sourcesDigest(): Promise<string> {
  // The executable carries pages of docs/, too.
  const entries = await Promise.all([
    readdir(join(project, "src"), { recursive: true, withFileTypes: true }),
    ...["guide", "howto", "trouble", "reference"].map((folder) =>
      readdir(join(project, "docs", folder), { withFileTypes: true }),
    ),
  ]);
  const files = entries
    .flat()
    .filter((entry) => entry.isFile())
    .map((entry) => join(entry.parentPath, entry.name));
  const hash = createHash("sha256").update(Bun.version);
  for (const file of [
    ...files.sort(),
    join(project, "package-lock.json"),
    join(project, "scripts/build.ts"),
    join(project, "SECURITY.md"),
  ]) {
    hash.update(`\0${file}\0`).update(await readFile(file));
  }
  return hash.digest("hex");
}
