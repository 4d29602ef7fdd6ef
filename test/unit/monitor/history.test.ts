import { afterEach, beforeEach, expect, test } from "bun:test";
import { mkdtemp, rm, stat, truncate, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { runOk } from "../../../scripts/run-ok.ts";
import { run } from "../../../src/host/run.ts";
import { openHistory } from "../../../src/monitor/history.ts";
import { historyView } from "../../../src/monitor/view.ts";

let folder: string;
let path: string;
let said: string[];
const open = () => openHistory(path, (ok, words) => void said.push(`${ok ? "+" : "-"} ${words}`));

beforeEach(async () => {
  folder = await mkdtemp(join(tmpdir(), "tailmox-history-"));
  path = join(folder, "history.sqlite");
  said = [];
});
afterEach(() => rm(folder, { recursive: true }));

const START = 1_800_000_000;
const figures = (rttSeconds: number | null) => ({
  links: [{ from: "pve1", to: "pve2", rttSeconds, lossRatio: 0.25 }],
  quorate: true,
});

test("a day is kept in detail and a year as averages, in a small file", async () => {
  const history = open();
  const day = 86_400;
  for (let time = START; time < START + 2 * day; time += 60) history.add(figures(0.02), time);
  for (let time = START + 2 * day; time < START + 3 * day; time += 60) history.add(figures(0.04), time);
  const now = START + 3 * day - 1;
  const lines = (["day", "month", "year"] as const).map((span) => {
    const view = historyView.parse(history.read(span, now));
    return view.lines[0]?.rttSeconds.filter((value) => value !== null) ?? [];
  });
  expect(lines[0]?.length).toBeGreaterThan(700);
  expect(new Set(lines[0])).toEqual(new Set([0.04]));
  expect(lines[1]).toHaveLength(72);
  expect(lines[1]?.[0]).toBe(0.02);
  expect(lines[2]?.length).toBeWithin(6, 8);
  history.close();
  expect((await stat(path)).size).toBeLessThan(300_000);
  expect(said).toEqual([]);
}, 300_000);

test("a clock that jumps a century ahead and back takes nothing away", () => {
  const history = open();
  for (let time = START; time < START + 7_200; time += 60) history.add(figures(0.02), time);
  for (let time = START + 3_000_000_000; time < START + 3_000_007_200; time += 60)
    history.add(figures(9), time);
  for (let time = START + 7_200; time < START + 14_400; time += 60) history.add(figures(0.03), time);
  const [line] = history.read("day", START + 14_400).lines;
  expect(line?.rttSeconds.filter((value) => value !== null)).toHaveLength(119);
  history.close();
});

test("a damaged database is renamed, reported once and replaced", async () => {
  const history = open();
  for (let time = START; time < START + 86_400; time += 60) history.add(figures(0.02), time);
  history.close();
  await truncate(path, 20_000);
  const again = open();
  again.add(figures(0.02), START + 90_000);
  again.add(figures(0.02), START + 91_000);
  expect(again.read("day", START + 91_000).lines).toHaveLength(1);
  again.close();
  await writeFile(
    path,
    "no database at all, but some text that is long enough to be read as a header of one...",
  );
  open().close();
  expect(said).toHaveLength(2);
  expect(said[0]).toContain("damaged");
});

test("without a writable directory it keeps working, and reports that once", async () => {
  await rm(folder, { recursive: true });
  const history = open();
  for (let time = START; time < START + 3_600; time += 60) history.add(figures(0.02), time);
  history.addEvent({ time: START, level: "good", text: "still here" });
  expect(history.events()).toHaveLength(1);
  expect(said).toHaveLength(1);
  const { mkdir } = await import("node:fs/promises");
  await mkdir(folder);
  for (let time = START + 3_600; time < START + 7_200; time += 60) history.add(figures(0.02), time);
  expect(said).toHaveLength(2);
  expect(said[1]).toStartWith("+ ");
  history.close();
});

test.skipIf(process.getuid?.() !== 0)("on a full disk it goes on, and says so once", async () => {
  await runOk(["mount", "-t", "tmpfs", "-o", "size=8m", "tmpfs", folder]);
  const ballast = join(folder, "ballast");
  const hours = (from: number, to: number) => {
    for (let time = START + from * 3_600; time < START + to * 3_600; time += 60)
      history.add(figures(0.02), time);
  };
  const history = open();
  try {
    hours(0, 1);
    expect((await run(["dd", "if=/dev/zero", `of=${ballast}`, "bs=4k"])).exitCode).toBe(1);
    hours(1, 100);
    // The page is still looked at.
    expect(history.read("day", START + 3_600).lines).toHaveLength(1);
    hours(100, 101);
    expect(said).toEqual([expect.stringMatching(/^- History cannot be saved: .*full/)]);
    await rm(ballast);
    hours(101, 103);
    expect(said.slice(1)).toEqual(["+ History is being saved again"]);
    expect(history.read("month", START + 103 * 3_600).lines[0]?.rttSeconds.at(-2)).toBe(0.02);
  } finally {
    history.close();
    await runOk(["umount", folder]);
  }
});

test("notes and events outlive a restart", () => {
  const history = open();
  history.note("watched", [{ a: 1 }]);
  history.addEvent({ time: START, level: "broken", text: "pve3 is off" });
  history.close();
  const again = open();
  expect(again.noted("watched")).toEqual([{ a: 1 }]);
  expect(again.events()).toEqual([{ time: START, level: "broken", text: "pve3 is off" }]);
  again.close();
});
