import { expect, test } from "bun:test";
import {
  alertsOf,
  failedWrites,
  fillOfPool,
  livedInPair,
  overwrite,
  passDays,
  peakFill,
  sentBytes,
} from "../../../sim/churn.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { failback } from "../../failover/failback/simulated.ts";
import { failover } from "../../failover/on-simulator.ts";
import { migration } from "../../migrate/simulated.ts";
import { isCurrent, live, liveLong, PAIR, pointsOn, QUIET } from "./lived-in.ts";

const DAYS = process.env.TAILMOX_FAULTS ? 365 : 40;

test("pools that are 70 % full keep replicating, with as much history as fits", () =>
  livedInPair(PAIR, async (sim) => {
    expect([await liveLong(sim, DAYS, QUIET), alertsOf(sim)]).toEqual([0, []]);
    for (const node of ["pve1", "pve2"]) {
      expect(peakFill(sim, node)).toBeLessThan(0.9);
      expect(fillOfPool(sim, node)).toBeGreaterThan(0.78);
      for (const id of Object.keys(QUIET)) expect(pointsOn(sim, node, id).length).toBeGreaterThan(5);
    }
  }));

test("a camera recorder costs the quiet guests neither their replicas nor their history", () =>
  livedInPair(PAIR, async (sim) => {
    expect([await liveLong(sim, DAYS, { ...QUIET, 100: 0.5 }), alertsOf(sim)]).toEqual([0, []]);
    for (const id of ["101", "102"]) expect(pointsOn(sim, "pve2", id).length).toBeGreaterThan(4);
    expect(failedWrites(sim, "pve1")).toBe(0);
  }));

test("three weeks without the other site do not fill home, and heal unattended", () =>
  livedInPair(PAIR, async (sim) => {
    await live(sim, 10, QUIET);
    await sim.crash("pve2");
    await live(sim, 21, QUIET);
    await sim.boot("pve2");
    await live(sim, 2, QUIET);
    const { length } = alertsOf(sim);
    expect([await liveLong(sim, DAYS - 33, QUIET), alertsOf(sim).slice(length)]).toEqual([0, []]);
    expect([failedWrites(sim, "pve1"), peakFill(sim, "pve2") < 0.95]).toEqual([0, true]);
    expect(pointsOn(sim, "pve2", "101").length).toBeGreaterThan(4);
  }));

const work = (sim: Simulator, days: number, ids: readonly string[]) =>
  passDays(sim, days, () => ids.map((id) => overwrite(sim, id, 0.01)));

test("the points from before a failover give way to guests that run at the other site for three weeks", () =>
  livedInPair(PAIR, async (sim) => {
    await live(sim, 14, QUIET);
    await sim.crash("pve1");
    await sim.run("pve2", failover({ acceptRisks: ["alone"] }));
    await work(sim, 21, Object.keys(QUIET));
    expect([failedWrites(sim, "pve2"), peakFill(sim, "pve2") < 0.95]).toEqual([0, true]);
    await sim.boot("pve1");
    await live(sim, 2, QUIET);
    await sim.run("pve2", failback());
    await live(sim, 1, QUIET);
    for (const id of Object.keys(QUIET))
      expect([sim.runningOn(id), isCurrent(sim, id)]).toEqual([["pve1"], true]);
    expect(failedWrites(sim, "pve1")).toBe(0);
  }));

test.each([
  ["catches up", 0.018, true],
  ["sends nothing that does not fit", 0.025, false],
])(
  "a node without quorum gives up its own and its replicas' points for its guest, and then %s",
  (_, share, fits) =>
    livedInPair(PAIR, async (sim) => {
      await sim.run("pve1", (cluster) => migration(cluster, { guests: ["101"], target: "pve2" }));
      await live(sim, 14, QUIET);
      await sim.crash("pve1");
      await passDays(sim, 21, () => overwrite(sim, "101", share));
      expect([failedWrites(sim, "pve2"), peakFill(sim, "pve2") < 0.95]).toEqual([0, true]);
      expect(alertsOf(sim).join()).toContain("the sync snapshots in rpool grew");
      const sent = sentBytes(sim, "pve2");
      await sim.boot("pve1");
      await live(sim, 3, QUIET);
      expect([isCurrent(sim, "101"), sentBytes(sim, "pve2") > sent]).toEqual([fits, fits]);
      expect([await live(sim, 2, { 100: 0.02, 102: 0.02 }), peakFill(sim, "pve1") < 0.95]).toEqual([0, true]);
    }),
);
