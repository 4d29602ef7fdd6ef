import { describe, expect, test } from "bun:test";
import { limitsFor } from "../../../src/links/bandwidth/measure.ts";
import {
  formatRate,
  NO_UPLINKS,
  onlyOf,
  rateFlag,
  shapeOf,
  type Uplinks,
  withGiven,
  withMeasured,
} from "../../../src/state/uplinks.ts";

const now = { time: "2026-12-17T12:00:00.000Z", routers: new Map([["home", "02:00:00:00:00:01"]]) };

/** home has 40 up and 200 down; the two others have more than anybody can see. */
const measured = withMeasured(
  NO_UPLINKS,
  [
    { from: "home", to: "vps", mbit: 40 },
    { from: "home", to: "far", mbit: 38 },
    { from: "vps", to: "home", mbit: 200 },
    { from: "vps", to: "far", mbit: 900 },
    { from: "far", to: "home", mbit: 198 },
    { from: "far", to: "vps", mbit: 850 },
  ],
  now,
);

test("a line that is known is measured with little data, any other with no more than 200 MB", () => {
  expect(limitsFor("vps", "home", measured)).toEqual({ seconds: 3, megabytes: 150 });
  expect(limitsFor("home", "far", measured).megabytes).toBe(29);
  expect(limitsFor("vps", "far", measured).megabytes).toBe(200);
  expect(limitsFor("home", "new", measured).megabytes).toBe(200);
});

describe("what the nodes measured", () => {
  test("makes of each host the fastest that was seen of it", () => {
    expect(measured.lines.home).toMatchObject({ up: 40, down: 200, router: "02:00:00:00:00:01" });
    expect(measured.lines.vps).toMatchObject({ up: 900, down: 850, how: "measured", router: null });
  });

  test("keeps a host below its own line, and below that of the one it sends to", () => {
    const { total, members } = shapeOf("vps", measured) ?? { total: 0, members: new Map() };
    expect(total).toBe(828_000);
    expect([...members]).toEqual([
      ["home", 184_000],
      ["far", 828_000],
    ]);
    expect([...(shapeOf("home", measured)?.members ?? [])]).toEqual([
      ["vps", 36_800],
      ["far", 34_960],
    ]);
  });

  test("limits what arrives only where several could fill the line together", () => {
    expect(shapeOf("home", measured)?.received).toBe(184_000);
    expect(shapeOf("vps", measured)?.received).toBe(782_000);
    const two = onlyOf(["home", "vps"], measured);
    expect(shapeOf("home", two)?.received).toBe(0);
  });

  test("limits a way that is slower than both lines, as by a relay, to what it carries", () => {
    const relayed = withMeasured(measured, [{ from: "home", to: "far", mbit: 5 }], now);
    expect(shapeOf("home", relayed)?.members.get("far")).toBe(4_600);
    expect(shapeOf("home", relayed)?.members.get("vps")).toBe(36_800);
  });

  test("leaves alone what the owner has said, and the owner's word replaces it", () => {
    const given = withGiven(measured, "home", { up: 50, down: 250, time: now.time, router: null });
    expect(shapeOf("home", given)?.members.get("vps")).toBe(46_000);
    expect(shapeOf("vps", given)?.members.get("home")).toBe(230_000);
    const again = withMeasured(given, [{ from: "home", to: "vps", mbit: 30 }], now);
    expect(again.lines.home).toMatchObject({ up: 50, how: "given" });
  });
});

test("a host of which nothing is known has no shape", () => {
  expect(shapeOf("new", measured)).toBeUndefined();
});

test("hosts that are no nodes any more are forgotten", () => {
  const left: Uplinks = onlyOf(["home", "vps"], measured);
  expect(Object.keys(left.lines)).toEqual(["home", "vps"]);
  expect(left.ways).toHaveLength(2);
});

describe("a rate that somebody types", () => {
  test.each([
    ["40mbit", 40],
    ["1.5gbit", 1500],
    ["2500KBIT", 2.5],
  ])("%s", (text, mbit) => {
    expect(rateFlag.parse(text)).toBeCloseTo(mbit);
  });

  test.each(["0mbit", "0", "40", "-4mbit", "40mbyte", "999gbit", "900kbit", "40 mb/s", ""])(
    "%p is refused",
    (text) => {
      expect(rateFlag.safeParse(text).success).toBe(false);
    },
  );
});

test("rates are said as people say them", () => {
  expect([1, 9.44, 36.4, 940, 1200].map(formatRate)).toEqual([
    "1 Mbit/s",
    "9.4 Mbit/s",
    "36 Mbit/s",
    "940 Mbit/s",
    "1.2 Gbit/s",
  ]);
});
