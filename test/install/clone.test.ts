/** `./install.sh` in a clone, with the real apt and dpkg, and a registry that this test serves. */

import { afterAll, beforeAll, expect, test } from "bun:test";
import { appendFile, cp, mkdir, mkdtemp, readdir, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { projectDir } from "../../lab/paths.ts";
import manifest from "../../package.json" with { type: "json" };
import { runOk } from "../../scripts/run-ok.ts";
import { OLD_CPU } from "../unit/host/cpus.ts";
import { type AptHost, aptHost, serve } from "./apt-host.ts";
import { writeRegistry } from "./registry.ts";

let folder: string;
let clone: string;
let server: ReturnType<typeof serve>;

beforeAll(async () => {
  folder = await mkdtemp("/tmp/tailmox-clone-");
  clone = join(folder, "a clone");
  const left = [".git", ".cache", "dist", "node_modules"].map((name) => join(projectDir, name));
  const filter = (path: string) => !left.includes(path);
  await cp(projectDir, clone, { recursive: true, verbatimSymlinks: true, filter });
  await git("init", "-q");
  await commit("2026-01-02T03:04:05Z");
  await writeRegistry(join(folder, "served/npm"));
  server = serve(join(folder, "served"));
});
afterAll(async () => {
  await server.stop();
  await rm(folder, { recursive: true });
});

function git(...argv: string[]) {
  return runOk(["git", "-C", clone, ...argv]);
}

async function commit(date: string): Promise<void> {
  await git("add", "-A");
  const who = ["-c", "user.name=a", "-c", "user.email=a@example.org"];
  await runOk(["git", "-C", clone, ...who, "commit", "-qm", "a"], { env: { GIT_COMMITTER_DATE: date } });
}

function install(host: AptHost, registry = "npm/") {
  // With this proxy, a download that bypasses the registry and its checksums ends at the test's server, and fails.
  const proxy = `https_proxy=${server.url}`;
  return host.run(`npm_config_registry=${server.url}/${registry}`, proxy, join(clone, "install.sh"));
}

async function expectNoTraces({ root }: AptHost): Promise<void> {
  expect([await readdir(join(root, "var/tmp")), await readdir(join(root, "root"))]).toEqual([[], []]);
  expect(await git("status", "--porcelain", "--ignored")).toBe("");
}

test("it builds and installs despite the enterprise repository, leaves no tools, and updates", async () => {
  const host = await aptHost(folder, server.url);
  const tailmox = join(host.root, "usr/bin/tailmox");
  expect((await host.run("apt-get", "update")).text).toContain("401");

  const first = await install(host);

  expect(first).toEqual({ exitCode: 0, text: expect.stringContaining("Next: tailmox setup") });
  const version = manifest.version.replace("-dev", "-dev.20260102030405");
  expect(await host.version()).toBe(version.replace("-", "~"));
  expect(await host.output(tailmox, "--version")).toBe(`tailmox ${version}\n`);
  await expectNoTraces(host);

  await appendFile(join(clone, "docs/howto/install.md"), "\nA later commit.\n");
  await commit("2026-01-03T00:00:00Z");
  expect(await install(host)).toMatchObject({ exitCode: 0 });
  expect(await host.version()).toBe(manifest.version.replace("-dev", "~dev.20260103000000"));
  expect(await host.output(tailmox, "help", "install")).toContain("A later commit.");
  await expectNoTraces(host);
}, 600_000);

test.each([
  ["another checksum", "tampered", "does not have the checksum in package-lock.json. Nothing was changed."],
  ["no such package", "empty", "set npm_config_registry to its URL. Nothing was changed."],
])("it stops if the registry has %s", async (_, registry, message) => {
  const host = await aptHost(folder, server.url);
  await mkdir(join(folder, "served/tampered"), { recursive: true });
  await cp(join(folder, "served/npm/@biomejs"), join(folder, "served/tampered/@biomejs"), {
    recursive: true,
  });
  const version = manifest.devDependencies["@biomejs/biome"];
  await appendFile(join(folder, `served/tampered/@biomejs/biome/-/biome-${version}.tgz`), "\0");

  expect(await install(host, registry)).toEqual({ exitCode: 1, text: expect.stringContaining(message) });
  expect(await host.version()).toBe("");
  await expectNoTraces(host);
});

test.each([
  ["proc/cpuinfo", OLD_CPU, "qm set VMID --cpu host"],
  ["mocks/df", "#!/bin/sh\necho Avail; echo 200M\n", "The build needs 700 MB"],
  ["mocks/id", "#!/bin/sh\necho 1000\n", "Only root can install packages"],
])("it downloads nothing for a host that is unfit by its %s", async (path, content, message) => {
  const host = await aptHost(folder, server.url);
  await mkdir(join(host.root, "proc"));
  await writeFile(join(host.root, path), content, { mode: 0o755 });
  server.requests.length = 0;
  expect(await install(host)).toEqual({ exitCode: 1, text: expect.stringContaining(message) });
  expect(server.requests).toEqual([]);
});
