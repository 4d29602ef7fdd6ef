/** The apt repository of a release, as install.sh and the real apt use it from a server on this machine. */

import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { appendFile, cp, mkdir, mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { writeSums } from "../../scripts/build.ts";
import { makePackage } from "../../scripts/package.ts";
import {
  assertPublishable,
  INSTALLER,
  keepPrevious,
  readIdentity,
  sign,
  writeRepository,
} from "../../scripts/release.ts";
import { runOk } from "../../scripts/run-ok.ts";
import { LIST_TAILMOX_VERSIONS } from "../../src/host/programs.ts";
import { APT_KEYRING, APT_SOURCES } from "../../src/state/records/upgrade.ts";
import REPACK from "../../src/upgrade/repack.sh" with { type: "text" };
import { type AptHost, ARCH, aptHost, serve } from "./apt-host.ts";

let folder: string;
let key: string;
let server: ReturnType<typeof serve>;
let host: AptHost;

const served = (...names: string[]) => join(folder, "served/tailmox", ...names);
const deb = (version: string) => `tailmox_${version}_${ARCH}.deb`;
/** gpg reads its directory from the environment, which `writeRepository` passes on. */
const earlierHome = process.env.GNUPGHOME;

beforeAll(async () => {
  folder = await mkdtemp("/tmp/tailmox-repository-");
  process.env.GNUPGHOME = join(folder, "gnupg");
  await mkdir(process.env.GNUPGHOME, { mode: 0o700 });
  for (const name of ["right", "wrong"])
    await runOk([
      "gpg",
      "--batch",
      "--passphrase=",
      "--quick-generate-key",
      name,
      "ed25519",
      "sign",
      "never",
    ]);
  await runOk(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "", "-f", join(folder, "key")]);
  key = (await readFile(join(folder, "key.pub"), "utf8")).trim();
  await release("1.0.0");
  await release("1.1.0", "1.0.0");
  server = serve(join(folder, "served"));
});
afterAll(async () => {
  await server.stop();
  await runOk(["gpgconf", "--kill", "gpg-agent"], { env: { GNUPGHOME: join(folder, "gnupg") } });
  if (earlierHome === undefined) delete process.env.GNUPGHOME;
  else process.env.GNUPGHOME = earlierHome;
  await rm(folder, { recursive: true });
});
beforeEach(async () => {
  host = await aptHost(folder, server.url);
  await publish("1.0.0");
});

async function release(version: string, previous?: string, name = version): Promise<void> {
  const [into, executable] = [join(folder, name), join(folder, "program")];
  await writeFile(executable, `#!/bin/sh\necho tailmox ${name}\n`);
  const path = await makePackage({ arch: ARCH, executable, version, date: new Date(0), into });
  if (previous) await keepPrevious(join(folder, previous), key, into);
  await sign(await writeSums([path, await writeRepository(into, "right")], into), join(folder, "key"));
}

async function publish(name: string): Promise<void> {
  await rm(served(), { recursive: true, force: true });
  await cp(join(folder, name), served(), { recursive: true });
}

function install(from = `${server.url}/tailmox/`, ...flags: string[]) {
  return host.run(`TAILMOX_KEY=${key}`, INSTALLER, from, ...flags);
}

/** What dpkg and the executable say. */
async function installed(on = host): Promise<string> {
  return `${await on.version()} ${(await on.output(join(on.root, "usr/bin/tailmox"))).trim()}`;
}

/** Installs 1.0.0, and lets apt find 1.1.0 after `tamper`. Returns the output of apt-get update. */
async function offerUpdate(tamper?: () => Promise<unknown>): Promise<string> {
  expect(await install()).toMatchObject({ exitCode: 0 });
  await publish("1.1.0");
  await tamper?.();
  return (await host.run("apt-get", "update")).text;
}

