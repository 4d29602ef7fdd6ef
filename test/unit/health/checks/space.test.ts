import { expect, test } from "bun:test";
import { diagnose } from "../../../../src/health/diagnose.ts";
import type { InspectedNode } from "../../../../src/model/inspection/inspected.ts";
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
