import { readFile, rename, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { runOk } from "../../scripts/run-ok.ts";
import { UserError } from "../../src/errors.ts";
import { run } from "../../src/host/run.ts";
import { debianMirror } from "./mirror.ts";
import type { Recipe } from "./recipe.ts";
import { requireSpace } from "./space.ts";
import { writeFiles } from "./write-files.ts";

/** MiB that one root takes (340), with its packages (130) and some room. */
const NEEDED_MIB = 900;

const LONGEST_MS = 15 * 60_000;

/**
 * Makes the Debian root of a recipe in `dir` (about 20 s).
 * The caller holds the lock. `dir` appears whole or not at all. Throws E_LAB_NO_SPACE, E_LAB_IMAGE.
 */
export async function bootstrap(
  recipe: Recipe,
  dir: string,
  progress: (line: string) => void = () => undefined,
): Promise<void> {
  const partial = `${dir}.partial`;
  await requireSpace(dir, NEEDED_MIB, `the ${recipe.suite} image`);
  await installDebian(recipe, partial);
  for (const path of recipe.remove) await rm(join(partial, path), { force: true });
  for (const edit of recipe.replace) await replaceLine(join(partial, edit.path), edit.line, edit.by);
  await writeFiles(partial, recipe.files);
  await rename(partial, dir);
  progress(`${recipe.suite} root is ready`);
}

/**
 * Installs Debian into `dir`, in place of what is there. mmdebstrap takes half the time of debootstrap.
 * Throws E_LAB_IMAGE.
 */
export async function installDebian(
  recipe: Pick<Recipe, "suite" | "packages" | "arguments">,
  dir: string,
): Promise<void> {
  // A lock that mmdebstrap itself holds: one that outlived a killed lab keeps the next from its directory.
  const alone = ["flock", `${dir}.lock`] as const;
  await runOk([...alone, "rm", "-rf", "--one-file-system", dir], { timeoutMs: LONGEST_MS });
  const { exitCode, stderr, timedOut } = await run(
    [
      // It mounts /proc and /sys: in a mount namespace of its own they cannot be left behind.
      ...([...alone, "unshare", "--mount", "--propagation", "slave"] as const),
      ...["mmdebstrap", "--mode=root", "--format=directory", ...recipe.arguments],
      ...recipe.packages.map((name) => `--include=${name}`),
      ...[recipe.suite, dir, await debianMirror()],
    ],
    { timeoutMs: LONGEST_MS, env: { LC_ALL: "C" } },
  );
  await rm(`${dir}.lock`, { force: true });
  if (exitCode === 0) return;
  throw new UserError("E_LAB_IMAGE", `mmdebstrap could not build the ${recipe.suite} root file system`, {
    likely: timedOut ? "the Debian mirror is very slow" : stderr.trim().split("\n").slice(-8).join("\n"),
    fix: "check that this machine can reach its Debian mirror, and that its debian-archive-keyring is up to date",
  });
}

async function replaceLine(file: string, line: string, by: string): Promise<void> {
  const text = await readFile(file, "utf8");
  if (!text.split("\n").includes(line))
    throw new Error(`${file} has no line "${line}": the recipe is out of date`);
  await writeFile(file, text.replace(line, by));
}
