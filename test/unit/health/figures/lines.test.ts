import { expect, test } from "bun:test";
import { spaceLines } from "../../../../src/health/figures/lines.ts";
import type { PoolFigures } from "../../../../src/health/figures/schema.ts";

test.each([
  [{ unmeasured: 900e6 }, "What it holds has not been measured yet."],
  [
    { guests: 752e6, unmeasured: 148e6 },
    "It holds: guests 752 MB. Another 148 MB has not been measured yet.",
  ],
  [{ guests: 800e6, points: 100e6 }, "It holds: guests 800 MB, restore points 100 MB."],
])("a full pool with %j is described in sentences", (parts, expected) => {
  const pool: PoolFigures = {
    ...{ node: "pve1", pool: "pve/data", totalBytes: 1e9, freeBytes: 100e6, level: "danger" },
    parts: { guests: 0, replicas: 0, points: 0, saved: 0, archives: 0, unmeasured: 0, ...parts },
    ...{ largest: [], measured: null, bytesPerDay: null, fullInDays: null, trend: "no trend yet", days: [] },
  };
  expect(spaceLines({ pools: [pool], poolsUnknownOn: [] })[1]).toBe(`  ${expected}`);
});
