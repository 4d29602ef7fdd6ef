import { mkdir, mkdtemp, readdir, rename, rm } from "node:fs/promises";
import { join } from "node:path";
import { runOk } from "../../scripts/run-ok.ts";
import { messageOf, UserError } from "../../src/errors.ts";
import { binDir } from "../paths.ts";

/**
 * Returns the path of shellcheck. If it is not installed, it is unpacked from the distribution's package into the cache,
 * which needs no root. Throws E_LAB_SETUP.
 */
export async function ensureShellcheck(installed = Bun.which("shellcheck"), into = binDir): Promise<string> {
  const path = installed ?? join(into, "shellcheck");
  if (await Bun.file(path).exists()) return path;
  await mkdir(into, { recursive: true });
  const work = await mkdtemp(join(into, "shellcheck-"));
  try {
    // Only root may update the machine's package lists, so apt gets lists of its own.
    await mkdir(join(work, "lists/partial"), { recursive: true });
    const settings = [`Dir::State::lists=${work}/lists`, `Dir::Cache=${work}`, "Acquire::Languages=none"];
    const apt = ["apt-get", "-qq", ...settings.flatMap((setting) => ["-o", setting])] as const;
    // An unrelated source may be broken. The download shows whether the lists are good enough.
    await runOk([...apt, "update"], { timeoutMs: 120_000 }).catch(() => undefined);
    await runOk([...apt, "download", "shellcheck"], { cwd: work, timeoutMs: 120_000 });
    const [deb = ""] = (await readdir(work)).filter((name) => name.endsWith(".deb"));
    await runOk(["dpkg-deb", "--extract", deb, "files"], { cwd: work });
    await rename(join(work, "files/usr/bin/shellcheck"), path);
    return path;
  } catch (cause) {
    throw new UserError("E_LAB_SETUP", "shellcheck is not installed, and could not be downloaded", {
      likely: messageOf(cause),
      fix: "install shellcheck with this machine's package manager",
      cause,
    });
  } finally {
    await rm(work, { recursive: true, force: true });
  }
}
