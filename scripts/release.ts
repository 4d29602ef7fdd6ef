/** What makes a directory of packages a release: its signatures and its apt repository (docs/dev/releasing.md). */

import { copyFile, mkdir, mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { run } from "../src/host/run.ts";
import { SUMS, sumLine } from "./build.ts";
import { runOk } from "./run-ok.ts";

export const INSTALLER = join(import.meta.dir, "..", "install.sh");

/** A value that has not been filled in is "". */
export type Identity = Readonly<Record<"url" | "key" | "maintainer", string>>;

/** The values are in install.sh, because that script has to work without any other file. */
export async function readIdentity(installer = INSTALLER): Promise<Identity> {
  const text = await readFile(installer, "utf8");
  const value = (name: keyof Identity) => {
    const found = new RegExp(`^${name}=(['"])(.*?)\\1\\s*(?:#.*)?$`, "m").exec(text)?.[2];
    if (found === undefined) throw new Error(`${installer} needs a line ${name}='...', with the quotes.`);
    return found;
  };
  return { url: value("url"), key: value("key"), maintainer: value("maintainer") };
}

/** Throws unless these sources can be published under this git tag. */
export function assertPublishable(tag: string, version: string, identity: Identity): void {
  const missing = Object.entries(identity).flatMap(([name, value]) => (value === "" ? [name] : []));
  const problems = [
    ...(missing.length > 0 ? [`Fill in these values at the top of install.sh: ${missing.join(", ")}.`] : []),
    ...(version.includes("-") ? [`The version in package.json is ${version}, which is not a release.`] : []),
    ...(tag === `v${version}` ? [] : [`The tag is ${tag}, but the version in package.json is ${version}.`]),
  ];
  if (problems.length > 0) throw new Error(problems.join("\n"));
}

/** Writes FILE.sig beside the file; ssh-keygen asks for the key's passphrase. Throws E_COMMAND_FAILED. */
export async function sign(file: string, keyFile: string): Promise<string> {
  // ssh-keygen would ask whether to overwrite it.
  await rm(`${file}.sig`, { force: true });
  await runOk(["ssh-keygen", "-Y", "sign", "-f", keyFile, "-n", "file", file], { timeoutMs: 300_000 });
  return `${file}.sig`;
}

/** Whether the checksums in a release's directory are signed by this public key. */
export async function isSignedBy(release: string, key: string): Promise<boolean> {
  const folder = await mkdtemp(join(tmpdir(), "tailmox-signers-"));
  try {
    const [signers, sums] = [join(folder, "signers"), join(release, SUMS)];
    await writeFile(signers, `tailmox ${key}\n`);
    const verify = ["ssh-keygen", "-Y", "verify", "-f", signers, "-I", "tailmox", "-n", "file"] as const;
    return (await run([...verify, "-s", `${sums}.sig`], { inputBytes: await readFile(sums) })).exitCode === 0;
  } finally {
    await rm(folder, { recursive: true });
  }
}

const PREVIOUS = "previous";
const KEYRING = "tailmox.gpg";

/** The names that the functions below write into a release's directory. */
export const REPOSITORY_NAMES = [PREVIOUS, KEYRING, "Packages", "Packages.gz", "InRelease"];

/**
 * Copies the packages of the previous release into a new one, so that apt can go back to them. The new repository's
 * signature will vouch for them, so this throws unless they are the ones that were signed with `key`.
 */
export async function keepPrevious(previous: string, key: string, into: string): Promise<void> {
  if (!(await isSignedBy(previous, key)))
    throw new Error(`${join(previous, SUMS)} is not signed by the key in install.sh or TAILMOX_KEY.`);
  const sums = await readFile(join(previous, SUMS), "utf8");
  await mkdir(join(into, PREVIOUS), { recursive: true });
  for (const [line, name = ""] of sums.matchAll(/^\w+ {2}(tailmox_[^/\n]+\.deb)\n/gm)) {
    if ((await sumLine(join(previous, name))) !== line)
      throw new Error(`${join(previous, name)} is damaged, or not the one that was signed.`);
    await copyFile(join(previous, name), join(into, PREVIOUS, name));
  }
}

/**
 * Makes a directory a flat apt repository of the packages in it, signed with a key from gpg's keyring. Returns the path
 * of the public key, which belongs in SHA256SUMS.
 */
export async function writeRepository(folder: string, keyId: string): Promise<string> {
  if (!Bun.which("apt-ftparchive") || !Bun.which("gpg"))
    throw new Error("The apt repository needs apt-ftparchive and gpg: apt-get install apt-utils gnupg");
  const options = { cwd: folder, timeoutMs: 300_000 };
  const packages = await runOk(["apt-ftparchive", "packages", "."], options);
  await writeFile(join(folder, "Packages"), packages);
  await writeFile(join(folder, "Packages.gz"), Bun.gzipSync(packages));
  // Proxmox groups updates by their origin. There is no Valid-Until, because nothing signs again between releases.
  const fields = ["Origin", "Label"].flatMap((name) => ["-o", `APT::FTPArchive::Release::${name}=tailmox`]);
  const input = await runOk(["apt-ftparchive", ...fields, "release", "."], options);
  const gpg = ["gpg", "--batch", "--yes", "--output"] as const;
  const signing = ["--local-user", keyId, "--digest-algo", "SHA512", "--clearsign"];
  await runOk([...gpg, join(folder, "InRelease"), ...signing], { input, timeoutMs: 300_000 });
  await runOk([...gpg, join(folder, KEYRING), "--export-options", "export-minimal", "--export", keyId]);
  return join(folder, KEYRING);
}
