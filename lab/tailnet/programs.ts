import { createHash } from "node:crypto";
import { mkdir, readdir, readFile, rename, stat, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { goBuild, labModule } from "../go-build.ts";
import { binDir, cacheDir } from "../paths.ts";
import { withScratch } from "./scratch.ts";

type Name = keyof typeof PACKAGES;

/**
 * Builds these programs from the pinned lab/go.mod into .cache/bin, those that are not there or whose sources have
 * changed, and gives their paths. Throws E_LAB_NO_GO, E_LAB_GO_DOWNLOAD or E_LAB_GO_BUILD.
 */
export async function ensurePrograms<Wanted extends Name>(
  wanted: readonly Wanted[],
  progress: (line: string) => void = () => {},
): Promise<Readonly<Record<Wanted, string>>> {
  const before = underWay;
  const now = (async () => {
    await before.catch(() => undefined);
    await build(wanted, progress);
  })();
  underWay = now;
  await now;
  return Object.fromEntries(wanted.map((name) => [name, join(binDir, name)])) as Record<Wanted, string>;
}

/** One build after the other: callers at once share what is made. */
let underWay: Promise<void> = Promise.resolve();

async function build(wanted: readonly Name[], progress: (line: string) => void): Promise<void> {
  const digest = await sourceDigest();
  const built = await Promise.all(wanted.map((name) => isBuilt(name, digest)));
  const missing = wanted.filter((_, index) => !built[index]);
  if (missing.length === 0) return;
  progress(`building ${missing.join(", ")} (a few minutes the first time, then seconds)`);
  await mkdir(binDir, { recursive: true });
  await withScratch(join(cacheDir, "tailnet-build"), async (scratch) => {
    const packages = missing.map((name) => PACKAGES[name]);
    await goBuild(["-tags", BUILD_TAGS, "-ldflags", await linkerFlags(), "-o", `${scratch}/`, ...packages]);
    // A running program keeps its old file: rename replaces the name only.
    for (const name of missing) await rename(join(scratch, name), join(binDir, name));
  });
  await Promise.all(missing.map((name) => writeFile(stampOf(name), digest)));
}

/** Parts of Tailscale that no host of a lab uses, with a third of all packages (tailscale.com/feature/featuretags). */
const OMITTED = [
  ...["aws", "cloud", "kube", "drive", "taildrop", "tpm", "synology", "systray", "wakeonlan", "webclient"],
  ...["bird", "tap", "flashappliance", "completion", "identityfederation"],
];

export const BUILD_TAGS = OMITTED.map((feature) => `ts_omit_${feature}`).join(",");

async function isBuilt(name: Name, digest: string): Promise<boolean> {
  const file = await stat(join(binDir, name)).catch(() => undefined);
  return file?.isFile() === true && (await readFile(stampOf(name), "utf8").catch(() => "")) === digest;
}

function stampOf(name: Name): string {
  return join(binDir, `.${name}-digest`);
}

/** The version of tailscale that lab/go.mod pins, "1.102.3" say. */
export async function tailscaleVersion(): Promise<string> {
  return moduleVersion(await readFile(join(labModule, "go.mod"), "utf8"), "tailscale.com");
}

/** The version, without its v, that the text of a go.mod requires of a module. */
export function moduleVersion(goMod: string, module: string): string {
  const line = goMod.split("\n").find((each) =>
    each
      .trim()
      .replace(/^require /, "")
      .startsWith(`${module} v`),
  );
  const version = line?.match(/ v(\S+)/)?.[1];
  if (version === undefined) throw new Error(`lab/go.mod does not require ${module}`);
  return version;
}

/** Program name and the Go package it is built from; all are pinned by lab/go.mod. */
const PACKAGES = {
  headscale: "github.com/juanfont/headscale/cmd/headscale",
  tailscale: "tailscale.com/cmd/tailscale",
  tailscaled: "tailscale.com/cmd/tailscaled",
  pebble: "github.com/letsencrypt/pebble/v2/cmd/pebble",
  testcontrol: "./tailnet/testcontrol",
} as const;

async function sourceDigest(): Promise<string> {
  const sources = join(labModule, "tailnet", "testcontrol");
  const files = (await readdir(sources)).filter((name) => name.endsWith(".go")).sort();
  const hash = createHash("sha256")
    .update(await linkerFlags())
    .update(OMITTED.join());
  for (const path of ["go.mod", "go.sum"].map((name) => join(labModule, name)))
    hash.update(await readFile(path));
  for (const name of files) hash.update(`\0${name}\0`).update(await readFile(join(sources, name)));
  return hash.digest("hex");
}

/**
 * Without the stamps tailscale calls itself 1.102.3-ERR-BuildInfo
 * (docs/dev/facts/tailscale.md#a-tailnet-with-certificates).
 */
async function linkerFlags(): Promise<string> {
  const version = await tailscaleVersion();
  const stamp = (name: string) => `-X tailscale.com/version.${name}=${version}`;
  return `-s -w ${stamp("longStamp")} ${stamp("shortStamp")}`;
}
