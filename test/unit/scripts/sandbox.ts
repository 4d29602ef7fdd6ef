import { spawnSync } from "node:child_process";
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { Glob } from "bun";
import { projectDir } from "../../../lab/paths.ts";
import { fillIn } from "../../../src/host/script.ts";

type Texts = Readonly<Record<string, string>>;

export interface Setup {
  /** By their path on a host, without the first slash. Perl modules belong in perl/. */
  readonly files?: Texts;
  /** The shell code of each mock program. */
  readonly programs?: Texts;
  readonly input?: string;
  /** The values of the script's placeholders. */
  readonly values?: Parameters<typeof fillIn>[1];
  /** Code that runs before the script, for example to replace Perl's own functions. */
  readonly prelude?: string;
}

/** These touch only the paths that they are given. */
const REAL_PROGRAMS =
  "cat cut date dirname echo find grep head ln ls mkdir mv od paste rm rmdir sed sort tr tsort xargs".split(
    " ",
  );
const HOST_PATH = /(?<![\w^/.}])\/(?:boot|dev(?!\/null)|etc|mnt|proc|root|run|s?bin|sys|usr|var)\b/g;

/**
 * Runs a script of src/ in a temporary directory that stands for a host's root directory. The tests may run as root, so
 * the host's paths in the script and its arguments are moved there, and PATH has only the mocks and some file tools.
 * `calls` lists the runs of the mocks.
 */
export function runScript(path: string, args: readonly string[], setup: Setup = {}) {
  const { files = {}, programs = {}, input = "", prelude = "" } = setup;
  const directory = mkdtempSync(join(tmpdir(), "tailmox-script-"));
  const [root, bin, log] = [join(directory, "host"), join(directory, "programs"), join(directory, "calls")];
  const inside = (text: string) => text.replace(HOST_PATH, (found) => root + found);
  const outside = (text: string) => text.replaceAll(root, "");
  try {
    mkdirSync(root);
    mkdirSync(bin);
    for (const [name, text] of Object.entries(files)) {
      mkdirSync(dirname(join(root, name)), { recursive: true });
      writeFileSync(join(root, name), text);
    }
    for (const name of REAL_PROGRAMS) if (!(name in programs)) symlinkSync(located(name), join(bin, name));
    for (const [name, code] of Object.entries(programs))
      writeFileSync(join(bin, name), `#!/bin/sh\necho ${name} "$@" >>"$CALLS"\n${inside(code)}\n`, {
        mode: 0o755,
      });
    // An ordinary file stands for a block device.
    const source = readFileSync(join(projectDir, "src", path), "utf8");
    const script =
      prelude + inside(setup.values ? fillIn(source, setup.values) : source).replaceAll("[ -b ", "[ -f ");
    // The shell and Perl have it built in, so PATH cannot take it away.
    if (/^[^#\n]*(?<![\w-])kill\s/m.test(script)) throw new Error(`${path} could signal a real process`);
    const [program, ...before] = path.endsWith(".pl")
      ? (["perl", "-e", script, "--"] as const)
      : (["sh", "-c", script, "tailmox"] as const);
    const { status, stdout, stderr, error } = spawnSync(located(program), [...before, ...args.map(inside)], {
      ...{ cwd: root, input, timeout: 60_000 },
      env: { PATH: bin, CALLS: log, PERL5LIB: join(root, "perl") },
      encoding: "utf8",
    });
    if (error) throw error;
    if (/: not found$/m.test(stderr)) throw new Error(`${path} needs another mock: ${stderr}`);
    const names = [...new Glob("**").scanSync({ cwd: root, dot: true })];
    return {
      status,
      stdout: outside(stdout),
      stderr: outside(stderr),
      calls: existsSync(log) ? outside(readFileSync(log, "utf8")).trimEnd().split("\n") : [],
      files: Object.fromEntries(names.map((name) => [name, readFileSync(join(root, name), "utf8")])),
    };
  } finally {
    rmSync(directory, { recursive: true });
  }
}

function located(name: string): string {
  const path = Bun.which(name);
  if (!path) throw new Error(`${name} is not installed`);
  return path;
}
