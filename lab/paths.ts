import { homedir } from "node:os";
import { join, resolve } from "node:path";

/** The checkout. */
export const projectDir = resolve(import.meta.dir, "..");

/** Most of what set-up downloads or builds, and the state of every lab; git-ignored. */
export const cacheDir = join(projectDir, ".cache");

/** What takes longest to build is kept outside of the checkout, so that a fresh clone does not pay for it again. */
export const userCacheDir = join(process.env.XDG_CACHE_HOME || join(homedir(), ".cache"), "tailmox");

export const goModulesDir = join(userCacheDir, "go", "mod");

/** Programs built for the lab: headscale, tailscale, tailscaled, pebble, pmxcfs, ... */
export const binDir = join(cacheDir, "bin");

/** The state of one lab: plan, disks, logs, sockets, process ids. */
export function labDir(name: string): string {
  return join(cacheDir, "labs", name);
}
