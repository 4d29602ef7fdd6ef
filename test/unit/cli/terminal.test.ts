import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { join } from "node:path";
import { poll } from "../../../src/host/run.ts";

let folder: string;

beforeAll(async () => {
  folder = await mkdtemp("/tmp/tailmox-terminal-");
});

afterAll(() => rm(folder, { recursive: true }));

/** Runs the fixture on a real pseudo-terminal, does something when it asks, and gives what it noted. */
async function asked(
  then: (terminal: Bun.Terminal, untilShown: (text: string) => Promise<void>) => unknown,
): Promise<string[]> {
  const notes = join(folder, String(performance.now()));
  let shown = "";
  const child = Bun.spawn([process.execPath, join(import.meta.dir, "fixtures/asked.ts"), notes], {
    terminal: { cols: 80, rows: 24, data: (_, bytes) => (shown += new TextDecoder().decode(bytes)) },
  });
  if (!child.terminal) throw new Error("no pseudo-terminal");
  const untilShown = async (text: string) =>
    expect(await poll(60_000, 50, async () => shown.includes(text) || undefined)).toBe(true);
  await untilShown("No");
  await then(child.terminal, untilShown);
  await child.exited;
  return (await readFile(notes, "utf8")).trim().split("\n");
}

test("a closed terminal answers No to the open question and to all later ones", async () => {
  expect(await asked((terminal) => terminal.close())).toEqual([
    "asked Go on?",
    "answer false",
    "gone true",
    "asked and now?",
    "password undefined",
  ]);
});

test("the answers of an open terminal are passed on", async () => {
  const notes = await asked(async (terminal, untilShown) => {
    terminal.write("y");
    await untilShown("and now?");
    terminal.write("secret\r");
  });
  expect(notes).toEqual(["asked Go on?", "answer true", "gone false", "asked and now?", "password secret"]);
});

test("with --json, a missing API credential is an error and not a question", async () => {
  let shown = "";
  const argv = ["tailnet", "devices", "--json", "--api-url", "http://127.0.0.1:1"];
  const child = Bun.spawn([process.execPath, join(import.meta.dir, "../../../src/main.ts"), ...argv], {
    env: { PATH: process.env.PATH },
    timeout: 120_000,
    terminal: { cols: 80, rows: 24, data: (_, bytes) => (shown += new TextDecoder().decode(bytes)) },
  });
  await child.exited;
  expect(await poll(5_000, 50, async () => shown.includes('"E_API_CREDENTIALS"') || undefined)).toBe(true);
  expect(shown).not.toContain("client secret for");
});

test("a guide takes Enter as the default, reads a pasted text, ignores keys typed ahead, and stops at Ctrl-C", async () => {
  let shown = "";
  const child = Bun.spawn([process.execPath, join(import.meta.dir, "fixtures/guided.ts")], {
    timeout: 60_000,
    terminal: { cols: 80, rows: 24, data: (_, bytes) => (shown += new TextDecoder().decode(bytes)) },
  });
  const keys = {
    "First?": "\r",
    "about three": "\r",
    "Ctrl-D.": "one\ntwo\n\x04",
    "Program?": "yes\r",
    working: "\r\r",
    "Second?": "n",
    "Third?": "\r",
    "Fourth?": "\x03",
  };
  for (const [cue, typed] of Object.entries(keys)) {
    expect(await poll(30_000, 20, async () => (shown.includes(cue) ? cue : undefined))).toBe(cue);
    child.terminal?.write(typed);
  }
  await child.exited;
  const answers = await poll(5_000, 50, async () => /answers (.*\])/.exec(shown)?.[1]);
  expect(JSON.parse(answers ?? "[]")).toEqual([
    "usual",
    ["one", "two"],
    "one\ntwo\n",
    "yes\n",
    false,
    true,
    "E_INTERRUPTED",
  ]);
  expect(Bun.stripANSI(shown)).toMatch(/two \(about two\).* one, two\s/s);
});
