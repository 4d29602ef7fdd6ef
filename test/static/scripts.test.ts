import { expect, test } from "bun:test";
import { mkdtemp, readFile, rm, symlink } from "node:fs/promises";
import { tmpdir } from "node:os";
import { basename, join } from "node:path";
import { Glob } from "bun";
import { projectDir } from "../../lab/paths.ts";
import { ensurePerlcritic, ensureShellcheck } from "../../lab/setup/linters.ts";
import { run } from "../../src/host/run.ts";
import { abridge } from "../../src/host/script.ts";

const find = (pattern: string) => [...new Glob(pattern).scanSync(projectDir)].sort();
const read = (file: string) => readFile(join(projectDir, file), "utf8");
const SHELL = find("src/**/*.sh");
const PERL = find("src/**/*.pl");
const PACKAGING = ["install.sh", ...find("packaging/{pre{inst,rm},post{inst,rm}}")];

/** Installed scripts are compared byte for byte with the copy on a host, so a directive would make those outdated. */
const EXCLUDED: Readonly<Record<string, string>> = {
  "src/cluster/access/lan-fallback.sh": "SC2015",
  "src/membership/steps/newest-conf.sh": "SC2010",
};

const shellcheck = await ensureShellcheck();

test.each([...SHELL, ...PACKAGING])("%s passes shellcheck", async (file) => {
  const exclude = EXCLUDED[file] ? [`--exclude=${EXCLUDED[file]}`] : [];
  const shell = (await read(file)).startsWith("# shellcheck shell=bash\n") ? "bash" : "sh";
  const result = await run([shellcheck, "--norc", "-s", shell, "-f", "gcc", ...exclude, file], {
    cwd: projectDir,
  });
  expect(result).toMatchObject({ exitCode: 0, stdout: "", stderr: "" });
});

test.each(PERL)("%s compiles", async (file) => {
  const modules = await mkdtemp(join(tmpdir(), "tailmox-perl-"));
  try {
    await symlink(join(projectDir, "lab/pve/perl"), join(modules, "PVE"));
    const result = await run(["perl", "-I", modules, "-c", file], { cwd: projectDir, env: { LC_ALL: "C" } });
    expect(result).toMatchObject({ exitCode: 0, stderr: `${file} syntax OK\n` });
  } finally {
    await rm(modules, { recursive: true });
  }
});

test("Perl files pass perlcritic and use warnings, except for the listed older ones", async () => {
  const older = (await read("test/static/older-perl.txt")).split("\n").filter((line) => /^\w/.test(line));
  const files = find("{src,lab,test,bench,research}/**/*.p[lm]");
  const perlcritic = await ensurePerlcritic();
  const profile = ["--profile", "test/static/perlcriticrc"];
  const check = (paths: readonly string[], input = "") =>
    run([...perlcritic, ...profile, ...paths], { cwd: projectDir, input, timeoutMs: 240_000 });

  expect(older.filter((file) => !files.includes(file))).toEqual([]);
  const newer = files.filter((file) => !older.includes(file));
  expect(await check(["--quiet", ...newer])).toMatchObject({ exitCode: 0, stdout: "" });
  expect((await check([], "use strict;\nprint 1;\n")).stdout).toContain("RequireUseWarnings");
});

test("each script has a name of its own, and can be told from the others in the journal", async () => {
  const files = [...SHELL, ...PERL];
  const repeated = (values: string[]) => values.filter((value, index) => values.indexOf(value) !== index);
  expect(repeated(files.map((file) => basename(file)))).toEqual([]);
  expect(repeated((await Promise.all(files.map(read))).map(abridge))).toEqual([]);
});

test("scripts are imported as text", async () => {
  const texts = await Promise.all(find("src/**/*.ts").map(read));
  // Without the attribute, Bun imports the file's path.
  const imports = texts.flatMap((text) => text.match(/^import .*\.(sh|pl)".*/gm) ?? []);
  expect(imports.length).toBeGreaterThan(0);
  expect(imports.filter((line) => !line.endsWith('with { type: "text" };'))).toEqual([]);
});

test("a template string of several lines is help, SQL or configuration, and never a script", async () => {
  const found = await Promise.all(
    find("src/**/*.ts").map(async (file) =>
      unknownTemplates(await read(file)).map((line) => `${file}: ${line}`),
    ),
  );
  expect(found.flat()).toEqual([]);
  expect(unknownTemplates("const A = /`/;\nconst B = `cd /\nls`; // `\n")).toEqual(["`cd /"]);
});

/** Comments, strings and regular expressions are matched too, because they may contain a backtick. */
const TOKENS =
  /\/\/.*|\/\*[\s\S]*?\*\/|"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*'|(?<=[(,=:?&|![>]\s*|return )\/(?:\\.|\[(?:\\.|[^\]\\\n])*\]|[^/\\\n[])+\/|`(?:\\[\s\S]|[^`\\])*`/g;
const AFTER_HELP = /(help:|HELP =|EXAMPLES =)\s*$/;
const NO_SCRIPT =
  /^\[(Unit|Install)\]$|^`(?:_ )?\s*(with recursive|select|insert|delete from|create table|pragma|device \{)/m;

/** Returns the first line of each template string that has several lines and is of no known kind. */
function unknownTemplates(source: string): string[] {
  const plain = source.replace(/(?<!\\)\$\{(?:[^{}]|\{[^{}]*\})*\}/g, "_");
  if (plain !== source) return unknownTemplates(plain);
  return [...source.matchAll(TOKENS)].flatMap(({ 0: token, index }) => {
    if (!token.startsWith("`") || !token.includes("\n")) return [];
    return NO_SCRIPT.test(token) || AFTER_HELP.test(source.slice(Math.max(0, index - 20), index))
      ? []
      : token.split("\n", 1);
  });
}
