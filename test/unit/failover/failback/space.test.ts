import { expect, test } from "bun:test";
import { failedWrites, livedInPair, overwrite, passDays, peakFill } from "../../../sim/churn.ts";
import { untilIdle } from "../../../sim/days.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { usageOf } from "../../../sim/thin-pools.ts";
import { limitUplinks } from "../../../sim/uplink.ts";
import { follow, wayOn } from "../../guests/follow-advice.ts";
import { dataOf } from "../../restore/with-points.ts";
import { failover } from "../on-simulator.ts";
import { failback } from "./simulated.ts";

const IDS = ["100", "101", "102", "103"];
const GUESTS = IDS.map(() => 24.5e9);
const TEN = Array.from({ length: 10 }, (_, index) => String(100 + index));

/** Home fails with unreplicated changes, which pin its old disks. It returns after the guests have rewritten this share. */
async function awayAndBack(sim: Simulator, share: number, ids = IDS) {
  await passDays(sim, 0.25);
  for (const id of ids) overwrite(sim, id, 0.01);
  await sim.crash("pve1");
  await sim.run("pve2", failover({ acceptRisks: ["alone"] }));
  for (const id of ids) expect(overwrite(sim, id, share)).toBe(true);
  await sim.wait(120_000);
  await sim.boot("pve1");
  await sim.wait(150_000);
  await untilIdle(sim);
  sim.output.length = 0;
  return ids.map((id) => dataOf(sim, id));
}

function expectHome(sim: Simulator, data: unknown[], ids = IDS): void {
  expect(ids.flatMap((id) => sim.runningOn(id))).toEqual(ids.map(() => "pve1"));
  expect(ids.map((id) => dataOf(sim, id))).toEqual(data as never);
  expect(peakFill(sim, "pve1")).toBeLessThan(0.945);
  expect(failedWrites(sim, "pve1")).toBe(0);
}

for (const storage of ["thin", "zfs"] as const) {
  test(`${storage}: ten guests that have rewritten 28 % fail back on top of their replicas`, () =>
    livedInPair({ storage, guests: TEN.map(() => 9.8e9) }, async (sim) => {
      const data = await awayAndBack(sim, 0.28, TEN);
      expect((await sim.run("pve1", failback())).left).toEqual([]);
      expectHome(sim, data, TEN);
      expect(sim.output.join("\n")).not.toContain("in full");
    }));

  test(`${storage}: a guest that does not fit beside the saved data stays, and follows once that is deleted`, () =>
    livedInPair({ storage, guests: GUESTS, poolBytes: [140e9, 200e9] }, async (sim) => {
      const data = await awayAndBack(sim, 0.4);
      const { guests, left } = await sim.run("pve1", failback());
      expect([guests.length, left.length]).toEqual([3, 1]);
      expect(left[0]?.why).toMatch(/on pve1 lacks [\d.]+ GB/);
      expect(left[0]?.fix).toMatch(/^permanently delete (9\.\d|10) GB of saved data/);
      await follow(sim, wayOn(left[0]?.fix ?? "", /of saved data/));
      // On ZFS, the sync that the deletion has scheduled frees the space.
      await sim.wait(90_000);
      expect((await sim.run("pve1", failback())).left).toEqual([]);
      expectHome(sim, data);
    }));
}

test("thin: a failback that was cut off does not count what has arrived twice", () =>
  livedInPair({ storage: "thin", guests: [98e9] }, async (sim) => {
    const data = await awayAndBack(sim, 0.28, ["100"]);
    limitUplinks(sim, 1_000);
    const first = sim.run("pve2", failback()).catch(() => undefined);
    while (usageOf(sim.node("pve1")).data < 0.85) await sim.wait(5_000);
    await sim.crash("pve1");
    await first;
    await sim.boot("pve1");
    await sim.wait(30_000);

    expect((await sim.run("pve2", failback())).left).toEqual([]);

    expectHome(sim, data, ["100"]);
  }));
