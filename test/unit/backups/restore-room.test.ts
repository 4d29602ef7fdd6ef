/** A guest counts as protected only if its restore fits beside those that the failover makes before it. */

import { expect, test } from "bun:test";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { Owner } from "../directories/owner.ts";
import { failover } from "../failover/on-simulator.ts";
import { dashboardOn } from "../health/figures/stories.ts";
import { passNight } from "../setup/home-story.ts";
import { container, copiesOn, LOCAL, loadPair, PAIR, setUpBackups, thinOn } from "./pair.ts";

const storages = LOCAL + thinOn("pve2");

async function leftByFailover(sim: Simulator) {
  await sim.crash("pve1");
  return (await sim.run("pve2", failover())).left;
}

test("the reports name the guest that a failover leaves off because the restores do not fit together", () =>
  simulate(PAIR, async (sim) => {
    const guests = { 100: container("100", 60), 101: container("101", 60, "startup: order=1\n") };
    await loadPair(sim, { storages, guests, away: { local: [200, 4], "local-lvm": [100] } });
    await setUpBackups(sim);
    await passNight(sim);
    const owner = new Owner(sim);
    await owner.settle();
    const why = "the guests that are restored before it leave only 43 GB";
    const status = await owner.type("status");
    expect(status).toContain("1 of 2");
    for (const command of ["status", "replicate", "doctor"]) expect(await owner.type(command)).toContain(why);
    const { findings } = (await dashboardOn(sim, "pve2")).view;
    expect(findings.filter(({ what }) => what.includes(why))).toMatchObject([
      { id: "guest-cannot-start", level: "danger" },
    ]);
    expect(await leftByFailover(sim)).toEqual([{ guest: "100", why: expect.stringContaining(why) }]);
  }));

test("the archive that a copy replaces does not keep the room that a failover needs", () =>
  simulate(PAIR, async (sim) => {
    const guests = { 100: container("100", 30), 101: container("101", 30) };
    await loadPair(sim, { storages, guests, away: { local: [10, 4], "local-lvm": [100] } });
    await setUpBackups(sim);
    await passNight(sim);
    await passNight(sim);
    const copies = copiesOn(sim, "pve2");
    expect(await leftByFailover(sim)).toEqual([]);
    expect(copies).toHaveLength(2);
  }));
