import { expect, test } from "bun:test";
import { age, ago, percent, roundTrip, wait } from "../../../src/monitor/page/format.ts";
import { axisOf } from "../../../src/monitor/page/timeline.ts";

test("durations are rounded to everyday units", () => {
  const seen = [-5, 59, 60, 719, 7_140, 7_200, 86_400, 200_000].map((age) => ago(1_000_000 - age, 1_000_000));
  expect(seen).toEqual([
    "just now",
    "just now",
    "1 min ago",
    "11 min ago",
    "119 min ago",
    "2 h ago",
    "24 h ago",
    "2 days ago",
  ]);
});

test("a small loss is not rounded to 0, and an unknown one is not shown as 0", () => {
  expect([null, 0, 0.0004, 0.004, 0.031, 0.0996, 1].map(percent)).toEqual([
    "–",
    "0 %",
    "< 0.1 %",
    "0.4 %",
    "3.1 %",
    "10 %",
    "100 %",
  ]);
});

test("round-trip and waiting times have a useful number of digits", () => {
  expect([null, 0.0004, 0.0214, 1.24].map(roundTrip)).toEqual(["–", "0.4 ms", "21 ms", "1.2 s"]);
  expect([null, 0.021, 0.2211, 1.24, 12.4].map(wait)).toEqual(["–", "21 ms", "0.22 s", "1.2 s", "12 s"]);
});

test("a time in the future is not shown as a small age", () => {
  expect([ago(1_300_000, 1_000_000), age(1_300_000, 1_000_000)]).toEqual(
    Array(2).fill("3 days in the future"),
  );
  expect(age(999_990, 1_000_000)).toBe("< 1 min");
});

test("one old snapshot does not squeeze the scheduled points of a timeline", () => {
  const at = (days: number) => 1e9 - days * 86_400;
  const axis = axisOf(
    [
      { kind: "snapshot", time: at(700) },
      { kind: "scheduled", time: at(20) },
    ],
    at(0),
  );
  expect(axis.ticks.map(({ label }) => label)).toEqual(["21 d", "14 d", "7 d", "now"]);
  expect([700, 10.5, 0, -3].map((days) => axis.positionOf(at(days)))).toEqual([0, 0.5, 1, 1]);
});
