import { expect, test } from "bun:test";
import { alertsOf, livedInPair, passDays, peakFill, printFigures, sentBytes } from "../../../sim/churn.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { dataOn, keepUp, replicaOf, rewrite } from "./lived-in.ts";

/** Without a limit, the default retention would fill these pools in the fourth week. */
const DAYS = process.env.TAILMOX_FAULTS ? 365 : 35;
/** They fill 70 % of a pool. */
const HOME = { storage: "thin", guests: [58e9, 30e9, 10e9] } as const;
const USUAL = { 100: 0.02, 101: 0.02, 102: 0.02 };

function expectWell(sim: Simulator): void {
  for (const id of Object.keys(USUAL))
    expect(replicaOf(sim, id)?.disks.map(({ lv }) => lv.data)).toEqual(dataOn(sim, id));
  for (const node of ["pve1", "pve2"]) expect(peakFill(sim, node)).toBeLessThan(0.9);
}

test("with 2 % of daily churn, no sync is missed, nothing is sent twice, and there is no alert", () =>
  livedInPair(HOME, async (sim) => {
    const before = sentBytes(sim, "pve1");
    const history = await keepUp(sim, DAYS, USUAL);
    printFigures(sim, history);
    expectWell(sim);
    expect(alertsOf(sim)).toEqual([]);
    for (const days of history) expect(days).toBeGreaterThan(5);
    expect(sentBytes(sim, "pve1") - before).toBeLessThan(1.1 * DAYS * 0.02 * 98e9);
  }));

test("a camera recorder costs the quiet guests neither a sync nor their history", () =>
  livedInPair(HOME, async (sim) => {
    const history = await keepUp(sim, DAYS, { ...USUAL, 101: 0.5 });
    printFigures(sim, history);
    expectWell(sim);
    expect(alertsOf(sim)).toEqual([]);
    for (const days of history.toSpliced(1, 1)) expect(days).toBeGreaterThan(3);
  }));

test("after three weeks without the other site, the replicas catch up by themselves", () =>
  livedInPair(HOME, async (sim) => {
    await keepUp(sim, 10, USUAL);
    await sim.crash("pve2");
    await passDays(sim, 21, () => rewrite(sim, USUAL));
    await sim.boot("pve2");
    await passDays(sim, 0.5, () => rewrite(sim, USUAL));
    const known = alertsOf(sim);
    printFigures(sim, await keepUp(sim, DAYS - 31, USUAL));
    expect(alertsOf(sim)).toEqual(known);
  }));
