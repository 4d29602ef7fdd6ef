/** The real scripts and the real rsync, between two directories of this machine. */

import { afterEach, beforeEach, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { ensureRsync } from "../../../lab/setup/linters.ts";
import { openGate } from "../../../src/host/gate.ts";
import { openHost } from "../../../src/host/host.ts";
import { localTransport } from "../../../src/host/local.ts";
import { noJournal } from "../../../src/host/log.ts";
import { run } from "../../../src/host/run.ts";
import { spawn } from "../../../src/host/spawn.ts";
import { paced } from "../../../src/storage-tools/pipe.ts";
import { listArchives } from "../../../src/storage-tools/rsync/archives.ts";
import { type ArchiveCopy, assertIntact, copyArchive } from "../../../src/storage-tools/rsync/rsync.ts";

const withRsync = await ensureRsync();
const hostCalled = (name: string, login: readonly string[] = []) =>
  openHost(
    {
      ...localTransport(name),
      run: (argv, options) => run([...withRsync, ...argv], options),
      spawn: (argv, signal) => spawn([...withRsync, ...login, ...argv], signal),
    },
    openGate(noJournal),
    noJournal,
  );
const from = hostCalled("pve1");
/** Its root has a .bashrc that prints a greeting. */
const to = hostCalled("pve2", ["sh", "-c", 'printf "Welcome\\nto pve2"; exec "$@"', "login"]);

const MB = 1e6;
const [MONDAY, TUESDAY] = [
  "vzdump-lxc-100-2026_01_05-01_30_02.tar.gz",
  "vzdump-lxc-100-2026_01_06-01_30_02.tar.gz",
];
const monday = randomBytes(20 * MB);
/** 4 MB have changed in eight places, and each place has grown a little, so every later byte has moved. */
const tuesday = Buffer.concat(
  Array.from({ length: 8 }, (_, at) => [
    randomBytes(MB / 2 + 100),
    monday.subarray(2.5 * MB * at + MB / 2, 2.5 * MB * (at + 1)),
  ]).flat(),
);

let root = "";
const [home, there, work] = [
  () => join(root, "my home"),
  () => join(root, "dump"),
  () => join(root, "incoming/100"),
];
beforeEach(() => {
  root = mkdtempSync(join(tmpdir(), "tailmox-rsync-"));
  mkdirSync(home());
  writeFileSync(join(home(), TUESDAY), tuesday);
});
afterEach(() => rmSync(root, { recursive: true }));

function giveMonday(): void {
  mkdirSync(there());
  writeFileSync(join(there(), MONDAY), monday);
}

async function copy(
  pace: ArchiveCopy["pace"] = (stream, onBytes) => paced(stream, undefined, onBytes),
  source = from,
) {
  const [[archive], [basis]] = await Promise.all([listArchives(from, home()), listArchives(to, there())]);
  if (!archive) throw new Error("there is no archive");
  return copyArchive({
    from: source,
    to,
    archive,
    basis,
    work: work(),
    folder: there(),
    pace,
    mustStop: async () => false,
  });
}

/** The link breaks after this many bytes. */
const cutAfter = (bytes: number): ArchiveCopy["pace"] =>
  async function* (stream) {
    let left = bytes;
    for await (const chunk of stream) {
      yield chunk.subarray(0, left);
      left -= chunk.length;
      if (left <= 0) return;
    }
  };

const has = (name: string, content: Buffer) => readFileSync(join(there(), name)).equals(content);

test("a sender that cannot start is named with its reason, and not the receiver", async () => {
  const broken = hostCalled("pve1", ["sh", "-c", 'echo "rsync: not found" >&2; exit 127']);
  await expect(copy(undefined, broken)).rejects.toMatchObject({
    message: "the copy of a backup failed on pve1",
    likely: "rsync: not found",
  });
});

test("a first copy sends everything, and leaves nothing but the archive", async () => {
  expect(await copy()).toBeWithin(20 * MB, 20.1 * MB);
  expect([has(TUESDAY, tuesday), existsSync(work())]).toEqual([true, false]);
});

test("a later copy sends the difference, and leaves the previous archive as it is", async () => {
  giveMonday();
  expect(await copy()).toBeWithin(4 * MB, 4.2 * MB);
  expect([has(TUESDAY, tuesday), has(MONDAY, monday)]).toEqual([true, true]);
});

test("an interrupted first copy is not listed, and resumes", async () => {
  await expect(copy(cutAfter(15 * MB))).rejects.toMatchObject({ code: "E_COPY_FAILED" });
  expect(await listArchives(to, there())).toEqual([]);
  expect(await copy()).toBeWithin(5 * MB, 6 * MB);
  expect(has(TUESDAY, tuesday)).toBe(true);
});

test("a later copy keeps its progress and its basis, even if the second attempt gets less far than the first", async () => {
  giveMonday();
  for (const bytes of [3 * MB, 2_000]) {
    await expect(copy(cutAfter(bytes))).rejects.toMatchObject({ code: "E_COPY_FAILED" });
    expect([readdirSync(there()), has(MONDAY, monday)]).toEqual([[MONDAY], true]);
  }
  expect(await copy()).toBeWithin(MB, 1.5 * MB);
  expect([has(TUESDAY, tuesday), has(MONDAY, monday)]).toEqual([true, true]);
});

test("both ends stop if tailmox gives up in the middle, and the next copy resumes", async () => {
  const givingUp: ArchiveCopy["pace"] = async function* (stream) {
    yield* cutAfter(15 * MB)(stream, () => undefined);
    throw new Error("given up");
  };
  await expect(copy(givingUp)).rejects.toThrow("given up");
  expect(await copy()).toBeLessThan(7 * MB);
});

test("after a power failure, rsync's temporary file is used as far as it has reached the disk", async () => {
  await expect(copy(cutAfter(15 * MB))).rejects.toBeDefined();
  const [part = ""] = readdirSync(join(work(), "parts"));
  const temporary = join(work(), "parts/archive.Ab12Cd");
  renameSync(join(work(), "parts", part), temporary);
  writeFileSync(temporary, readFileSync(temporary).fill(0, 10 * MB));
  expect(await copy()).toBeWithin(10 * MB, 10.2 * MB);
  expect(has(TUESDAY, tuesday)).toBe(true);
});

test("an archive that is deleted during its copy still arrives", async () => {
  await copy(async function* (stream) {
    let bytes = 0;
    for await (const chunk of stream) {
      yield chunk;
      bytes += chunk.length;
      if (bytes > MB) rmSync(join(home(), TUESDAY), { force: true });
    }
  });
  expect(has(TUESDAY, tuesday)).toBe(true);
});

test("a copy that differs from the archive as it was is never listed", async () => {
  giveMonday();
  const changing: ArchiveCopy["pace"] = (stream) => {
    writeFileSync(join(home(), TUESDAY), monday);
    return stream;
  };
  await expect(copy(changing)).rejects.toMatchObject({ likely: expect.stringContaining("differs") });
  expect([readdirSync(there()), existsSync(work())]).toEqual([[MONDAY], false]);
});

test("only complete archives are listed, with their protection", async () => {
  const others = [
    MONDAY,
    `${MONDAY}.protected`,
    `${MONDAY}.notes`,
    "vzdump-lxc-100-2026_01_07-01_30_02.tar.dat",
  ];
  for (const name of others) writeFileSync(join(home(), name), "");
  symlinkSync("/etc/passwd", join(home(), "vzdump-lxc-100-2026_01_08-01_30_02.tar"));
  expect(await listArchives(from, home())).toMatchObject([
    { name: MONDAY, guest: "100", format: "tar.gz", isProtected: true },
    { name: TUESDAY, bytes: tuesday.length, isProtected: false },
  ]);
});

test("an archive that is empty or lacks its end is not intact", async () => {
  const check = async (bytes: Uint8Array) => {
    writeFileSync(join(home(), TUESDAY), bytes);
    return Promise.all((await listArchives(from, home())).map((archive) => assertIntact(from, archive)));
  };
  const whole = Bun.gzipSync(monday.subarray(0, MB));
  expect(await check(whole)).toEqual([MB]);
  for (const length of [0, MB / 2])
    await expect(check(whole.subarray(0, length))).rejects.toMatchObject({ code: "E_COPY_FAILED" });
});
