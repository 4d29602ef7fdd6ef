import { afterEach, expect, setSystemTime, test } from "bun:test";
import { openWeekly } from "../../../src/monitor/weekly.ts";

const HOUR_MS = 3_600_000;
const MONDAY_NOON = new Date(2027, 0, 4, 12).getTime();

afterEach(() => void setSystemTime());

function node() {
  const disk = new Map<string, unknown>();
  const notes = {
    note: (name: string, value: unknown) => void disk.set(name, value),
    noted: (name: string) => disk.get(name),
  };
  return { open: () => openWeekly(120, notes) };
}

const ROUND = { shared: [], passedS: 3_600, maySend: true, quorate: true, hasInternet: async () => true };

/** Plays a round every hour, and returns the hours in which a report was due. */
async function hoursOf(days: number, round: (hour: number) => Promise<boolean>, errorMs = (_: number) => 0) {
  const due: number[] = [];
  for (let hour = 1; hour <= 24 * days; hour++) {
    setSystemTime(MONDAY_NOON + hour * HOUR_MS + errorMs(hour));
    if (await round(hour)) due.push(hour);
  }
  return due;
}

test("it is due every Monday morning, also if the monitor restarts all the time", async () => {
  const { open } = node();
  const due = await hoursOf(28, () => open().isDue(ROUND));
  expect(due).toEqual([1, 2, 3, 4].map((week) => 168 * week - 3));
});

test.each([
  ["jumps between two Mondays", (hour: number) => (hour % 2) * 168 * HOUR_MS],
  ["stands still on a Monday", (hour: number) => -hour * HOUR_MS],
  ["stands still on a Tuesday", (hour: number) => (24 - hour) * HOUR_MS],
  ["is a year ahead for a day", (hour: number) => (hour > 170 && hour < 194 ? 364 * 24 * HOUR_MS : 0)],
  ["runs backwards", (hour: number) => -2 * hour * HOUR_MS],
])("a clock that %s neither repeats nor ends it", async (_, errorMs) => {
  const weekly = node().open();
  const due = await hoursOf(36, () => weekly.isDue(ROUND), errorMs);
  expect(due.length).toBeGreaterThanOrEqual(4);
  for (const [index, hour] of due.entries()) expect(hour - (due[index - 1] ?? 0)).toBeGreaterThanOrEqual(144);
});

test("a node that was off over Monday morning does not send it again when it returns", async () => {
  const [first, second] = [node().open(), node().open()];
  const senders: string[] = [];
  await hoursOf(8, async (hour) => {
    const isOff = hour > 160 && hour < 168;
    if (!isOff && (await first.isDue({ ...ROUND, shared: [second.shared] }))) senders.push("first");
    if (await second.isDue({ ...ROUND, maySend: isOff, shared: isOff ? [] : [first.shared] }))
      senders.push("second");
    return false;
  });
  expect(senders).toEqual(["second"]);
});

test("a node without quorum waits a day for the other side, and sends nothing without internet", async () => {
  const [alone, cutOff] = [node().open(), node().open()];
  expect(await hoursOf(9, () => alone.isDue({ ...ROUND, quorate: false }))).toEqual([168 + 24 - 3]);
  const offline = { ...ROUND, quorate: false, hasInternet: async () => false };
  expect(await hoursOf(20, () => cutOff.isDue(offline))).toEqual([]);
});
