import { expect, test } from "bun:test";
import { DAILY_CHANGES_STATE } from "../../../../src/state/records/unusual-changes.ts";
import { RESTORE_POINTS } from "../../../../src/state/settings/keys.ts";
import { pointName } from "../../../../src/storage-tools/zfs/names.ts";
import {
  alertsOf,
  failedWrites,
  fillOfPool,
  livedInPair,
  overwrite,
  passDays,
  peakFill,
  sentBytes,
  setPoolSize,
} from "../../../sim/churn.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { failover } from "../../failover/on-simulator.ts";
import { remove, replicate } from "../../replication/simulated.ts";
import { dataOf, restoring } from "../with-points.ts";
import { diskOf, isCurrent, live, PAIR, pointsOn, QUIET } from "./lived-in.ts";
import { byHand, days, pointsOf, set, timer, withSchedule } from "./on-simulator.ts";

const OTHERS = { 101: 0.02, 102: 0.02 };

const alertsAbout = (sim: Simulator, text: string) => alertsOf(sim).filter((one) => one.includes(text));

test.each<[string, (sim: Simulator) => unknown]>([
  ["frees space", (sim) => setPoolSize(sim.node("pve2"), 170e9)],
  [
    "replaces the replica",
    async (sim) => {
      await sim.run("pve1", remove({ guests: ["101"] }));
      await sim.run("pve1", restoring("scheduled", { guest: "101", action: "delete" }));
      await sim.run("pve1", replicate({ guests: ["101"], limitMbit: 1000 }));
    },
  ],
])("a catch-up that does not fit is not sent, and continues when the owner %s", (_, follow) =>
  livedInPair({ ...PAIR, poolBytes: [300e9, 125e9] }, async (sim) => {
    await live(sim, 2, QUIET);
    await sim.crash("pve2");
    await passDays(sim, 30, () => [overwrite(sim, "100", 0.05), overwrite(sim, "101", 0.2)], {
      periodMinutes: 3 * 1_440,
    });
    const before = sentBytes(sim, "pve1");
    await sim.boot("pve2");
    await passDays(sim, 1, undefined, { periodMinutes: 60 });
    expect(["100", "101", "102"].map((id) => isCurrent(sim, id))).toEqual([true, false, true]);
    expect(sentBytes(sim, "pve1") - before).toBeLessThan(30e9);
    expect(peakFill(sim, "pve2")).toBeLessThan(0.95);
    expect(alertsAbout(sim, "do not fit")).toEqual([expect.stringContaining("free up space on pve2")]);
    await follow(sim);
    await live(sim, 0.5, QUIET);
    expect(await live(sim, 1, QUIET)).toBe(0);
  }),
);

/** Encrypts guest 100 within some hours, after a quiet week. */
async function attack(sim: Simulator) {
  await live(sim, 8, QUIET);
  for (let step = 0; step < 10; step++) {
    overwrite(sim, "100", 0.1, { from: step / 10, within: (step + 1) / 10 });
    await passDays(sim, 1 / 24, undefined, { periodMinutes: 60 });
  }
}

function dataAt(sim: Simulator, node: string, point: string | undefined) {
  return diskOf(sim, node, "100").snapshots.find((one) => pointName(one) === point)?.data;
}

/** The point that the alert names. */
function keptPoint(sim: Simulator): string {
  const [alert = ""] = alertsAbout(sim, "unusually much");
  return /tailmox restore 100 (auto-[\d-]+) --delete/.exec(alert)?.[1] ?? `no point in ${alertsOf(sim)}`;
}

const SMALL_TARGET = { ...PAIR, poolBytes: [200e9, 140e9] } as const;

test("an encrypted guest waits for its owner, and after the restore a failover starts the clean data", () =>
  livedInPair(SMALL_TARGET, async (sim) => {
    await attack(sim);
    const encrypted = new Set(dataOf(sim).flat());
    await live(sim, 1, OTHERS);
    expect(await live(sim, 3, OTHERS)).toBe(0);
    const point = keptPoint(sim);
    const clean = dataAt(sim, "pve2", point) ?? [];
    expect([clean.length > 99, clean.filter((one) => one.startsWith("block") && encrypted.has(one))]).toEqual(
      [true, []],
    );
    await sim.run("pve1", restoring(point));
    await live(sim, 1, OTHERS);
    expect(await live(sim, 1, { ...OTHERS, 100: 0 })).toBe(0);
    await sim.crash("pve1");
    await sim.run("pve2", failover({ acceptRisks: ["alone"] }));
    expect(dataOf(sim)).toEqual([clean]);
  }));

test("the owner accepts an unusual change by deleting the point from before it", () =>
  livedInPair(SMALL_TARGET, async (sim) => {
    await attack(sim);
    await live(sim, 1, OTHERS);
    expect(isCurrent(sim, "100")).toBe(false);
    await sim.run("pve1", restoring(keptPoint(sim), { action: "delete" }));
    await live(sim, 1, QUIET);
    expect(await live(sim, 2, QUIET)).toBe(0);
    expect(peakFill(sim, "pve2")).toBeLessThan(0.99);
  }));

