import { expect, test } from "bun:test";
import { alertsOf, failedWrites, fillOfPool, livedInPair, peakFill } from "../../../../sim/churn.ts";
import { live, PAIR, pointsOn, QUIET } from "./lived-in.ts";

const DAYS = process.env.TAILMOX_FAULTS ? 365 : 40;
const TIMEOUT_MS = DAYS * 10_000;

test(
  "pools that are 70 % full keep replicating, with as much history as fits",
  () =>
    livedInPair(PAIR, async (sim) => {
      expect([await live(sim, DAYS, QUIET), alertsOf(sim)]).toEqual([0, []]);
      for (const node of ["pve1", "pve2"]) {
        expect(peakFill(sim, node)).toBeLessThan(0.9);
        expect(fillOfPool(sim, node)).toBeGreaterThan(0.78);
        for (const id of Object.keys(QUIET)) expect(pointsOn(sim, node, id).length).toBeGreaterThan(5);
      }
    }),
  TIMEOUT_MS,
);

test(
  "a camera recorder costs the quiet guests neither their replicas nor their history",
  () =>
    livedInPair(PAIR, async (sim) => {
      expect([await live(sim, DAYS, { ...QUIET, 100: 0.5 }), alertsOf(sim)]).toEqual([0, []]);
      for (const id of ["101", "102"]) expect(pointsOn(sim, "pve2", id).length).toBeGreaterThan(4);
      expect(failedWrites(sim, "pve1")).toBe(0);
    }),
  TIMEOUT_MS,
);

test(
  "three weeks without the other site do not fill home, and heal unattended",
  () =>
    livedInPair(PAIR, async (sim) => {
      await live(sim, 10, QUIET);
      await sim.crash("pve2");
      await live(sim, 21, QUIET);
      await sim.boot("pve2");
      await live(sim, 2, QUIET);
      const { length } = alertsOf(sim);
      expect([await live(sim, DAYS - 33, QUIET), alertsOf(sim).slice(length)]).toEqual([0, []]);
      expect([failedWrites(sim, "pve1"), peakFill(sim, "pve2") < 0.95]).toEqual([0, true]);
      expect(pointsOn(sim, "pve2", "101").length).toBeGreaterThan(4);
    }),
  TIMEOUT_MS,
);
