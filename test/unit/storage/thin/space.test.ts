import { expect, test } from "bun:test";
import {
  addLivedInGuest,
  alertsOf,
  failedWrites,
  livedInPair,
  overwrite,
  passDays,
  sentBytes,
} from "../../../sim/churn.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { createLv } from "../../../sim/thin-pools.ts";
import { failover } from "../../failover/on-simulator.ts";
import { remove, replicate } from "../../replication/simulated.ts";
import { restoring } from "../../restore/with-points.ts";
import { type Churn, DAY_MS, dataOn, isCurrent, keepUp, pointsOf, rewrite } from "./lived-in.ts";

const it = (title: string, guests: readonly number[], story: (sim: Simulator) => Promise<void>) =>
  test(title, () => livedInPair({ storage: "thin", guests }, story));

const QUIET = { 100: 0.02, 101: 0.02 };

it(
  "a catch-up that does not fit is never sent, the other guest goes on, and the advice works",
  [88e9, 10e9],
  async (sim) => {
    await keepUp(sim, 2, QUIET);
    await sim.crash("pve2");
    await passDays(sim, 30, () => rewrite(sim, QUIET));
    await sim.boot("pve2");
    const before = sentBytes(sim, "pve1");
    await passDays(sim, 2, () => rewrite(sim, QUIET));
    expect(["100", "101"].map((id) => isCurrent(sim, id))).toEqual([false, true]);
    expect(sentBytes(sim, "pve1") - before).toBeLessThan(10e9);
    expect(alertsOf(sim).join()).toContain("tailmox replicate --remove 100 pve2; tailmox replicate 100 pve2");
    await sim.run("pve1", remove());
    await sim.run("pve1", replicate({ schedule: "*/6:00", limitMbit: undefined }));
    await passDays(sim, 0.5);
    await keepUp(sim, 1, QUIET);
  },
);

/** Guest 100 is encrypted within a day. Returns its points on pve2 that have none of that, oldest first. */
async function attack(sim: Simulator, before: Churn = QUIET) {
  await keepUp(sim, 4, before);
  const attackMs = sim.clock.now();
  let step = 0;
  await passDays(sim, 1, async () => {
    for (const end = step + 5; step < end; step++) {
      overwrite(sim, "100", 0.05, { from: step / 20, within: (step + 1) / 20 });
      await sim.wait(60_000);
    }
  });
  return () => pointsOf(sim, "100").filter(({ timeMs }) => timeMs <= attackMs);
}

async function expectFailoverTo(sim: Simulator, data: ReturnType<typeof dataOn>): Promise<void> {
  expect(dataOn(sim, "100")).toEqual(data);
  await passDays(sim, 1);
  await sim.crash("pve1");
  await sim.wait(600_000);
  await sim.run("pve2", failover({ all: true, acceptRisks: ["alone"] }));
  expect(dataOn(sim, "100", "pve2")).toEqual(data);
}

it(
  "a clean point outlasts an attack by a week, and a failover after its restore starts the clean data",
  [20e9, 78e9],
  async (sim) => {
    const cleanPoints = await attack(sim);
    await keepUp(sim, 7, { 101: 0.02 }, ["100", "101"]);
    const point = cleanPoints().at(-1);
    const data = point?.disks.map(({ lv }) => lv.data) ?? [];
    await sim.run("pve1", restoring(point?.name ?? "none"));
    await expectFailoverTo(sim, data);
  },
);

it(
  "an attack that takes five days, or one while the other site is off, leaves a clean point too",
  [20e9, 78e9],
  async (sim) => {
    await keepUp(sim, 4, QUIET);
    const encrypt = async (days: number) => {
      const [attackMs, steps] = [sim.clock.now(), 4 * days];
      let step = 0;
      await passDays(sim, days, () => {
        overwrite(sim, "100", 1 / steps, { from: step / steps, within: ++step / steps });
        rewrite(sim, { 101: 0.02 });
      });
      return attackMs;
    };
    const expectPointNear = async (attackMs: number) => {
      await keepUp(sim, 6, { 101: 0.02 }, ["100", "101"]);
      const ages = pointsOf(sim, "100").map(({ timeMs }) => (attackMs - timeMs) / DAY_MS);
      expect(ages.filter((days) => days >= 0 && days < 3)).not.toEqual([]);
    };
    await expectPointNear(await encrypt(5));
    await keepUp(sim, 5, QUIET);
    await sim.crash("pve2");
    const attackMs = await encrypt(2);
    await sim.boot("pve2");
    await passDays(sim, 0.25);
    await expectPointNear(attackMs);
  },
);

const LARGE = [34e9, 64e9];

it(
  "if both versions do not fit, the clean one stays, the owner is asked, and may let it go",
  LARGE,
  async (sim) => {
    const cleanPoints = await attack(sim);
    await keepUp(sim, 5, { 101: 0.02 });
    expect([isCurrent(sim, "100"), failedWrites(sim, "pve1")]).toEqual([false, 0]);
    const [, point] =
      /let the old version go: tailmox restore 100 (\S+) --delete/.exec(alertsOf(sim).join()) ?? [];
    expect(cleanPoints().map(({ name }) => name)).toContain(point ?? "");
    await sim.run("pve1", restoring(point, { action: "delete", acceptRisks: [] }));
    await passDays(sim, 0.5);
    await keepUp(sim, 1, QUIET);
  },
);

it(
  "an owner who does not answer loses the old version after eight days, and not the replication",
  LARGE,
  async (sim) => {
    const cleanPoints = await attack(sim);
    await keepUp(sim, 7, { 101: 0.02 });
    expect(cleanPoints()).not.toEqual([]);
    await passDays(sim, 2);
    await keepUp(sim, 1, QUIET);
  },
);

it("an unusual change does not become a usual one by waiting", LARGE, async (sim) => {
  // A week of such days would explain the whole change.
  const cleanPoints = await attack(sim, { ...QUIET, 100: 0.04 });
  await keepUp(sim, 7, { 101: 0.02 });
  expect([isCurrent(sim, "100"), cleanPoints().length > 0]).toEqual([false, true]);
});

test("with 40 volumes, old points leave LVM's list to new ones, and a new guest stops no other", () =>
  livedInPair({ storage: "thin", guests: [1e9, 1e9], syncMinutes: 360 }, async (sim) => {
    // These stand for the volumes and points of some 38 other disks.
    for (const node of sim.nodes) for (let at = 0; at < 300; at++) createLv(node, `pve/other-${at}`);
    await keepUp(sim, 9, QUIET);
    expect(pointsOf(sim, "100").length).toBeWithin(3, 7);
    for (const id of ["100", "101"])
      expect(sim.clock.now() - (pointsOf(sim, id).at(-1)?.timeMs ?? 0)).toBeLessThan(DAY_MS);
    for (let at = 0; at < 65; at++) createLv(sim.node("pve2"), `pve/more-${at}`);
    await addLivedInGuest(sim, "102", 1e9);
    await keepUp(sim, 2, QUIET);
    expect(alertsOf(sim)).toEqual([expect.stringMatching(/guest 102 .* pve on pve2 has too many volumes/)]);
  }));
