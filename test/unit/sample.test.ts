import { expect, test } from "bun:test";
import { sampleOf, scheduleOf, testFiles } from "../sample.ts";

const files = testFiles(["lab", "standin", "scenarios"]);
const samples = Array.from({ length: 40 }, (_, seed) => sampleOf(files, String(seed), 600));

test("a sample fits into its time, and each of its files is run once", () => {
  for (const sample of samples) {
    const { alone, lanes, seconds } = scheduleOf(sample);
    expect(seconds).toBeLessThanOrEqual(600);
    expect([...alone, ...lanes.flat()].sort()).toEqual(sample);
  }
});

test("a seed repeats its sample, and another seed draws other files", () => {
  expect(samples[7]).toEqual(sampleOf(files, "7", 600));
  expect(samples[7]).not.toEqual(sampleOf(files, "8", 600));
});

test("the main scenario and the recordings run however short the time is", () => {
  expect(sampleOf(files, "1", 1)).toEqual([
    "test/scenarios/up-headscale.test.ts",
    "test/scenarios/up.test.ts",
    "test/standin/recordings.test.ts",
  ]);
});
