import { expect, test } from "bun:test";
import { diagnoseCluster } from "../../../../src/health/doctor.ts";
import { HA_RESOURCES } from "../../../sim/programs/ha.ts";
import { killAtSomeChanges } from "../../../sim/simulator.ts";
import { disabledJobs, expectRefusal, failover } from "../../guests/failover/on-simulator.ts";
import { replicate } from "../../guests/replication/simulated.ts";
import { addHistory, it, restoring } from "../../guests/restore/with-points.ts";
import { BETWEEN_DISKS, killAt } from "./simulated.ts";

it("doctor reports only the restore that was killed between two disks", async (sim) => {
  await addHistory(sim);
  await killAt(sim, BETWEEN_DISKS, restoring("two"));
  await sim.wait(600_000);
  const { findings } = await sim.run("pve2", (cluster) => diagnoseCluster(cluster, 8_000));
  expect(findings.filter(({ guest }) => guest).map(({ id }) => id)).toEqual(["restore-unfinished"]);
  expect(findings.map(({ fix }) => fix).join()).not.toMatch(/unlock|pvesr/);
});

it("replicate does not copy disks from two different times", async (sim) => {
  await addHistory(sim);
  await killAt(sim, BETWEEN_DISKS, restoring("two"));
  await expectRefusal(sim, "E_COPY_GUEST", "pve1", replicate({ target: "pve3" }));
});

test("a failover gives back what the restore has paused, wherever that was killed", async () => {
  await killAtSomeChanges({}, async (sim, interrupted) => {
    await addHistory(sim, { ha: true, replicas: ["pve2", "pve3"] });
    await interrupted("pve1", restoring("two"));
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    await sim.wait(240_000);
    expect(sim.runningOn("100")).toHaveLength(1);
    expect(sim.node("pve2").read(HA_RESOURCES)).toContain("state started");
    await sim.boot("pve1");
    await sim.wait(180_000);
    expect(disabledJobs(sim)).toEqual([]);
  });
}, 240_000);
