import { existsSync } from "node:fs";
import { copyFile, rename } from "node:fs/promises";
import { join } from "node:path";
import { runOk } from "../../scripts/run-ok.ts";
import { UserError } from "../../src/errors.ts";
import { run } from "../../src/host/run.ts";
import { installDebian } from "../images/bootstrap.ts";
import { fileDigest } from "../images/file-digest.ts";
import { withLock } from "../images/lock.ts";
import { recipeDigest } from "../images/recipe.ts";
import { requireSpace } from "../images/space.ts";
import { userCacheDir } from "../paths.ts";

const BUILD_ROOT = {
  suite: "trixie",
  arguments: ["--variant=apt", "--components=main,contrib"],
  packages: [
    ...["linux-source-6.12", "zfsutils-linux", "busybox"],
    ...["gcc", "libc6-dev", "make", "flex", "bison", "bc", "xz-utils", "cpio"],
  ],
};

const SOURCES = ["build.sh", "kernel.config"];

const LONGEST_MS = 60 * 60_000;

export function kernelDir(): string {
  const sources = SOURCES.map((name) => fileDigest(join(import.meta.dir, name)));
  return join(userCacheDir, `zfs-${recipeDigest({ BUILD_ROOT, sources })}`);
}

/**
 * Builds `linux` and `initramfs` into `kernelDir()`, unless they are there. Each machine builds its own: Linux (GPL)
 * and OpenZFS (CDDL) in one file must not be handed on. Throws E_LAB_IMAGE, E_LAB_NO_SPACE, E_LAB_BUSY.
 */
export async function ensureKernel(progress: (line: string) => void): Promise<void> {
  const dir = kernelDir();
  if (process.arch !== "x64") {
    throw new UserError("E_LAB_IMAGE", `the lab has no ZFS on ${process.arch}`, {
      likely: "its ZFS runs in user-mode Linux, which exists for x86 only",
      fix: "use an x86-64 machine, or a scenario without `zfs: true`",
    });
  }
  const buildOnce = async () => {
    if (existsSync(dir)) return;
    progress(`building a kernel with ZFS into ${dir} (once, about 10 min)`);
    await build(dir);
  };
  await withLock(`${dir}.lock`, buildOnce, progress, LONGEST_MS);
}

async function build(dir: string): Promise<void> {
  const root = `${dir}.partial`;
  await requireSpace(root, 3_000, "the build of a kernel with ZFS");
  await installDebian(BUILD_ROOT, root);
  for (const name of SOURCES) await copyFile(join(import.meta.dir, name), join(root, name));
  const { exitCode, stderr, timedOut } = await run(
    [
      // It ends with a lab that is killed: the next one deletes this root.
      ...(["setpriv", "--pdeathsig=KILL", "unshare", "--mount", "--pid", "--kill-child"] as const),
      ...[`--root=${root}`, "--mount-proc", "bash", "/build.sh"],
    ],
    { timeoutMs: LONGEST_MS, env: { LC_ALL: "C", TMPDIR: "/tmp" } },
  );
  if (exitCode !== 0) {
    throw new UserError("E_LAB_IMAGE", "the kernel with ZFS could not be built", {
      likely: timedOut ? "the build took more than an hour" : stderr.trim().split("\n").slice(-8).join("\n"),
      fix: `inspect the partial build in ${root}; the next attempt starts from scratch`,
    });
  }
  await rename(join(root, "out"), dir);
  await runOk(["rm", "-rf", "--one-file-system", root], { timeoutMs: 300_000 });
}
