import { describe, expect, test } from "bun:test";
import { failEachCommand } from "../../sim/fail-each.ts";
import { freezeServices, HA_RESOURCES } from "../../sim/programs/ha.ts";
import type { Simulator } from "../../sim/simulator.ts";
import { backedUp, expectNoLeftovers, LAYOUT, openDisks } from "../failover/backed-up.ts";
import { disabledJobs, failover, records } from "../failover/on-simulator.ts";
import { migrate, prepare, stateOf } from "../migrate/simulated.ts";
import {
  DISK,
  diskOn,
  jobsText,
  remove,
  replicate,
  until,
  untilSynced,
  writeOnTarget,
} from "../replication/simulated.ts";

/** The command also fails if it returns guests that it has left behind. */
async function failsOver(sim: Simulator, disturbed: (work: () => Promise<unknown>) => Promise<boolean>) {
  const run = () => sim.run("pve2", failover({ acceptRisks: ["alone"] }));
  let isDone = false;
  await disturbed(async () => {
    isDone = (await run()).left.length === 0;
  });
  if (!isDone) expect((await run()).left).toEqual([]);
  expect(sim.runningOn("100")).toEqual(["pve2"]);
}

async function expectSaved(sim: Simulator, write: string | undefined): Promise<void> {
  await until(() => records(sim).length > 0 && records(sim).every(({ stage }) => stage === "kept"));
  // The comparison on the failed node may release its last hold a moment later.
  await sim.wait(20_000);
  await sim.runJob("100-0");
  expect(sim.whereIs(write)).toEqual([expect.stringMatching(/^pve2:kept-100-/)]);
  expect([sim.runningOn("100"), disabledJobs(sim)]).toEqual([["pve2"], []]);
}

describe("whichever command fails,", () => {
  test.each([
    ["without quorum", 2, false],
    ["of a guest that HA has frozen", 3, true],
  ])("a failover %s finishes and loses no write", (_, nodes, ha) =>
    failEachCommand({ nodes }, async (sim, disturbed) => {
      await sim.addGuest("100", { replicas: ["pve2"], ha });
      const [write] = sim.write("100");
      if (ha) freezeServices(sim.node("pve1"));
      await sim.crash("pve1");
      await failsOver(sim, disturbed);
      expect(disabledJobs(sim)).toEqual(["100-0"]);
      if (ha) expect(sim.node("pve2").read(HA_RESOURCES)).toContain("state started");
      await sim.boot("pve1");
      await expectSaved(sim, write);
    }),
  );

  test("a failover from a backup finishes and leaves nothing behind", () =>
    failEachCommand(LAYOUT, async (sim, disturbed) => {
      const { saved } = await backedUp(sim);
      await sim.crash("pve1");
      await failsOver(sim, disturbed);
      expect(openDisks(sim)).toEqual([saved]);
      expectNoLeftovers(sim);
    }));

  test("a guest on shared storage is not failed over while its node runs", () =>
    failEachCommand({}, async (sim, disturbed) => {
      await sim.addGuest("100", { disks: ["shared"] });
      await disturbed(() => sim.run("pve2", failover()));
      await sim.partition("pve1");
      await disturbed(() => sim.run("pve2", failover()));
      expect(sim.runningOn("100")).toEqual(["pve1"]);
    }));

  test("the services stop the old instance and save its unreplicated data", () =>
    failEachCommand(LAYOUT, async (sim, disturbed) => {
      await sim.addGuest("100", { replicas: ["pve2"] });
      await sim.partition("pve1");
      await sim.run("pve2", failover());
      const [old, current] = sim.write("100");
      await disturbed(() => sim.partition().then(() => sim.wait(30_000)));
      // A migration would run the job even while it is disabled, and only the holds stop it.
      if (sim.runningOn("100").length === 1) await sim.runJob("100-0").catch(() => undefined);
      await expectSaved(sim, old);
      expect(diskOn(sim, "pve1").data).toContain(current ?? "");
    }));

  test.each([
    ["a VM", {}],
    ["a container", { kind: "ct" }],
    ["a container of HA", { kind: "ct", ha: true }],
  ] as const)("the migration of %s finishes", (_, spec) =>
    failEachCommand({}, async (sim, disturbed) => {
      await prepare(sim, spec);
      const [write = ""] = sim.write("100");
      if (!(await disturbed(() => migrate(sim)))) await sim.wait(30_000).then(() => migrate(sim));
      expect(stateOf(sim)).toBe("running on pve2");
      expect(openDisks(sim)).toEqual([write]);
      expect(disabledJobs(sim)).toEqual([]);
    }),
  );

  test("replicate ends with a replica and a job that works", () =>
    failEachCommand(LAYOUT, async (sim, disturbed) => {
      await sim.addGuest("100");
      const [write = ""] = sim.write("100");
      const run = () => sim.run("pve2", replicate());
      if (!(await disturbed(() => run().then(() => sim.wait(30_000))))) await run();
      await untilSynced(sim);
      expect(diskOn(sim, "pve2").data).toContain(write);
      expect([jobsText(sim).match(/^local: .*/gm), disabledJobs(sim)]).toEqual([["local: 100-0"], []]);
      await sim.runJob("100-0");
    }));

  test("replicate does not overwrite another disk of the same name", () =>
    failEachCommand(LAYOUT, async (sim, disturbed) => {
      await sim.addGuest("100");
      sim.node("pve2").volumes.set(DISK, { data: ["foreign"], snapshots: [] });
      expect(await disturbed(() => sim.run("pve1", replicate()))).toBe(false);
      expect([diskOn(sim, "pve2").data, jobsText(sim)]).toEqual([["foreign"], ""]);
    }));

  test("the removal of a replica finishes and keeps the guest's disk", () =>
    failEachCommand(LAYOUT, async (sim, disturbed) => {
      await sim.addGuest("100", { replicas: ["pve2"] });
      const [write] = sim.write("100");
      const run = () => sim.run("pve1", remove());
      if (!(await disturbed(run))) await run();
      expect([sim.node("pve2").volumes.size, jobsText(sim)]).toEqual([0, ""]);
      expect(diskOn(sim, "pve1")).toMatchObject({ data: ["empty", write], snapshots: [] });
    }));

  test("the removal of a replica keeps data that exists only there", () =>
    failEachCommand(LAYOUT, async (sim, disturbed) => {
      await sim.addGuest("100", { replicas: ["pve2"] });
      const write = writeOnTarget(sim);
      await disturbed(() => sim.run("pve1", remove()));
      expect(sim.whereIs(write)).toHaveLength(1);
    }));
});
