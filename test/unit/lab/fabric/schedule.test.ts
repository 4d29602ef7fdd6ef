import { expect, test } from "bun:test";
import { createSchedule, LATE_MS } from "../../../../lab/fabric/relay/schedule.ts";
import { median } from "../../../../lab/measure.ts";

/** A schedule whose timers fire `lateMs` late, however busy this machine is. test/lab/fabric/ measures the real ones. */
function simulated<Item>(lateMs = 0.1) {
  let nowMs = 0;
  const pending = new Set<{ atMs: number; call: () => void }>();
  const batches: { atMs: number; items: Item[] }[] = [];
  const schedule = createSchedule<Item>((items) => batches.push({ atMs: nowMs, items }), {
    now: () => nowMs,
    after(ms, call) {
      const timer = { atMs: nowMs + ms + lateMs, call };
      pending.add(timer);
      return () => pending.delete(timer);
    },
  });
  const runUntil = (endMs: number) => {
    for (const timer of pending) {
      expect(pending.size).toBe(1);
      if (timer.atMs > endMs) break;
      pending.delete(timer);
      nowMs = timer.atMs;
      timer.call();
    }
    nowMs = endMs;
  };
  return { schedule, batches, pending, runUntil };
}

test("items come out by their times, and for equal times in the order they came", async () => {
  const out: string[] = [];
  const { promise, resolve } = Promise.withResolvers<void>();
  const schedule = createSchedule<string>((items) => out.push(...items) === 5 && resolve());
  const now = performance.now();
  schedule.add("late", now + 30);
  schedule.add("first", now + 10);
  schedule.add("second", now + 10);
  schedule.add("third", now + 10);
  schedule.add("at once", now);
  await promise;
  expect(out).toEqual(["at once", "first", "second", "third", "late"]);
  expect(performance.now() - now).toBeGreaterThanOrEqual(29);
});

test.each([0, 0.1, 0.4])("items come out on time, in the median, if timers are %p ms late", (lateMs) => {
  const { schedule, batches, runUntil } = simulated<number>(lateMs);
  for (let item = 0; item < 2_000; item++) {
    const due = 3 * item + 20 + ((item * 0.618) % 1);
    schedule.add(due, due);
    runUntil(3 * (item + 1));
  }
  runUntil(7_000);
  const errors = batches.flatMap(({ atMs, items }) => items.map((due) => atMs - due));
  expect(errors.length).toBe(2_000);
  expect(Math.max(...errors.map(Math.abs))).toBeLessThan(1);
  expect(Math.abs(median(errors.slice(1_000)) ?? 1)).toBeLessThan(0.05);
  expect(schedule.timing.late).toBe(0);
});

test("items that a busy machine gives out late are counted", () => {
  const { schedule, runUntil } = simulated<string>(2 * LATE_MS);
  schedule.add("packet", 10);
  runUntil(100);
  expect(schedule.timing).toMatchObject({ late: 1, worstLateMs: 2 * LATE_MS });
});

test("what is due together is given out together, and no timer remains", () => {
  const { schedule, batches, pending, runUntil } = simulated<number>();
  for (let item = 0; item < 50; item++) schedule.add(item, 10);
  runUntil(30);
  expect(batches.map(({ items }) => items.length)).toEqual([50]);
  expect(pending.size).toBe(0);
});
