/** `npm run check` needs no root, so a linter or rsync that is not installed is unpacked from the distribution's packages. */

import { existsSync } from "node:fs";
import { mkdir, mkdtemp, readdir, rename, rm } from "node:fs/promises";
import { join } from "node:path";
import { Glob } from "bun";
import { runOk } from "../../scripts/run-ok.ts";
import { messageOf, UserError } from "../../src/errors.ts";
import type { Argv } from "../../src/host/host.ts";
import { cacheDir } from "../paths.ts";

const LINTERS = join(cacheDir, "linters");

/** Returns the path of shellcheck. Throws E_LAB_SETUP. */
export async function ensureShellcheck(): Promise<string> {
  return Bun.which("shellcheck") ?? join(await unpack("shellcheck"), "usr/bin/shellcheck");
}

/** Returns the command that runs perlcritic. Throws E_LAB_SETUP. */
export async function ensurePerlcritic(): Promise<Argv> {
  if (Bun.which("perlcritic")) return ["perlcritic"];
  const root = await unpack("libperl-critic-perl");
  const compiled = new Glob("usr/lib/*/perl5/*").scanSync({ cwd: root, onlyFiles: false });
  const folders = ["usr/share/perl5", ...compiled].map((folder) => `-I${join(root, folder)}`);
  return ["perl", ...folders, join(root, "usr/bin/perlcritic")];
}

/** Returns the words before a command that needs rsync in its PATH. Throws E_LAB_SETUP. */
export async function ensureRsync(): Promise<Argv> {
  if (Bun.which("rsync")) return ["env"];
  const root = await unpack("rsync");
  const libraries = [
    ...new Glob("**/lib/*-linux-gnu").scanSync({ cwd: root, onlyFiles: false, absolute: true }),
  ];
  return ["env", `PATH=${root}/usr/bin:${process.env.PATH}`, `LD_LIBRARY_PATH=${libraries.join(":")}`];
}

/** Returns a directory that has the files of the package, and of those that it needs and this machine lacks. */
async function unpack(name: string): Promise<string> {
  const root = join(LINTERS, name);
  if (existsSync(root)) return root;
  await mkdir(LINTERS, { recursive: true });
  const work = await mkdtemp(`${root}-`);
  try {
    // Only root may update the machine's package lists, so apt gets lists of its own.
    for (const folder of ["lists", "debs"]) await mkdir(join(work, folder, "partial"), { recursive: true });
    const settings = [
      ...[`Dir::State::lists=${work}/lists`, `Dir::Cache=${work}`, `Dir::Cache::archives=${work}/debs`],
      ...["Acquire::Languages=none", "Debug::NoLocking=1"],
    ];
    const apt = ["apt-get", "-qq", ...settings.flatMap((setting) => ["-o", setting])] as const;
    // An unrelated source may be broken. The download shows whether the lists are good enough.
    await runOk([...apt, "update"], { timeoutMs: 120_000 }).catch(() => undefined);
    await runOk([...apt, "install", "--reinstall", "--download-only", "--no-install-recommends", name], {
      timeoutMs: 120_000,
    });
    for (const deb of (await readdir(join(work, "debs"))).filter((file) => file.endsWith(".deb")))
      await runOk(["dpkg-deb", "--extract", join("debs", deb), "files"], { cwd: work });
    await rename(join(work, "files"), root);
  } catch (cause) {
    // Another test may have unpacked it meanwhile.
    if (existsSync(root)) return root;
    throw new UserError("E_LAB_SETUP", `${name} is not installed, and could not be downloaded`, {
      likely: messageOf(cause),
      fix: `install ${name} with this machine's package manager`,
      cause,
    });
  } finally {
    await rm(work, { recursive: true, force: true });
  }
  return root;
}
