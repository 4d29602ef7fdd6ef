import { mkdir, symlink } from "node:fs/promises";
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
  await mkdir(join(directory, ".cache"));
  for (const shared of ["node_modules", ".cache/bun"])
    await symlink(join(projectDir, shared), join(directory, shared));
  const path = await runOk([process.execPath, "--eval", BUILD], options);
  return path.trim();
}

/** The same for the present sources. */
export async function buildCurrentPackage(into: string): Promise<string> {
  const arch = process.arch === "arm64" ? "arm64" : "amd64";
  return makePackage({ arch, executable: await ensureExecutable(), into, ...(await readSources()) });
}
