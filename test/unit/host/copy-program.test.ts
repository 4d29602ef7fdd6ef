import { afterEach, beforeEach, expect, test } from "bun:test";
import { mkdtemp, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { openGate } from "../../../src/host/gate.ts";
import { type Argv, openHost } from "../../../src/host/host.ts";
import { localTransport } from "../../../src/host/local.ts";
import { noJournal } from "../../../src/host/log.ts";
import { copyProgram } from "../../../src/host/program.ts";
import { PROGRAM } from "../../../src/host/programs.ts";

let folder = "";
beforeEach(async () => {
  folder = await mkdtemp(join(tmpdir(), "copy-program-"));
  await writeFile(join(folder, "tailmox"), "the one of before");
});
afterEach(() => rm(folder, { recursive: true }));

/** A host with a tailmox gets this file; gives what it has then. */
async function copied(program: string | Uint8Array): Promise<string> {
  const path = join(folder, "new");
  await writeFile(path, program);
  const local = localTransport("pve2", folder);
  const own = (argv: Argv): Argv => [
    argv[0],
    ...argv.slice(1).map((word) => word.replace(PROGRAM, join(folder, "tailmox"))),
  ];
  const transport = { ...local, run: (argv: Argv, options = {}) => local.run(own(argv), options) };
  await copyProgram(openHost(transport, openGate(noJournal), noJournal), { path, sha256: "" }, "0.2.0");
  return readFile(join(folder, "tailmox"), "utf8");
}

test("a copied binary that reports the right version replaces the old one", async () => {
  const program = "#!/bin/sh\necho tailmox 0.2.0\n";
  expect(await copied(program)).toBe(program);
});

/** The head of a program for a processor that nobody has. */
const FOREIGN = Uint8Array.from([
  0x7f,
  0x45,
  0x4c,
  0x46,
  2,
  1,
  1,
  0,
  ...Array(8).fill(0),
  2,
  0,
  0xff,
  0xfe,
  1,
  0,
  0,
  0,
]);

test.each([
  ["is for another processor", FOREIGN, "does not run on pve2"],
  [
    "is another version",
    "#!/bin/sh\necho tailmox 0.1.0\n",
    'is "tailmox 0.1.0", but tailmox 0.2.0 is needed',
  ],
  ["ends at once", "#!/bin/sh\nexit 1\n", "does not run on pve2"],
])("a binary that %s leaves the old one in place", async (_, program, message) => {
  await expect(copied(program)).rejects.toMatchObject({
    code: "E_SEAT_PROGRAM",
    message: expect.stringContaining(message),
  });
  expect(await readFile(join(folder, "tailmox"), "utf8")).toBe("the one of before");
  expect((await readdir(folder)).sort()).toEqual(["new", "tailmox"]);
});
