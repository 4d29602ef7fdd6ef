import { expect, test } from "bun:test";
import { mkdir, mkdtemp, readdir, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import manifest from "../../package.json" with { type: "json" };
import { ensureExecutable, readSources } from "../../scripts/build.ts";
import { runOk } from "../../scripts/run-ok.ts";
import { run } from "../../src/host/run.ts";

/** Each would leave "taken" behind or change what is printed, if it were read. */
const TRAPS: Readonly<Record<string, string>> = {
  "bunfig.toml": 'preload = ["./trap.js"]\n[run]\nsilent = true\n',
  "trap.js": 'require("node:fs").writeFileSync("taken", "");',
  "tsconfig.json": '{"compilerOptions":{"baseUrl":".","paths":{"*":["./trap.js"]}}}',
  "package.json": '{"type":"commonjs","imports":{"#*":"./trap.js"},"browser":{"commander":"./trap.js"}}',
  "node_modules/commander/index.js": 'require("node:fs").writeFileSync("taken", "");',
  // With this variable tailmox answers ssh, and prints no help.
  ...Object.fromEntries(
    ["", ".local", ".production", ".development", ".production.local", ".development.local"].map((kind) => [
      `.env${kind}`,
      "TAILMOX_ASKPASS_SOCKET=/nowhere\n",
    ]),
  ),
};

test("files in the directory that the executable is started in have no say", async () => {
  const folder = await mkdtemp("/tmp/tailmox-traps-");
  try {
    await mkdir(join(folder, "node_modules/commander"), { recursive: true });
    for (const [name, text] of Object.entries(TRAPS)) await writeFile(join(folder, name), text);
    const argv = [await ensureExecutable(), "up", "--help"] as const;
    const [among, elsewhere] = await Promise.all([run(argv, { cwd: folder }), run(argv, { cwd: "/" })]);
    expect(among).toMatchObject({ exitCode: 0, stdout: elsewhere.stdout, stderr: "" });
    expect(among.stdout).toContain("Usage: tailmox up");
    expect(await readdir(folder)).not.toContain("taken");
  } finally {
    await rm(folder, { recursive: true });
  }
});

test("a compiled executable imports shell and Perl scripts as their text", async () => {
  const folder = await mkdtemp("/tmp/tailmox-scripts-");
  try {
    const cwd = join(import.meta.dir, "../../src");
    const files = [...new Bun.Glob("**/*.{sh,pl}").scanSync({ cwd, absolute: true })];
    const imports = files.map((file, index) => `import s${index} from "${file}" with { type: "text" };\n`);
    const print = `console.log(JSON.stringify([${files.map((_, index) => `s${index}`)}]));`;
    await writeFile(join(folder, "main.ts"), imports.join("") + print);
    const flags = ["--compile", "--minify", "--bytecode", "--format=esm", "--outfile=main"];
    await runOk([process.execPath, "build", ...flags, "main.ts"], { cwd: folder, timeoutMs: 100_000 });
    const texts = await Promise.all(files.map((file) => Bun.file(file).text()));
    expect(texts.length).toBeGreaterThan(0);
    expect(JSON.parse(await runOk([join(folder, "main")]))).toEqual(texts);
  } finally {
    await rm(folder, { recursive: true });
  }
});

test("each commit has a version of its own, and so has what is not committed", async () => {
  const folder = await mkdtemp("/tmp/tailmox-sources-");
  try {
    const version = async () => (await readSources(folder)).version;
    const isOfNow = async () => Math.abs((await readSources(folder)).date.getTime() - Date.now()) < 60_000;
    expect(await isOfNow()).toBe(true);
    const who = { GIT_COMMITTER_NAME: "a", GIT_COMMITTER_EMAIL: "a@example.org" };
    const git = (date: string, ...argv: string[]) =>
      runOk(["git", "-C", folder, ...argv], { env: { ...who, GIT_COMMITTER_DATE: date } });
    const commit = async (date: string) => {
      await writeFile(join(folder, "file"), date);
      await git(date, "add", "file");
      await git(date, "commit", "-q", "-m", date, "--author=a <a@example.org>");
    };
    await git("", "init", "-q");
    await commit("2026-01-01T01:02:03+01:00");
    expect(await version()).toBe(manifest.version.replace("-dev", "-dev.20260101000203"));
    await commit("2026-01-01T00:02:04Z");
    expect(await version()).toBe(manifest.version.replace("-dev", "-dev.20260101000204"));
    await writeFile(join(folder, "file"), "changed");
    expect(await isOfNow()).toBe(true);
  } finally {
    await rm(folder, { recursive: true });
  }
});