test("apt offers the next release, installs it, and goes back one version", async () => {
  expect(await offerUpdate()).toContain("401");
  expect(await installed()).toBe("1.0.0 tailmox 1.0.0");
  expect(await host.output("apt-get", "--simulate", "dist-upgrade")).toContain(
    "Inst tailmox [1.0.0] (1.1.0 tailmox",
  );
  await host.output("apt-get", "--yes", "dist-upgrade");
  expect(await installed()).toBe("1.1.0 tailmox 1.1.0");

  await host.output("apt-get", "install", "--yes", "--allow-downgrades", "tailmox=1.0.0");
  await host.output("apt-mark", "hold", "tailmox");
  await host.output("apt-get", "--yes", "dist-upgrade");
  expect(await installed()).toBe("1.0.0 tailmox 1.0.0");

  expect(await install()).toEqual({ exitCode: 1, text: expect.stringContaining("apt-mark unhold tailmox") });
  await host.output("apt-mark", "unhold", "tailmox");
  await install();
  expect(await installed()).toBe("1.1.0 tailmox 1.1.0");

  await host.output("apt-get", "--yes", "purge", "tailmox");
  expect([await host.read(APT_SOURCES), await host.read(APT_KEYRING)]).toEqual([undefined, undefined]);
});

async function flipByte(path: string): Promise<void> {
  const bytes = await readFile(path);
  await writeFile(path, bytes.with(-20, (bytes.at(-20) ?? 0) ^ 1));
}

test("apt refuses a tampered package", async () => {
  await offerUpdate(() => flipByte(served(deb("1.1.0"))));
  const upgraded = await host.run("apt-get", "--yes", "dist-upgrade");
  expect(upgraded).toEqual({ exitCode: 100, text: expect.stringContaining("Hash Sum mismatch") });
  expect(await installed()).toBe("1.0.0 tailmox 1.0.0");
});

test("apt refuses a repository that is signed with another key", async () => {
  expect(await offerUpdate(() => writeRepository(served(), "wrong"))).toMatch(/NO_PUBKEY|Missing key/);
  await host.run("apt-get", "--yes", "dist-upgrade");
  expect(await installed()).toBe("1.0.0 tailmox 1.0.0");
});

test("install.sh refuses a tampered package, and adds no repository", async () => {
  await flipByte(served(deb("1.0.0")));
  expect(await install()).toEqual({
    exitCode: 1,
    text: expect.stringContaining("not the one that was signed"),
  });
  expect([await host.version(), await host.read(APT_SOURCES)]).toEqual(["", undefined]);
});

test.each([
  ["its key was replaced", () => writeRepository(served(), "wrong"), "tailmox.gpg is damaged"],
  ["its index is missing", () => rm(served("InRelease")), "apt cannot use the repository"],
])("install.sh installs the package without the repository if %s", async (_, tamper, reason) => {
  await tamper();
  const { exitCode, text } = await install();
  expect(text).toMatch(new RegExp(`${reason}.*apt will not offer its updates`));
  expect([exitCode, await host.version()]).toEqual([0, "1.0.0"]);
  expect([await host.read(APT_SOURCES), await host.read(APT_KEYRING)]).toEqual([undefined, undefined]);
});

test("install.sh keeps a source that the owner has disabled, or that has another URL", async () => {
  await install();
  await appendFile(host.root + APT_SOURCES, "Enabled: false\n");
  const before = await host.read(APT_SOURCES);
  await cp(served(), served("../elsewhere"), { recursive: true });
  for (const name of ["tailmox", "elsewhere"])
    expect(await install(`${server.url}/${name}`)).toMatchObject({ exitCode: 0 });
  expect(await host.read(APT_SOURCES)).toBe(before);
  expect(await host.output(...LIST_TAILMOX_VERSIONS, APT_SOURCES)).not.toMatch(/Offered|Unreadable/);
});