test("without an answer, the old version gives way after eight days", () =>
  livedInPair(SMALL_TARGET, async (sim) => {
    await attack(sim);
    await live(sim, 7, OTHERS);
    expect([isCurrent(sim, "100"), pointsOn(sim, "pve2", "100")]).toEqual([
      false,
      expect.arrayContaining([keptPoint(sim)]),
    ]);
    await live(sim, 3, OTHERS);
    expect(await live(sim, 2, QUIET)).toBe(0);
  }));

test.each([0, 0.5])(
  "an attack that fills the target only on its second day does not displace the clean point (begun after %d days)",
  (offset) =>
    livedInPair({ storage: "zfs", guests: [70e9], poolBytes: [250e9, 105e9] }, async (sim) => {
      await passDays(sim, 4 + offset, () => overwrite(sim, "100", 0.005));
      const clean = pointsOn(sim, "pve2", "100");
      for (let step = 0; step < 12; step++) {
        overwrite(sim, "100", 0.05, { from: step / 20, within: (step + 1) / 20 });
        // The timer has to see the change before the job's next run.
        await passDays(sim, 0.25, undefined, { periodMinutes: 180 });
      }
      expect(clean).toContain(keptPoint(sim));
      expect(pointsOn(sim, "pve2", "100")).toContain(keptPoint(sim));
    }),
);

test("where both fit, the clean point outlasts a short retention, and nobody is asked", () =>
  livedInPair({ ...PAIR, poolBytes: 200e9, settings: { "restore-points": "keep-daily=2" } }, async (sim) => {
    await attack(sim);
    const [point] = pointsOn(sim, "pve2", "100");
    expect(await live(sim, 6, QUIET)).toBe(0);
    expect([pointsOn(sim, "pve2", "100"), alertsOf(sim)]).toEqual([
      [point, expect.any(String), expect.any(String)],
      [],
    ]);
    await live(sim, 5, QUIET);
    expect(pointsOn(sim, "pve2", "100")).toHaveLength(2);
  }));

/** Home cannot keep the point from before the attack. Returns that point and the alert. */
async function leaveToReplica(sim: Simulator) {
  await attack(sim);
  await live(sim, 1, OTHERS);
  expect(await live(sim, 2, OTHERS)).toBe(0);
  const [alert = ""] = alertsAbout(sim, "for which pve1 has no room");
  const point = /auto-[\d-]+/.exec(alert)?.[0] ?? "";
  expect(["pve1", "pve2"].map((node) => pointsOn(sim, node, "100").includes(point))).toEqual([false, true]);
  expect([failedWrites(sim, "pve1"), fillOfPool(sim, "pve1") < 0.9]).toEqual([0, true]);
  return { alert, point };
}

const SMALL_HOME = { ...PAIR, poolBytes: [132e9, 200e9] } as const;

test("a home that has to give up the clean point leaves it on the replica, until the owner runs the job", () =>
  livedInPair(SMALL_HOME, async (sim) => {
    const { alert } = await leaveToReplica(sim);
    await byHand(sim, "pve1", ...(/pvesr schedule-now [\d-]+/.exec(alert)?.[0].split(" ") ?? []));
    await live(sim, 1, QUIET);
    expect(await live(sim, 2, QUIET)).toBe(0);
  }));

test("the clean point that only the replica has starts there as a second guest", () =>
  livedInPair(SMALL_HOME, async (sim) => {
    const { point, alert } = await leaveToReplica(sim);
    const clean = dataAt(sim, "pve2", point) ?? [];
    expect(alert).toContain(`tailmox restore 100 ${point} --as NEWID`);
    await sim.run("pve1", restoring(point, { as: "900" }));
    expect([sim.runningOn("900"), dataOf(sim, "900")]).toEqual([["pve2"], [clean]]);
  }));

test("points give way on both nodes although no new ones are taken", () =>
  livedInPair(PAIR, async (sim) => {
    await live(sim, 10, QUIET);
    await set(sim, RESTORE_POINTS, "off");
    expect(await live(sim, 15, QUIET)).toBe(0);
    expect([fillOfPool(sim, "pve1") < 0.91, peakFill(sim, "pve2") < 0.92]).toEqual([true, true]);
  }));

test("a damaged record of the daily changes is reported, and stops no point", () =>
  withSchedule("keep-daily=3", async (sim) => {
    await timer(sim);
    sim.node("pve1").write(DAILY_CHANGES_STATE.path, "{");
    await days(sim, 1);
    const problems = await timer(sim);
    expect(problems).toMatchObject([
      { id: "restore-point-upkeep", fix: expect.stringContaining(`rm ${DAILY_CHANGES_STATE.path}`) },
    ]);
    expect(pointsOf(sim)).toHaveLength(2);
    sim.node("pve1").write(DAILY_CHANGES_STATE.path, undefined);
    expect(await timer(sim)).toEqual([]);
  }));
