import { afterAll, beforeAll, expect, test } from "bun:test";
import { access, cp, mkdir, mkdtemp, rm, symlink, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { closedGate } from "../../../src/host/gate.ts";
import { type Argv, openHost } from "../../../src/host/host.ts";
import { localTransport } from "../../../src/host/local.ts";
import { noJournal } from "../../../src/host/log.ts";
import { otherCopies } from "../../../src/host/program.ts";
import { PROGRAM } from "../../../src/host/programs.ts";

let folder = "";
beforeAll(async () => {
  folder = await mkdtemp(join(tmpdir(), "other-copies-"));
  for (const name of ["local", "own", "late", "linked"]) await mkdir(join(folder, name));
  await symlink(join(folder, "late"), join(folder, "late-again"));
  await writeFile(join(folder, "local/tailmox"), `#!/bin/sh\ntouch ${folder}/started\n`, { mode: 0o755 });
  // A program, and one that does not know the flag either.
  await cp("/bin/true", join(folder, "late/tailmox"));
});
afterAll(() => rm(folder, { recursive: true }));

/** Of a host whose own tailmox is in `own`, and whose PATH has these folders. */
function copiesIn(...folders: string[]): Promise<string[]> {
  const local = localTransport("home");
  const PATH = [...folders.map((name) => join(folder, name)), "/usr/bin", "/bin"].join(":");
  const own = (argv: Argv): Argv => [
    argv[0],
    ...argv.slice(1).map((word) => (word === PROGRAM ? join(folder, "own/tailmox") : word)),
  ];
  const run = (argv: Argv) => local.run(own(argv), { env: { PATH } });
  return otherCopies(openHost({ ...local, run }, closedGate, noJournal));
}

test("a script that comes first in PATH is named, with the command that removes it, and not started", async () => {
  const path = join(folder, "local/tailmox");
  expect(await copiesIn("local", "own")).toEqual([
    `!! home: ${path} is a script, and it runs instead of /usr/bin/tailmox. Remove it on that host: rm ${path}`,
  ]);
  expect(await access(join(folder, "started")).catch(() => "never started")).toBe("never started");
});

test("a binary later in PATH is reported once, with its version", async () => {
  const path = join(folder, "late/tailmox");
  const [said, ...more] = await copiesIn("own", "late", "late-again");
  expect(said).toMatch(
    /^!! home: \S+ is true \(GNU coreutils\) .*, although \/usr\/bin\/tailmox takes precedence/,
  );
  expect(said).toEndWith(`Remove it on that host: rm ${path}`);
  expect(more).toEqual([]);
});

test("a link to this binary and a host without another copy cause no warning", async () => {
  await cp("/bin/true", join(folder, "own/tailmox"));
  await symlink(join(folder, "own/tailmox"), join(folder, "linked/tailmox"));
  expect(await copiesIn("linked", "own")).toEqual([]);
});
