import { expect, test } from "bun:test";
import { sinceBegun } from "../../../src/monitor/page/data.ts";

const history = (known: number) => {
  const list = Array.from({ length: 720 }, (_, place) => (place < 720 - known ? null : 1));
  const lines = [{ from: "a", to: "b", rttSeconds: list, lossRatio: list }];
  return { span: "day" as const, start: 1_000, stepSeconds: 120, lines, quorate: list };
};

test("a new monitor does not show a day without data", () => {
  const { start, quorate, lines } = sinceBegun(history(100));
  expect(start).toBe(1_000 + 620 * 120);
  expect([quorate.length, lines[0]?.rttSeconds.length, lines[0]?.lossRatio.length]).toEqual([100, 100, 100]);
  expect(sinceBegun(history(2)).quorate).toHaveLength(30);
  expect(sinceBegun(history(0)).quorate).toHaveLength(720);
  expect(sinceBegun(history(720))).toEqual(history(720));
});
