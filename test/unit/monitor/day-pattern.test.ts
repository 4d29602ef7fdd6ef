import { expect, test } from "bun:test";
import { dayPattern } from "../../../src/monitor/page/day-pattern.ts";

const HOUR = 3600;
const DAYS = 28;
const utc = (time: number) => ({
  hour: new Date(time * 1000).getUTCHours(),
  day: new Date(time * 1000).toISOString().slice(0, 10),
});

/** Four weeks in hours, with the loss that each hour of a day has. */
function pattern(lossOf: (hour: number, day: number) => number | null, stepSeconds = HOUR) {
  const lossRatio = Array.from({ length: DAYS * 24 }, (_, index) =>
    lossOf(index % 24, Math.floor(index / 24)),
  );
  const rttSeconds = lossRatio.map((loss) => (loss === null ? null : 0.03));
  return dayPattern({ rttSeconds, lossRatio }, { start: 0, stepSeconds }, utc);
}

test("packet loss every evening is reported with its hours", () => {
  expect(pattern((hour) => (hour >= 20 && hour < 22 ? 0.03 : 0))).toEqual({
    fromHour: 20,
    toHour: 22,
    badDays: DAYS,
    days: DAYS,
  });
});

test("bad hours across midnight form one period", () => {
  const found = pattern((hour, day) => ((hour >= 23 || hour < 2) && day % 7 !== 0 ? 0.05 : 0));
  expect(found).toEqual({ fromHour: 23, toHour: 2, badDays: 24, days: DAYS });
});

test("one bad night, a link that is always bad, and a few days of data are no pattern", () => {
  expect(pattern((_, day) => (day === 9 ? 0.2 : 0))).toBeUndefined();
  expect(pattern(() => 0.05)).toBeUndefined();
  expect(pattern((hour, day) => (day > 3 ? null : hour === 20 ? 0.05 : 0))).toBeUndefined();
});

test("averages over half a day give no hourly pattern", () => {
  expect(pattern((hour) => (hour === 20 ? 0.05 : 0), 24 * HOUR)).toBeUndefined();
});
