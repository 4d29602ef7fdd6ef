import { expect, test } from "bun:test";
import { mkdtemp, readdir, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { run } from "../../../../src/host/run.ts";
import COLLECT_OUTPUT from "../../../../src/pve/guests/collect-output.sh" with { type: "text" };

const WRAPPER = ["sh", "-c", COLLECT_OUTPUT, "tailmox"] as const;

test("the command's arguments, output and exit status pass through", async () => {
  const result = await run([...WRAPPER, "sh", "-c", 'echo "$1"; echo failed >&2; exit 255', "qm", "a  b *"]);
  expect(result).toMatchObject({ exitCode: 255, stdout: "a  b *\nfailed\n" });
});

test.each([
  ["with", WRAPPER, ["finished"]],
  ["without", [], []],
] as const)("a command whose reader has ended, %s the script", async (_, wrapper, files) => {
  const directory = await mkdtemp(join(tmpdir(), "tailmox-output-"));
  try {
    const command = ["sh", "-c", 'sleep 0.3; echo snapshotting && touch "$1/finished"', "qm", directory];
    await run(["sh", "-c", '"$@" | true', "reader", ...wrapper, ...command]);
    expect(await readdir(directory)).toEqual([...files]);
  } finally {
    await rm(directory, { recursive: true });
  }
});
