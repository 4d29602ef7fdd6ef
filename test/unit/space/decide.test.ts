import { expect, test } from "bun:test";
import { type Claim, decideSpace, type Holding, type Pool } from "../../../src/space/decide.ts";

const [GB, DAY_MS] = [1e9, 86_400_000];
const NOW_MS = 100 * DAY_MS;

const poolAt = (percent: number, more: Partial<Pool> = {}): Pool => ({
  ...{ totalBytes: 100 * GB, freeBytes: (100 - percent) * GB },
  ...more,
});

function holding(kind: Holding["kind"], guest: string, days: number, gb: number, guestGb = 20) {
  const sizes = { bytes: gb * GB, guestBytes: guestGb * GB, volumes: 1 };
  return { kind, guest, timeMs: NOW_MS - days * DAY_MS, ...sizes, name: `${guest} ${kind} ${days}` };
}

const points = (guest: string, count: number, gb: number, guestGb?: number) =>
  Array.from({ length: count }, (_, index) => holding("point", guest, index + 1, gb, guestGb));

function decide(pool: Pool, claim: Claim, holdings: readonly ReturnType<typeof holding>[]) {
  const decision = decideSpace(pool, claim, holdings, NOW_MS);
  return decision.verdict === "free" ? decision.first.map(({ name }) => name) : decision.verdict;
}

test("nothing gives way while there is room", () => {
  expect(decide(poolAt(84), { purpose: "history" }, points("100", 9, 1))).toBe("go");
  expect(decide(poolAt(84), { purpose: "sync", bytes: 5 * GB }, points("100", 9, 1))).toBe("go");
});

test("the history that costs most for its guest's size gives way first, from the oldest point on", () => {
  const all = [...points("100", 6, 1, 60), ...points("101", 5, 0.5, 10)];
  expect(decide(poolAt(85.9), { purpose: "history" }, all)).toEqual(["101 point 5", "101 point 4"]);
});

test("the upkeep spares the newest two points, but not those of a recorder", () => {
  expect(decide(poolAt(87), { purpose: "history" }, points("100", 2, 1))).toBe("wait");
  const all = [...points("100", 9, 1), holding("point", "101", 0.3, 3, 10)];
  expect(decide(poolAt(86), { purpose: "history" }, all)).toEqual(["101 point 0.3"]);
});

test("a sync displaces spare points, then the newest, and then the kept version that has changed least", () => {
  const all = [holding("kept", "102", 3, 5), holding("kept", "101", 2, 1), ...points("100", 3, 1)];
  expect(decide(poolAt(89), { purpose: "sync", bytes: 4.5 * GB }, all)).toEqual([
    ...["100 point 3", "100 point 2", "100 point 1"],
    "101 kept 2",
  ]);
});

test("nothing is deleted for a sync that would not fit even then", () => {
  const all = [...points("100", 5, 1), holding("disputed", "101", 2, 9), holding("base", "102", 0, 9)];
  expect(decideSpace(poolAt(85), { purpose: "sync", bytes: 12 * GB }, all, NOW_MS)).toEqual({
    verdict: "wait",
    shortage: { of: "data", level: "sync", missingBytes: 2 * GB },
  });
});

test("an unusual change displaces neither a kept version nor another guest's newest points", () => {
  const all = [holding("kept", "100", 2, 9), ...points("100", 1, 1), ...points("101", 3, 1)];
  const claim = (gb: number) => ({ purpose: "unusual sync", guest: "100", bytes: gb * GB }) as const;
  expect(decide(poolAt(87), claim(2.5), all)).toEqual(["101 point 3", "100 point 1"]);
  expect(decide(poolAt(87), claim(3.5), all)).toBe("wait");
});

test("for running guests, all points go before the costliest base", () => {
  const all = [holding("base", "100", 1, 1), holding("base", "101", 1, 3), ...points("100", 1, 1)];
  expect(decide(poolAt(93), { purpose: "guests" }, all)).toEqual(["100 point 1"]);
  expect(decide(poolAt(97), { purpose: "emergency" }, all)).toEqual(["100 point 1", "101 base 1"]);
});

test("without sizes, everything that may give way is offered", () => {
  const all = points("100", 3, 0).map((one) => ({ ...one, bytes: undefined }));
  const decision = decideSpace(poolAt(89), { purpose: "sync", bytes: 2 * GB }, all, NOW_MS);
  expect(decision.verdict === "free" && decision.first.length).toBe(3);
});

test("a full list of volumes costs the longest history, and stops a new replica before the others", () => {
  const pool = (used: number) => poolAt(10, { list: { used, perVolume: 0.01 } });
  const all = [...points("100", 3, 1), ...points("101", 5, 0.01)];
  expect(decide(pool(0.615), { purpose: "history" }, all)).toEqual(["101 point 5", "101 point 4"]);
  expect(decide(pool(0.7), { purpose: "replica", volumes: 2 }, [])).toBe("wait");
  expect(decide(pool(0.7), { purpose: "sync", volumes: 2 }, [])).toBe("go");
});

test("a pool of 40 TB is not short of space with 2 TB free", () => {
  expect(decide({ totalBytes: 40e12, freeBytes: 2e12 }, { purpose: "history" }, points("100", 9, 1))).toBe(
    "go",
  );
});
