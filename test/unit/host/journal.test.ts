import { afterAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { keepSecret, openJournal } from "../../../src/host/log.ts";

const SECRET = "a token of 20 and more characters";
const folder = mkdtempSync(join(tmpdir(), "tailmox-journal-"));
afterAll(() => rmSync(folder, { recursive: true }));

test("a journal is JSON lines for root alone, without the secrets that the process knows", () => {
  const path = join(folder, "plain.log");
  keepSecret(SECRET);
  openJournal(path).write({ event: "run", argv: ["x", SECRET] });
  const lines = readFileSync(path, "utf8").trim().split("\n");
  expect(lines.map((line) => JSON.parse(line))).toMatchObject([
    { event: "start" },
    { argv: ["x", "[secret]"] },
  ]);
  expect(statSync(path).mode & 0o777).toBe(0o600);
});

test("the journal never throws once it is open, and notes lost lines when it can write again", () => {
  const path = join(folder, "full.log");
  const journal = openJournal(path);
  rmSync(path);
  // What root cannot write to either, as on a full disk.
  mkdirSync(path);
  journal.write({ event: "one" });
  journal.write({ event: "two" });
  rmSync(path, { recursive: true });
  journal.write({ event: "three" });
  const lines = readFileSync(path, "utf8").split("\n").filter(Boolean);
  expect(lines.map((line) => JSON.parse(line))).toMatchObject([
    { event: "lost", lines: 2 },
    { event: "three" },
  ]);
});

test("a long journal is rotated before a run, and three old ones are kept", () => {
  const path = join(folder, "long.log");
  for (const mark of ["a", "b", "c", "d", "e"]) {
    writeFileSync(path, mark.repeat(5_000_001));
    openJournal(path);
    expect(statSync(path).size).toBeLessThan(1_000);
  }
  const kept = readdirSync(folder).filter((name) => name.startsWith("long.log."));
  expect(kept.sort()).toEqual(["long.log.1", "long.log.2", "long.log.3"]);
  expect(readFileSync(join(folder, "long.log.3"), "utf8")[0]).toBe("c");
});
