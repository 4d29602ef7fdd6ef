import { Database } from "bun:sqlite";
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { mkdir, mkdtemp, readdir, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { createInterface } from "node:readline";
import {
  ASK_DATABASE,
  COPY_DATABASE,
  DATABASE,
  FIND_LOST_LOG,
  LOST_LOG,
} from "../../../src/host/pve-database.ts";
import { type RunResult, run } from "../../../src/host/run.ts";

let root: string;
let pmxcfs: ChildProcessWithoutNullStreams;
let answers: AsyncIterator<string>;

beforeEach(async () => {
  root = await mkdtemp(join(tmpdir(), "pve-database-"));
  await mkdir(join(root, dirname(DATABASE)), { recursive: true });
  await mkdir(join(root, "run"));
  await mkdir(join(root, "copies"));
  pmxcfs = spawn(process.execPath, [join(import.meta.dir, "fixtures/play-pmxcfs.ts"), join(root, DATABASE)]);
  await Bun.write(join(root, "run/pve-cluster.pid"), `${pmxcfs.pid}\n`);
  answers = createInterface({ input: pmxcfs.stdout })[Symbol.asyncIterator]();
  expect((await answers.next()).value).toBe("open");
});
afterEach(async () => {
  await end("SIGKILL");
  await rm(root, { recursive: true });
});

describe("while pmxcfs writes", () => {
  test("copies are consistent and current, and harm neither pmxcfs nor its log", async () => {
    await tell("write for ever");
    for (let count = 0; count < 8; count++) {
      expect(await inRoot([...COPY_DATABASE, copy()])).toMatchObject({ exitCode: 0, stderr: "" });
      expect(await readdir(dirname(copy()))).toEqual(["copy.db"]);
      const { newest, root: version, torn } = look(copy());
      expect({ newest, torn }).toEqual({ newest: version, torn: 0 });
    }
    await tell("stop");
    expect(existsSync(`${join(root, DATABASE)}-wal`)).toBe(true);
    expect(pmxcfs.exitCode).toBeNull();
  }, 300_000);

  test("the shared index is not truncated, which could crash pmxcfs", async () => {
    await tell("write 400");
    const index = () => readFile(`${join(root, DATABASE)}-shm`);
    const before = await index();
    await inRoot([...COPY_DATABASE, copy()]);
    await inRoot([...ASK_DATABASE, "select 1"]);
    expect((await index()).equals(before)).toBe(true);
  });

  test("a query sees the latest write, and leaves no files", async () => {
    await tell("write 7");
    const { stdout } = await inRoot([...ASK_DATABASE, "select version from tree where inode = 0"]);
    expect(JSON.parse(stdout)).toEqual([{ version: 7 }]);
    expect((await readdir("/dev/shm")).filter((name) => name.startsWith("tailmox."))).toEqual([]);
  });
});

describe("a write-ahead log that an SQLite client has deleted under pmxcfs", () => {
  test("is detected, and prevents copies until pmxcfs is restarted", async () => {
    expect((await inRoot(FIND_LOST_LOG)).stdout).toBe("");
    const careless = new Database(join(root, DATABASE));
    careless.query("select count(*) from tree").all();
    careless.close();
    await tell("write 9");
    expect((await inRoot(FIND_LOST_LOG)).stdout).not.toBe("");
    expect(await inRoot([...COPY_DATABASE, copy()])).toMatchObject({ exitCode: LOST_LOG });
    expect(existsSync(copy())).toBe(false);
    await end();
    expect(await inRoot([...COPY_DATABASE, copy()])).toMatchObject({ exitCode: 0 });
    expect(look(copy()).root).toBe(9);
  });
});

test("a damaged database is not copied, and SQLite's message is shown", async () => {
  await end();
  await Bun.write(join(root, DATABASE), "SQLite format 3\0 and nothing else");
  const { exitCode, stderr } = await inRoot([...COPY_DATABASE, copy()]);
  expect([exitCode, stderr]).toEqual([
    1,
    expect.stringContaining("the backup of the database is unusable: "),
  ]);
});

const copy = () => join(root, "copies/copy.db");

/** Gives pmxcfs something to do, and waits until it says that it is done. */
async function tell(what: string): Promise<void> {
  pmxcfs.stdin.write(`${what}\n`);
  await answers.next();
}

/** In good order, unless by a signal. */
async function end(signal?: "SIGKILL"): Promise<void> {
  if (pmxcfs.exitCode !== null || pmxcfs.signalCode !== null) return;
  const ended = once(pmxcfs, "exit");
  if (signal) pmxcfs.kill(signal);
  else pmxcfs.stdin.end();
  await ended;
}

function inRoot([program, ...words]: readonly [string, ...string[]]): Promise<RunResult> {
  return run([program, ...words.map((word) => word.replace(/^\/(?=var|run)/, `${root}/`))]);
}

/** The version that the copy claims to have, the newest that is in it, and how many rows are of two versions. */
function look(path: string): { root: number; newest: number; torn: number } {
  const db = new Database(path, { readonly: true });
  const rows = db.query<{ inode: number; version: number; data: string }, []>("select * from tree").all();
  db.close();
  const files = rows.filter(({ inode }) => inode > 0);
  return {
    root: rows.find(({ inode }) => inode === 0)?.version ?? 0,
    newest: Math.max(...files.map(({ version }) => version)),
    torn: files.filter(({ version, data }) => data.replaceAll(`${String(version).padStart(7)} `, "") !== "")
      .length,
  };
}
