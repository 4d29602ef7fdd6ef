import { existsSync } from "node:fs";
import { chmod, mkdir, rename, rm } from "node:fs/promises";
import { join, resolve } from "node:path";
import { UserError } from "../../src/errors.ts";
import { cacheDir } from "../paths.ts";
import type { HostPlan } from "../plan.ts";
import { bootstrap } from "./bootstrap.ts";
import { fileDigest } from "./file-digest.ts";
import { withLock } from "./lock.ts";
import { mockLayer } from "./mock-layer.ts";
import { pruneImages } from "./prune.ts";
import { baseRecipe, type ImageFile, lvmRecipe, type Recipe, type Release, recipeDigest } from "./recipe.ts";
import { writeFiles } from "./write-files.ts";

/** Lower directories of an overlay, the uppermost first. */
export type Lowers = readonly [string, ...string[]];

export interface ImageParts {
  /** Where images are kept; the checkout's cache otherwise. */
  readonly dir?: string;
  readonly recipe?: Recipe;
  /** What lies over the Debian root; the Proxmox mock otherwise. */
  readonly layer?: readonly ImageFile[];
}

/**
 * The root that plays a Proxmox release, as lower directories of an overlay: Debian below, the mock above.
 * Made when missing (about 20 s) or when its recipe changed (the mock's layer alone: under 1 s), repaired
 * when its making was interrupted. Do not write to it: hosts run on it.
 * Throws E_LAB_NO_SPACE, E_LAB_IMAGE, E_LAB_BUSY.
 */
export async function ensureImage(
  release: Release,
  progress: (line: string) => void = () => undefined,
  parts: ImageParts = {},
): Promise<Lowers> {
  const images = parts.dir ?? join(cacheDir, "images");
  const recipe = parts.recipe ?? baseRecipe(release);
  const layer = parts.layer ?? (await mockLayer(release));
  const family = recipe.variant ? `${release}-${recipe.variant}` : release;
  const base = join(images, `${family}-${recipeDigest(recipe)}`);
  const upper = join(images, `${family}-over-${recipeDigest({ base, layer }, fileDigest)}`);
  const lowers: Lowers = layer.length > 0 ? [upper, base] : [base];
  if (lowers.every((dir) => existsSync(dir))) return lowers;
  await withLock(
    join(images, `${family}.lock`),
    async () => {
      if (!existsSync(base)) {
        progress(`${recipe.suite} root: ${whyAbsent(base)} (usually 20 s)`);
        await bootstrap(recipe, base, progress);
      }
      if (layer.length > 0 && !existsSync(upper)) await makeLayer(upper, layer, base);
      await pruneImages(images, family, lowers, progress);
    },
    progress,
  );
  return lowers;
}

/**
 * The lower directories for a host: the root that its scenario names, else the image of its release.
 * Throws E_LAB_IMAGE when the root is none, and what `ensureImage` throws.
 */
export async function imageForHost(
  host: Pick<HostPlan, "release" | "rootfs"> & { readonly plain?: boolean; readonly lvm?: boolean },
  progress?: (line: string) => void,
): Promise<Lowers> {
  if (host.rootfs === undefined) {
    const lowers = await ensureImage(
      host.release,
      progress,
      host.lvm ? { recipe: lvmRecipe(host.release) } : {},
    );
    // The Debian root is the lowest.
    return host.plain ? [lowers.at(-1) ?? lowers[0]] : lowers;
  }
  const rootfs = resolve(host.rootfs);
  if (existsSync(join(rootfs, "etc/os-release")) && existsSync(join(rootfs, "usr/bin/systemctl")))
    return [rootfs];
  throw new UserError("E_LAB_IMAGE", `${rootfs} does not contain a root file system with systemd`, {
    likely: "the path is wrong, or its build did not finish",
    fix: "build one with Proxmox's packages: npm run lab -- image --proxmox DIR",
  });
}

function whyAbsent(base: string): string {
  return existsSync(`${base}.partial`)
    ? "the last attempt was interrupted"
    : "not built yet, or its recipe has changed";
}

async function makeLayer(dir: string, files: readonly ImageFile[], base: string): Promise<void> {
  const partial = `${dir}.partial`;
  await rm(partial, { recursive: true, force: true });
  await mkdir(partial, { recursive: true });
  // It becomes / of the hosts, whatever the umask here.
  await chmod(partial, 0o755);
  await writeFiles(partial, files, [base]);
  await rename(partial, dir);
}