test("install.sh replaces a package that has the same version but other contents", async () => {
  await install();
  await host.run("apt-get", "update");
  await release("1.0.0", undefined, "1.0.x");
  await install(join(folder, "1.0.x"));
  expect(await installed()).toBe("1.0.0 tailmox 1.0.x");
});

test("with its three values filled in, install.sh needs no argument, and a tag can be published", async () => {
  const identity = { url: `${server.url}/tailmox`, key, maintainer: "A <a@example.org>" };
  const script = (await readFile(INSTALLER, "utf8")).replace(
    /^(url|key|maintainer)='.*?'/gm,
    (_, name: keyof typeof identity) => `${name}='${identity[name]}'`,
  );
  const path = join(host.root, "install.sh");
  await writeFile(path, script);

  expect(await host.run("sh", path)).toMatchObject({ exitCode: 0 });
  expect(await host.read(APT_SOURCES)).toContain(`URIs: ${identity.url}\n`);
  expect(await readIdentity(path)).toEqual(identity);
  assertPublishable("v1.0.0", "1.0.0", identity);
  expect(() => assertPublishable("v1.0.1", "1.0.0", identity)).toThrow("The tag is v1.0.1");
  expect(() => assertPublishable("v1.0.0-dev", "1.0.0-dev", identity)).toThrow("not a release");
  expect(() => assertPublishable("v1.0.0", "1.0.0", { ...identity, url: "" })).toThrow("install.sh: url.");
});

test.each([
  [deb("1.0.0"), "not the one that was signed"],
  ["SHA256SUMS", "is not signed by"],
])("a previous release with a tampered %s is not signed again", async (name, message) => {
  await flipByte(served(name));
  await expect(keepPrevious(served(), key, join(host.root, "next"))).rejects.toThrow(message);
});

test("upgrade reads dpkg and tailmox's repository alone, and says when that is unreadable", async () => {
  const list = () => host.output(...LIST_TAILMOX_VERSIONS, APT_SOURCES);
  expect(await list()).toBe(`Architecture ${ARCH}\n`);
  await install();
  await publish("1.1.0");
  const local = `Architecture ${ARCH}\nPackage install installed 1.0.0\n`;
  expect(await list()).toBe(`${local}Offered 1.1.0\nOffered 1.0.0\n`);
  await rm(served(), { recursive: true });
  expect(await list()).toBe(`${local}Unreadable\n`);
});

test("upgrade packs the installed package again, and apt takes it for the repository's", async () => {
  await install();
  const other = await aptHost(folder, server.url);
  const path = join(other.root, "repacked.deb");
  const repack = () => host.output("sh", "-c", 'sh -c "$1" >"$2"', "sh", REPACK, path);
  await repack();
  const original = join(folder, "1.0.0", deb("1.0.0"));
  const contents = async (file: string) => {
    const into = await mkdtemp(join(folder, "contents-"));
    await runOk(["dpkg-deb", "--raw-extract", file, into]);
    const list =
      "find . -type f ! -name control -printf '%m ' -exec md5sum {} ';' | sort; sort DEBIAN/control";
    return runOk(["sh", "-c", list], { cwd: into });
  };
  expect(await contents(path)).toBe(await contents(original));

  // dpkg's path-exclude leaves files out.
  await rm(join(host.root, "usr/share/man"), { recursive: true });
  await repack();
  await other.output("apt-get", "install", "--yes", path);
  expect(await installed(other)).toBe("1.0.0 tailmox 1.0.0");
  await cp(host.root + APT_SOURCES, other.root + APT_SOURCES);
  await other.run("apt-get", "update");
  expect(await other.output("apt-cache", "policy", "tailmox")).toContain(server.url);
  expect(await other.output("apt-get", "--simulate", "dist-upgrade")).not.toContain("Inst");

  await appendFile(join(host.root, "usr/bin/tailmox"), "\n");
  await expect(repack()).rejects.toMatchObject({
    likely: expect.stringContaining("usr/bin/tailmox: FAILED"),
  });
});
