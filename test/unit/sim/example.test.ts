import { expect, test } from "bun:test";
import { failOver } from "../../../src/guests/failover/failover.ts";
import { killAtEachChange, simulate } from "../../sim/simulator.ts";

const options = {
  node: "pve1",
  guests: [],
  all: false,
  acceptRisks: [],
  command: "failover",
  yes: true,
  dryRun: false,
};

test("a failover starts the guest from its replica, and saves its last writes when the node returns", () =>
  simulate({ nodes: 3 }, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    const [unreplicated] = sim.write("100");
    await sim.crash("pve1");

    await sim.run("pve2", (cluster, ui) => failOver(cluster.here, options, ui));
    expect(sim.runningOn("100")).toEqual(["pve2"]);

    await sim.boot("pve1");
    await sim.wait(120_000);
    expect(sim.whereIs(unreplicated)).toEqual([expect.stringMatching(/^pve2:kept-100-/)]);
  }));

test("a failover that is killed after any change is completed by a second run", async () => {
  const kills = await killAtEachChange({ nodes: 3 }, async (sim, interrupted) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    await sim.crash("pve1");

    await interrupted("pve2", (cluster, ui) => failOver(cluster.here, options, ui));
    await sim.run("pve2", (cluster, ui) => failOver(cluster.here, options, ui));

    expect(sim.runningOn("100")).toEqual(["pve2"]);
  });
  expect(kills).toBeGreaterThan(10);
});
