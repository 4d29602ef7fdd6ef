import { join } from "node:path";
import { projectDir } from "../../lab/paths.ts";
import { ensureExecutable, readSources } from "../../scripts/build.ts";
import { makePackage } from "../../scripts/package.ts";
import { runOk } from "../../scripts/run-ok.ts";

/** Runs in the earlier commit's checkout, so the package gets that commit's version and maintainer scripts. */
const BUILD = `
import { ensureExecutable, readSources } from "./scripts/build.ts";
import { makePackage } from "./scripts/package.ts";
const arch = process.arch === "arm64" ? "arm64" : "amd64";
const spec = { arch, executable: await ensureExecutable(), into: process.cwd() + "/dist" };
console.log(await makePackage({ ...spec, ...(await readSources()) }));
`;

/** Builds the Debian package of a commit in an empty directory, and returns its path. It needs the git history. */
export async function buildEarlierPackage(commit: string, directory: string): Promise<string> {
  const options = { cwd: directory, timeoutMs: 600_000 };
  await runOk(["git", "clone", "--quiet", "--shared", "--no-checkout", projectDir, "."], options);
  await runOk(["git", "checkout", "--quiet", commit], options);
  // The package has to contain the runtime and the libraries that the commit was released with.
  await runOk(["npm", "ci", "--no-audit", "--no-fund"], options);
  const path = await runOk([join(directory, "node_modules/.bin/bun"), "--eval", BUILD], options);
  return path.trim();
}

/** The same for the present sources. */
export async function buildCurrentPackage(into: string): Promise<string> {
  const arch = process.arch === "arm64" ? "arm64" : "amd64";
  return makePackage({ arch, executable: await ensureExecutable(), into, ...(await readSources()) });
}
