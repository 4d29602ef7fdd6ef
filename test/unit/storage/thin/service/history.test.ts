/* How restore points give way before a pool is in danger, and when its space is measured. */

import { expect, test } from "bun:test";
import { THIN_SAMPLES_STATE } from "../../../../../src/state/records/space-samples.ts";
import type { Simulator } from "../../../../sim/simulator.ts";
import { addThinStorage, fillThinPool, lvOn, thinPoolOn } from "../../../../sim/thin-pools.ts";
import { largeWrite } from "../../../../sim/world.ts";
import { namesOn, pointsOn, takePoint } from "../syncing.ts";
import { findings, MINUTE, withReplica } from "./simulated.ts";

const TIMES = ["0100", "0200", "0300", "0400", "0500"];

/** Each point alone has this part of the pool. The guest has so much more data that it does not count as busy. */
async function addPoints(sim: Simulator, each = 0.01): Promise<void> {
  const node = sim.node("pve1");
  const share = (name: string, part: number) => [largeWrite(name, part * thinPoolOn(node).dataBytes)];
  for (const time of TIMES) await takePoint(sim, time).then(() => sim.wait(1_000));
  for (const path of namesOn(sim, "pve1", /_auto-/)) lvOn(node, path).data = share(path, each);
  for (const path of namesOn(sim, "pve1", /^vm-100/)) lvOn(node, path).data = share("live", 0.7);
}

test.each([
  [0.86, true, 3, false],
  [0.935, false, 2, false],
  [0.935, true, 1, true],
])(
  "a pool that is %d full, with a running guest: %p, keeps the newest %i points, and reports a loss: %p",
  (data, running, count, isReported) =>
    withReplica({ running }, async (sim) => {
      await addPoints(sim);
      fillThinPool(sim.node("pve1"), { data });
      await sim.wait(3 * MINUTE);
      expect(pointsOn(sim, "pve1")).toEqual(TIMES.slice(-count));
      expect(JSON.stringify(await findings(sim, /thin|pool/)).includes("deleted restore points")).toBe(
        isReported,
      );
    }),
);

test("what has given way to the guests counts for the limit of the history too", () =>
  withReplica({}, async (sim) => {
    await addPoints(sim, 0.032);
    fillThinPool(sim.node("pve1"), { data: 0.905 });
    await sim.wait(MINUTE);
    expect(pointsOn(sim, "pve1")).toEqual(TIMES.slice(-3));
  }));

test("points that could give way cause no alert", () =>
  withReplica({}, async (sim) => {
    await addPoints(sim);
    fillThinPool(sim.node("pve1"), { data: 0.83 });
    await sim.wait(3 * MINUTE);
    expect([pointsOn(sim, "pve1"), await findings(sim, /thin|pool/)]).toEqual([TIMES, []]);
  }));

test("the points in another pool stay", () =>
  withReplica({}, async (sim) => {
    addThinStorage(sim, { id: "ssd", group: "ssd" });
    await sim.addGuest("200", { disks: ["ssd"], replicas: ["pve2"] });
    await addPoints(sim);
    const pool = thinPoolOn(sim.node("pve1"), "ssd/data");
    pool.otherData = 0.87 * pool.dataBytes;
    await sim.wait(3 * MINUTE);
    expect(pointsOn(sim, "pve1")).toEqual(TIMES);
  }));

test("for the metadata, whose gain cannot be measured, one point goes in each round", () =>
  withReplica({}, async (sim) => {
    await addPoints(sim);
    fillThinPool(sim.node("pve1"), { metadata: 0.86 });
    await sim.wait(MINUTE);
    expect(pointsOn(sim, "pve1")).toEqual(TIMES.slice(1));
  }));

test.each([
  [0.7, true],
  [0.91, false],
])("that a pool which is %d full is sampled, which delays deletions, is %p", (data, isSampled) =>
  withReplica({ running: false }, async (sim) => {
    fillThinPool(sim.node("pve1"), { data });
    const hasSample = () => sim.node("pve1").has(THIN_SAMPLES_STATE.path);
    await sim.wait(30 * MINUTE);
    expect(hasSample()).toBe(false);
    await sim.wait(35 * MINUTE);
    expect(hasSample()).toBe(isSampled);
  }),
);

test("a pool with a fault is not sampled until that has ended", () =>
  withReplica({ running: false }, async (sim) => {
    const node = sim.node("pve1");
    fillThinPool(node, { data: 0.7 });
    // The reservation is reported as a fault after half an hour.
    thinPoolOn(node).isReserved = true;
    const lines: string[] = [];
    await sim.wait(40 * MINUTE);
    sim.interceptors.push((line) => void lines.push(line));
    await sim.wait(25 * MINUTE);
    expect(lines.filter((line) => /^pve1: .*freed/.test(line))).toEqual([]);
    expect(node.has(THIN_SAMPLES_STATE.path)).toBe(false);
    thinPoolOn(node).isReserved = false;
    await sim.wait(65 * MINUTE);
    expect(node.has(THIN_SAMPLES_STATE.path)).toBe(true);
  }));
