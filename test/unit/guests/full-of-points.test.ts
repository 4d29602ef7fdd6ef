import { expect, test } from "bun:test";
import {
  addLivedInGuest,
  fillOfPool,
  livedInPair,
  overwrite,
  passDays,
  peakFill,
  setPoolSize,
} from "../../sim/churn.ts";
import { untilIdle } from "../../sim/days.ts";
import { addBackupStorage, backUp } from "../../sim/programs/backups.ts";
import type { Simulator } from "../../sim/simulator.ts";
import { Owner } from "../directories/owner.ts";
import { rehearse } from "../failover/backed-up.ts";
import { failover } from "../failover/on-simulator.ts";
import { statusOn } from "../health/figures/stories.ts";
import { dataOf, pointsOf, restoring } from "../restore/with-points.ts";
import { refusalOf } from "./follow-advice.ts";

/* Restore points keep a healthy pool near 85 %, which must refuse nothing that would fit without them. */

/** The guest's data takes 30 % of both pools, and its points fill them up. */
function withHistory(storage: "thin" | "zfs", story: (sim: Simulator) => Promise<void>) {
  return livedInPair({ storage, guests: [42e9], syncMinutes: 720 }, async (sim) => {
    await passDays(sim, 8, () => overwrite(sim, "100", 0.14));
    expect(fillOfPool(sim, "pve2")).toBeGreaterThan(0.78);
    await story(sim);
  });
}

for (const storage of ["thin", "zfs"] as const) {
  const it = (title: string, story: (sim: Simulator) => Promise<void>) =>
    test(`${storage}: ${title}`, () => withHistory(storage, story));

  it("a test failover runs, and a new guest gets its replica unattended", async (sim) => {
    expect((await sim.run("pve2", rehearse()))?.guests).toMatchObject([{ guest: "100", ok: true }]);
    await addLivedInGuest(sim, "101", 10e9);
    for (let round = 0; round < 3; round++) {
      await sim.applySettings();
      await sim.wait(60_000);
      await untilIdle(sim);
    }
    const data = dataOf(sim, "101");
    await sim.crash("pve1");
    await sim.run("pve2", failover({ acceptRisks: ["alone"] }));
    expect([sim.runningOn("101"), dataOf(sim, "101")]).toEqual([["pve2"], data]);
    expect(peakFill(sim, "pve2")).toBeLessThan(0.905);
  });

  it("points give way to a failover from a backup, but not to its test", async (sim) => {
    addBackupStorage(sim);
    await sim.addGuest("101");
    await withLargeDisk(sim);
    backUp(sim, "101");
    const restoreTo = storage === "thin" ? "local-lvm" : "local-zfs";
    const before = fillOfPool(sim, "pve2");
    const { fix } = await refusalOf(sim.run("pve2", rehearse({ guests: ["101"], restoreTo })));
    expect([fix, fillOfPool(sim, "pve2")]).toEqual([expect.stringContaining("disk-space"), before]);
    await sim.crash("pve1");
    await sim.run("pve2", failover({ acceptRisks: ["alone"], restoreTo }));
    expect(sim.runningOn("101")).toEqual(["pve2"]);
    expect(sim.output.join("\n")).toMatch(/To make room, .* on pve2 gives up \d+ restore point/);
    expect(fillOfPool(sim, "pve2")).toBeLessThan(before - 0.1);
  });

  it("points give way to restores that fit only one at a time, and status counts on that", async (sim) => {
    addBackupStorage(sim).freeBytes = 0;
    await new Owner(sim).type("config set served-by.vault parents");
    for (const id of ["101", "102"]) {
      await sim.addGuest(id);
      await withLargeDisk(sim, id, "18G");
      backUp(sim, id);
    }
    await sim.applySettings();
    expect((await statusOn(sim, "pve2")).text).toContain("3 of 3 guests can start");
    await sim.crash("pve1");
    expect((await sim.run("pve2", failover({ acceptRisks: ["alone"] }))).left).toEqual([]);
    expect(sim.output.join("\n")).toMatch(/To make room, .* on pve2 gives up \d+ restore point/);
  });

  test(`${storage}: no clone starts in a pool in which its writes could stop the guests`, () =>
    livedInPair({ storage, guests: [42e9] }, async (sim) => {
      setPoolSize(sim.node("pve2"), 46e9);
      const { code, message } = await refusalOf(sim.run("pve2", rehearse()));
      expect([code, message]).toEqual(["E_COPY_ROOM", expect.stringMatching(/on pve2 lacks \d+ MB/)]);
      setPoolSize(sim.node("pve2"), 47e9);
      expect((await sim.run("pve2", rehearse()))?.guests).toMatchObject([{ guest: "100", ok: true }]);
    }));

  it("points give way to the restore of a backup", async (sim) => {
    addBackupStorage(sim);
    backUp(sim, "100");
    const saved = dataOf(sim);
    sim.write("100");
    const backup = (await pointsOf(sim)).find(({ kind }) => kind === "backup");
    await sim.run("pve1", restoring(backup?.name));
    expect([sim.runningOn("100"), dataOf(sim)]).toEqual([["pve1"], saved]);
    expect(peakFill(sim, "pve1")).toBeLessThan(0.945);
  });
}

/** The disk of the guest is almost empty, but larger than the free space. */
async function withLargeDisk(sim: Simulator, id = "101", size = "45G"): Promise<void> {
  const node = sim.node("pve1");
  const path = node.db.guests.get(id)?.path ?? "";
  node.write(path, `tags: tailmox-no-replica\n${node.read(path)?.replace("size=1G", `size=${size}`)}`);
}
