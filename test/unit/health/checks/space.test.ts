import { expect, test } from "bun:test";
import type { InspectedNode } from "../../../../src/cluster/inspection/inspected.ts";
import { diagnose } from "../../../../src/health/diagnose.ts";
import { trendsIn, withSample } from "../../../../src/space/trend.ts";
import type { SpaceSamples } from "../../../../src/state/records/space-samples.ts";
import { clusterOf } from "../cluster-of.ts";

const find = (pve1: Partial<InspectedNode>) =>
  diagnose(clusterOf({ pve1 })).filter(({ id }) => id.includes("pool"));

test.each([
  [85, 15, 10, undefined],
  [89, 10, 10, undefined],
  [
    85,
    4,
    10,
    "thin-pool-low: the thin pool pve/data on pve1 is 85 % full, and 81 % without its restore points",
  ],
  [85, undefined, 10, "thin-pool-low: the thin pool pve/data on pve1 is 85 % full"],
  [
    90,
    20,
    10,
    "thin-pool-full: the thin pool pve/data on pve1 is 90 % full, and 70 % without its restore points",
  ],
  [85, 15, 81, "thin-pool-low: the metadata of the thin pool pve/data on pve1 is 81 % full"],
])(
  "a thin pool of %d %% with %p %% in points and %d %% of metadata",
  (dataPercent, historyPercent, metadataPercent, line) => {
    const pool = { id: "pve/data", dataPercent, historyPercent, metadataPercent, faults: [] };
    const found = find({ poolWatch: { thinPools: [pool] } });
    expect(found.map(({ id, what }) => `${id}: ${what}`)).toEqual(line ? [line] : []);
  },
);

const DAY_MS = 86_400_000;

/** The record of a pool of 100 GB, with a sample for each of these amounts. Its points fill it to 85 GB. */
function recordOf(days: readonly number[], part?: "saved" | "bases" | "replicas", stepMs = DAY_MS) {
  return days.reduce<SpaceSamples | undefined>((record, gb, index) => {
    const parts = { bases: 0, saved: 0, replicas: 0, ...(part && { [part]: (gb - 70) * 1e9 }) };
    const sizes = { totalBytes: 100e9, usedBytes: 85e9, history: (85 - gb) * 1e9 };
    return withSample(record, "rpool", { atMs: (index + 1 - days.length) * stepMs, ...sizes, ...parts });
  }, undefined);
}

function onZfs(freeGb: number, record: SpaceSamples | undefined, nowMs = 0) {
  const pool = {
    name: "rpool",
    freeBytes: freeGb * 1e9,
    totalBytes: 100e9,
    guests: ["100"],
    fullVolumes: [],
  };
  return find({
    replicatedPools: [pool],
    trends: { datasets: trendsIn(record, nowMs), thinPools: new Map() },
  });
}

test.each([
  ["only points fill it", 15, [70], 0, []],
  ["more than points fill it", 15, [81], 0, ["pool-filling danger"]],
  ["it has been freed since", 25, [81], 0, []],
  ["it is 91 % full with points", 9, [70], 0, ["pool-low danger"]],
  ["an earlier release has not measured it", 15, [], 0, ["pool-low advice"]],
  ["its sample is three days old", 15, [70], 3, ["pool-low advice"]],
  ["its sample is from the future", 15, [70], -1, ["pool-low advice"]],
])("the finding about a ZFS pool if %s", (_, freeGb, days, age, expected) => {
  expect(onZfs(freeGb, recordOf(days), age * DAY_MS).map(({ id, level }) => `${id} ${level}`)).toEqual(
    expected,
  );
});

test.each([
  [
    [78, 79, 80, 81],
    "saved",
    "Within 3 days, saved data in rpool grew by 3 GB. At this rate, it will be full in about 3 weeks. Saved",
  ],
  [
    [73, 77, 81],
    "replicas",
    "Within 2 days, the replicas in rpool grew by 8 GB. At this rate, it will be full in about 5 days. Once",
  ],
  [[71, 71, 71, 81], undefined, "Within 3 days, the guests and your other data in rpool grew by 10 GB. Once"],
  [[71, 81], "bases", "Within 1 day, the sync snapshots in rpool grew by 10 GB. A sync snapshot"],
  [[81, 81, 81], undefined, "Once it is full"],
  [[83, 82, 81], undefined, "Once it is full"],
] as const)("after days with %j GB, it names only a steady trend", (days, part, start) => {
  expect(onZfs(15, recordOf(days, part))[0]?.why).toStartWith(start);
});

test("hourly samples for a month leave seven, which span days", () => {
  const samples = recordOf(Array(720).fill(81), undefined, DAY_MS / 24)?.pools[0]?.samples ?? [];
  expect(samples).toHaveLength(7);
  expect(samples[0]?.atMs).toBeLessThan(-5 * DAY_MS);
});

test("a failover, which turns replicas into guests, is not called growth", () => {
  const record = [70e9, 0].reduce<SpaceSamples | undefined>((known, replicas, day) => {
    const sizes = { totalBytes: 100e9, usedBytes: 85e9, history: (5 - 2 * day) * 1e9, saved: 0 };
    return withSample(known, "rpool", { atMs: (day - 1) * DAY_MS, ...sizes, bases: day * 2e9, replicas });
  }, undefined);
  expect(onZfs(15, record)[0]?.why).toStartWith("Within 1 day, the sync snapshots in rpool grew by 2 GB. A");
});
