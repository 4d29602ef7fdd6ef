import { expect, test } from "bun:test";
import { mkdtemp, rm } from "node:fs/promises";
import { openGate } from "../../../src/host/gate.ts";
import { gatherArgv, gatheredCommands, readGathered } from "../../../src/host/gather.ts";
import { openHost } from "../../../src/host/host.ts";
import { localTransport } from "../../../src/host/local.ts";
import { noJournal } from "../../../src/host/log.ts";
import { run } from "../../../src/host/run.ts";

const MARK = "mark-1";

test("all commands run at once, and one that hangs costs its own time only", async () => {
  const beforeMs = Date.now();
  const probes = {
    hangs: { argv: ["sleep", "600"], seconds: 1 },
    missing: { argv: ["no-such-program"], seconds: 1 },
    fails: { argv: ["sh", "-c", "echo half; exit 3"], seconds: 5 },
    words: { argv: ["printf", "%s\n", "it's", "two words", ""], seconds: 5 },
  } as const;
  const { stdout } = await run(gatherArgv(probes, MARK), { timeoutMs: 120_000 });
  const read = readGathered(stdout, MARK);
  expect(Object.fromEntries(read?.answers ?? [])).toEqual({
    fails: { exitCode: 3, stdout: "half\n" },
    words: { exitCode: 0, stdout: "it's\ntwo words\n\n" },
  });
  expect([...(read?.late ?? [])]).toEqual(["hangs"]);
  expect(read?.clockMs).toBeWithin(beforeMs - 1_000, Date.now() + 1_000);
});

test("files are read completely, and a missing one fails as it does with cat", async () => {
  const folder = await mkdtemp("/tmp/tailmox-gather-");
  // More than one read takes.
  const text = `${"é\n\0".repeat(100_000)}no newline`;
  await Bun.write(`${folder}/large`, text);
  const probes = {
    file: { argv: ["cat", "--", `${folder}/large`], seconds: 5 },
    none: { argv: ["cat", "--", "/no/such/file"], seconds: 5 },
    folder: { argv: ["cat", "--", "/etc"], seconds: 5 },
  } as const;
  const { stdout } = await run(gatherArgv(probes, MARK), { timeoutMs: 10_000 });
  expect(Object.fromEntries(readGathered(stdout, MARK)?.answers ?? [])).toEqual({
    file: { exitCode: 0, stdout: text },
    none: { exitCode: 1, stdout: "" },
    folder: { exitCode: 1, stdout: "" },
  });
  await rm(folder, { recursive: true });
});

test("one process reads all files, and one that hangs does not hide the others", async () => {
  const folder = await mkdtemp("/tmp/tailmox-gather-");
  for (const name of ["a", "b"]) await Bun.write(`${folder}/${name}`, name);
  await run(["mkfifo", `${folder}/hangs`]);
  const ask = async (...names: string[]) => {
    const probes = names.map((name) => [name, { argv: ["cat", "--", `${folder}/${name}`], seconds: 3 }]);
    const [perl, ...rest] = gatherArgv(Object.fromEntries(probes), MARK);
    const counting = 'BEGIN { *CORE::GLOBAL::fork = sub () { print STDERR "."; CORE::fork } }';
    const env = { RUNTIME_DIRECTORY: folder, LC_ALL: "C" };
    const { stdout, stderr } = await run([perl, "-e", counting, ...rest], { env });
    return { ...readGathered(stdout, MARK), forks: stderr.length };
  };
  const answers = new Map([
    ["a", { exitCode: 0, stdout: "a" }],
    ["none", { exitCode: 1, stdout: "" }],
    ["b", { exitCode: 0, stdout: "b" }],
  ]);
  const same = { answers, clockMs: expect.any(Number) };
  expect(await ask("a", "none", "b")).toEqual({ ...same, late: new Set(), forks: 1 });
  expect(await ask("a", "hangs", "none", "b")).toEqual({ ...same, late: new Set(["hangs"]), forks: 5 });
  await rm(folder, { recursive: true });
}, 300_000);

test("truncated output does not count as an answer", () => {
  const read = readGathered(`${MARK} 1700000000000\n${MARK} a 0\nwhole\n\n${MARK} b 0\nhal`, MARK);
  expect([...(read?.answers.keys() ?? [])]).toEqual(["a"]);
  expect(readGathered("", MARK)).toBeUndefined();
});

test("a command that changes something is refused among others, too", async () => {
  const host = openHost(localTransport("this host"), openGate(noJournal), noJournal);
  const probes = {
    a: { argv: ["true"], seconds: 1 },
    b: { argv: ["systemctl", "stop", "x"], seconds: 1 },
  } as const;
  expect(gatheredCommands(gatherArgv(probes, MARK))).toEqual([["true"], ["systemctl", "stop", "x"]]);
  await expect(host.run(gatherArgv(probes, MARK))).rejects.toThrow(
    '"systemctl stop" was run as a read-only command',
  );
  await expect(host.run([...gatherArgv({}, MARK), "a", "1", "x", "reboot"])).rejects.toThrow(
    "as a read-only command",
  );
});
