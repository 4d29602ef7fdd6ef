import { expect, test } from "bun:test";
import { driver } from "../../../../../src/model/disks/disks.ts";
import { readSetup } from "../../../../../src/pve/guests/guest.ts";
import { readTimes } from "../../../../sim/programs/thin-streams.ts";
import { killAtSomeChanges, type Simulator } from "../../../../sim/simulator.ts";
import { lvOn } from "../../../../sim/thin-pools.ts";
import { errorOf, failing, failover, records } from "../../../guests/failover/on-simulator.ts";
import { addWritten, bootAndSave, expectSaved, it, JOB } from "../../../guests/failover/on-thin.ts";
import { add, expectCurrent, namesOn, owner, sync, THIN } from "./syncing.ts";

const verify = (sim: Simulator) =>
  sim.run("pve2", async (cluster) =>
    driver.verify(cluster, await readSetup(await cluster.config(), "100"), "pve2", async () => false),
  );

async function damage(sim: Simulator): Promise<void> {
  for (const path of namesOn(sim, "pve2")) {
    const volume = lvOn(sim.node("pve2"), path);
    volume.data = ["rot", ...volume.data.slice(1)];
  }
  expect(await verify(sim)).toBe("different");
}

it("a transfer that has built on a damaged replica does not resume", async (sim) => {
  await add(sim, { disks: ["local-lvm"] });
  for (let count = 0; count < 4; count++) sim.write("100");
  const repair = failing(sim, /^pve2: lvm.pl lvchange -an/);
  await errorOf(sim.run("pve1", sync()));
  repair();
  await damage(sim);
  await sim.runJob(JOB);
  expectCurrent(sim);
});

test(
  "the sync after a difference saves the replica once, wherever it is killed",
  () =>
    killAtSomeChanges(THIN, async (sim, interrupted) => {
      await add(sim, { disks: ["local-lvm"] });
      await damage(sim);
      await interrupted("pve1", sync());
      await sim.runJob(JOB);
      expectCurrent(sim);
      const kept = namesOn(sim, "pve2", /^kept/).map((path) => lvOn(sim.node("pve2"), path).data[0]);
      expect([kept, records(sim).length]).toEqual([["rot"], 1]);
    }),
  120_000,
);

it("a failover names the damage, the intact disks are saved, and the reverse sync is right", async (sim) => {
  const { unsynced } = await addWritten(sim);
  await owner(sim, "qm stop 100");
  await sim.runJob(JOB);
  await damage(sim);
  await sim.crash("pve1");
  await sim.run("pve2", failover());
  await bootAndSave(sim);
  await sim.runJob(JOB);
  expectCurrent(sim, "pve2", "pve1");
  expectSaved(sim, unsynced);
  expect(sim.output.join()).toContain("differed from its source");
});

it("a comparison may read for more than half an hour", async (sim) => {
  await add(sim, { disks: ["local-lvm"] });
  readTimes.set(sim, 35 * 60_000);
  expect(await verify(sim)).toBe("equal");
});
