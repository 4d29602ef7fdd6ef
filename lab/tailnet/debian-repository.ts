import { mkdir, readdir, readFile, rename, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { runOk } from "../../scripts/run-ok.ts";
import { debianMirror } from "../images/mirror.ts";
import { recipeDigest } from "../images/recipe.ts";
import { cacheDir } from "../paths.ts";
import { makeOnce } from "./make-once.ts";
import { indexEntry, packageChecksums, releaseText } from "./repository-texts.ts";
import { ensureVendorKey, type VendorKey } from "./vendor-key.ts";
import { CODENAMES } from "./vendor-repository.ts";

/** What tailmox installs from Debian; all that these depend on is in the hosts' images. */
const PACKAGES = ["corosync-qdevice", "corosync-qnetd"] as const;

/** These come with all that they depend on. tailmox installs the first three, and the last has `ifreload`. */
const WITH_DEPENDENCIES = ["nftables", "dnsmasq-base", "conntrack", "ifupdown2"] as const;

/**
 * A part of Debian's archive, in its layout and signed by the lab's key: gives the directory that the lab serves under
 * Debian's name. Fetched once from this machine's mirror, by apt, which checks Debian's signatures (about 20 s).
 */
export async function ensureDebianRepository(
  progress: (line: string) => void = () => undefined,
): Promise<string> {
  const directory = join(cacheDir, `debian-archive-${recipeDigest([PACKAGES, WITH_DEPENDENCIES])}`);
  await makeOnce(directory, async (scratch) => {
    progress(
      `fetching ${[...PACKAGES, ...WITH_DEPENDENCIES].join(", ")} from the Debian mirror (usually 20 s)`,
    );
    const key = await ensureVendorKey();
    const architecture = (await runOk(["dpkg", "--print-architecture"])).trim();
    const root = join(scratch, "debian");
    for (const codename of CODENAMES) {
      await download(codename, join(root, "pool", codename), join(scratch, "apt", codename));
      await writeSuite(root, { codename, architecture }, key);
    }
    await runOk(["rm", "-r", join(scratch, "apt")]);
  });
  return directory;
}

async function writeSuite(
  root: string,
  suite: { readonly codename: string; readonly architecture: string },
  key: VendorKey,
): Promise<void> {
  const pool = `pool/${suite.codename}`;
  const files = (await readdir(join(root, pool))).filter((name) => name.endsWith(".deb"));
  const entries = files.map(async (name) => {
    const file = join(root, pool, name);
    const control = await runOk(["dpkg-deb", "--field", file]);
    return indexEntry(control, `${pool}/${name}`, packageChecksums(await readFile(file)));
  });
  const index = `main/binary-${suite.architecture}/Packages`;
  const packages = Buffer.from(`${(await Promise.all(entries)).join("\n")}\n`);
  const folder = join(root, "dists", suite.codename);
  await mkdir(join(folder, `main/binary-${suite.architecture}`), { recursive: true });
  await writeFile(join(folder, index), packages);
  const release = releaseText({ ...suite, date: new Date(), indexes: { [index]: packages } });
  await writeFile(join(folder, "Release"), release.replace(/^(Origin|Label): .*$/gm, "$1: Debian"));
  await key.sign(join(folder, "Release"));
}

/**
 * Prepares `state` for an apt with its own sources, lists and locks, and returns the options that select it. This
 * machine's apt and its Debian release then do not matter.
 */
export async function prepareApt(state: string, sources: string): Promise<string[]> {
  await mkdir(join(state, "lists/partial"), { recursive: true });
  await writeFile(join(state, "sources.list"), sources);
  // apt creates dpkg's locks beside this file, so two labs that named /dev/null would lock each other out.
  await writeFile(join(state, "status"), "");
  return [
    `Dir::Etc::sourcelist=${join(state, "sources.list")}`,
    "Dir::Etc::sourceparts=-",
    `Dir::State::lists=${join(state, "lists")}`,
    `Dir::State::status=${join(state, "status")}`,
    `Dir::Cache=${state}`,
    "Acquire::Languages=none",
    "Acquire::IndexTargets::deb::DEP-11::DefaultEnabled=false",
    // The cache may lie where apt's own user cannot write.
    "APT::Sandbox::User=root",
  ].flatMap((setting) => ["-o", setting]);
}

async function download(codename: string, pool: string, state: string): Promise<void> {
  await mkdir(pool, { recursive: true });
  const keyring = "/usr/share/keyrings/debian-archive-keyring.gpg";
  const sources = `deb [signed-by=${keyring}] ${await debianMirror()} ${codename} main\n`;
  const settings = await prepareApt(state, sources);
  await runOk(["apt-get", "-qq", ...settings, "update"], { timeoutMs: 300_000 });
  await runOk(["apt-get", "-qq", ...settings, "download", ...PACKAGES], { cwd: pool, timeoutMs: 300_000 });
  const install = ["install", "--download-only", "--no-install-recommends", ...WITH_DEPENDENCIES];
  await runOk(["apt-get", "-qq", ...settings, "-o", `Dir::Cache::archives=${pool}`, ...install], {
    timeoutMs: 300_000,
  });
  // apt writes an epoch as "%3a", which a URL would decode.
  for (const name of await readdir(pool))
    await rename(join(pool, name), join(pool, name.replace(/_\d+%3a/, "_")));
}
