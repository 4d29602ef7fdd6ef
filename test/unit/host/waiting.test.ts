import { expect, test } from "bun:test";
import { backupPath } from "../../../src/host/host.ts";
import { poll, pollUntil, waitFor } from "../../../src/host/run.ts";

test("pollUntil returns the first value that is accepted, or else the last one", async () => {
  let calls = 0;
  const count = async () => ++calls;
  expect(await pollUntil(60_000, 1, count, (value) => value === 3)).toBe(3);
  expect(await pollUntil(0, 1, count, () => false)).toBe(4);
});

test("false is an answer for poll, but not for waitFor", async () => {
  const answers = [false, false, true];
  const next = async () => answers.shift() ?? false;
  expect(await poll(60_000, 1, next)).toBe(false);
  expect(await waitFor(60_000, 1, next)).toBe(true);
  expect(await waitFor(0, 1, next)).toBe(false);
});

test("the path of a backup ends with the time, without colons or dots", () => {
  expect(backupPath("hosts")).toMatch(
    /^\/var\/lib\/tailmox\/backups\/hosts-\d{4}-\d\d-\d\dT\d\d-\d\d-\d\d-\d{3}Z$/,
  );
});
