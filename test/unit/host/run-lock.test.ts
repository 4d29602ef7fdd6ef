import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { join } from "node:path";
import { hasRunningCommand, lockRun, lockSettings, RUN_LOCK } from "../../../src/host/run-lock.ts";

let folder: string;

beforeAll(async () => {
  folder = await mkdtemp("/tmp/tailmox-lock-");
});

afterAll(() => rm(folder, { recursive: true }));

test("a second run learns the process ID of the first, and gets the lock once it is released", () => {
  const path = join(folder, "run.lock");
  const release = lockRun(path);
  expect(() => lockRun(path)).toThrow(`process ${process.pid}`);
  release();
  lockRun(path)();
});

test("a command counts as running only while it holds the lock", async () => {
  const path = join(folder, "seen.lock");
  const host = { text: (name: string) => readFile(name === RUN_LOCK ? path : name, "utf8") };
  const release = lockRun(path);
  expect(await hasRunningCommand(host)).toBe(true);
  release();
  expect(await hasRunningCommand(host)).toBe(false);
});

test("the settings are applied by one run at a time, and the wait for it is bounded", async () => {
  const path = join(folder, "config.lock");
  const release = await lockSettings(0, path);
  await expect(lockSettings(0, path)).rejects.toThrow("still applying");
  const waiting = lockSettings(60_000, path);
  release();
  (await waiting)();
});

test("neither a killed run nor its children keep the lock", async () => {
  const path = join(folder, "killed.lock");
  const holder = Bun.spawn([process.execPath, join(import.meta.dir, "fixtures/hold-lock.ts"), path], {
    stdout: "pipe",
  });
  const reader = holder.stdout.getReader();
  const child = Number(new TextDecoder().decode((await reader.read()).value));
  expect(() => lockRun(path)).toThrow(`process ${holder.pid}`);
  holder.kill("SIGKILL");
  await holder.exited;
  lockRun(path)();
  process.kill(child);
});
