import { expect, test } from "bun:test";
import { lastTestOf } from "../../../../src/health/figures/tests.ts";

const tested = (guest: string, outcome: "passed" | "failed" | "skipped", time: number) => ({
  guest,
  lastTest: { time, outcome, message: "" },
});

test("a guest that was skipped later does not make the last test look recent", () => {
  const guests = [tested("100", "passed", 10), tested("101", "failed", 20), tested("102", "skipped", 900)];
  expect(lastTestOf(guests)).toEqual({ time: 20, passed: ["100"], failed: ["101"], skipped: ["102"] });
});

test("if all guests were skipped, that was the last test", () => {
  expect(lastTestOf([tested("102", "skipped", 900)])?.time).toBe(900);
  expect(lastTestOf([{ guest: "100", lastTest: null }])).toBeUndefined();
});
