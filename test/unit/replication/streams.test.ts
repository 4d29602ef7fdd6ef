import { afterAll, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { appendFile, mkdtemp, rm, stat } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { UserError } from "../../../src/errors.ts";
import { closedGate } from "../../../src/host/gate.ts";
import { openHost } from "../../../src/host/host.ts";
import { localTransport } from "../../../src/host/local.ts";
import { noJournal } from "../../../src/host/log.ts";
import { isComplete, readParts, writeParts } from "../../../src/replication/parts.ts";
import { feed, outputOf, paced } from "../../../src/storage-tools/pipe.ts";

const folder = await mkdtemp(join(tmpdir(), "tailmox-parts-"));
afterAll(() => rm(folder, { recursive: true }));

const sh = (script: string) => ({
  host: openHost(localTransport("pve2"), closedGate, noJournal),
  access: localTransport("pve2"),
  argv: ["sh", "-c", script] as const,
});

test("a receiver that takes nothing holds the sender back, and its error message is reported", async () => {
  const mark = join(folder, "all-read");
  const output = outputOf(sh(`head -c 64M /dev/zero && touch ${mark}`));
  // The receiver looks for the mark itself, because nothing has to hold the sender back once it has ended.
  const receiver = sh(`sleep 2; test -e ${mark} || echo out of space >&2; exit 1`);
  await expect(feed(receiver, output)).rejects.toMatchObject({ likely: "out of space" });
});

test("a failed sender is an error even if the receiver succeeds", async () => {
  const output = outputOf(sh("echo half; echo I/O error >&2; exit 1"));
  await expect(feed(sh("cat >/dev/null"), output)).rejects.toMatchObject({ likely: "I/O error" });
});

test("a rate is kept, and every byte arrives", async () => {
  const fromMs = performance.now();
  await feed(
    sh('[ "$(wc -c)" = 500000 ]'),
    paced(outputOf(sh("head -c 500000 /dev/zero")), 8, () => undefined),
  );
  expect(performance.now() - fromMs).toBeGreaterThan(450);
});

test("parts on a disk are written once, and damage is found", async () => {
  const [host, bytes] = [localTransport("pve1"), randomBytes(2_500)];
  async function* stream(breaks: boolean) {
    yield bytes.subarray(0, 1_700);
    if (breaks) throw new Error("cut");
    yield bytes.subarray(1_700);
  }
  await expect(writeParts(host, folder, stream(true), 1_000)).rejects.toThrow("cut");
  expect(await isComplete(host, folder)).toBe(false);
  const first = join(folder, (await host.list(folder))[0] ?? "");
  const { mtimeMs } = await stat(first);
  await writeParts(host, folder, stream(false), 1_000);
  expect(await stat(first)).toMatchObject({ mtimeMs, mode: 0o100600 });
  const read = () =>
    Array.fromAsync(
      readParts(folder, async (path) => new UserError("E_COPY_FAILED", path, { likely: "", fix: "" })),
    );
  expect(Buffer.concat(await read())).toEqual(bytes);
  await appendFile(first, "x");
  await expect(read()).rejects.toThrow(first);
});
