import { expect, test } from "bun:test";
import { isLarge, isUnusual, pointBefore, usualOf } from "../../../src/space/churn.ts";

const [GB, DAY_MS] = [1e9, 86_400_000];

test.each([
  ["an ordinary day", 2, 1, [2, 2, 2], false],
  ["an upgrade of a quiet guest that stays below a tenth", 9, 1, [0.1, 0.1], false],
  ["an attack within a day", 40, 1, [2, 2, 2], true],
  ["an attack over five days, on its fourth", 20, 1, [2, 2, 2, 2, 20, 20, 20], true],
  ["a busy guest's busier day", 25, 1, [10, 10, 10], false],
  ["a recorder that rewrites everything", 100, 1, [40, 40], false],
  ["three weeks of ordinary changes", 35, 21, [2, 2, 2], false],
  ["an attack during three weeks without a sync", 100, 21, [2, 2, 2], true],
  ["a guest of which nothing is known yet", 100, 1, [], false],
])("of a guest with 100 GB, %s is unusual or not", (_, gb, days, daily, expected) => {
  const change = { bytes: gb * GB, spanMs: days * DAY_MS, guestBytes: 100 * GB };
  const bytes = daily.map((one) => one * GB);
  expect(isUnusual(change, bytes)).toBe(expected);
});

test("as many unusual days as usual ones do not become the norm", () => {
  expect(usualOf([20, 2, 20, 2])).toBe(2);
});

test("the upgrade of a small container is not large enough to wait for the owner", () => {
  const pool = { totalBytes: 140 * GB, freeBytes: 20 * GB };
  const large = [1, 5].map((gb) => isLarge({ bytes: gb * GB }, pool));
  expect(large).toEqual([false, true]);
});

test("the point to keep is the newest that is a day old, or else the oldest", () => {
  const ageOfKept = (...days: number[]) => {
    const points = days.map((age) => ({ age, timeMs: -age * DAY_MS }));
    return pointBefore(points, 0)?.age;
  };
  expect([ageOfKept(3, 1.25, 0.5), ageOfKept(0.75, 0.25), ageOfKept()]).toEqual([1.25, 0.75, undefined]);
});
