import { expect, test } from "bun:test";
import { diagnoseCluster } from "../../../src/health/doctor.ts";
import { moveConfig } from "../../sim/programs/guests.ts";
import { simulate } from "../../sim/simulator.ts";

test("a guest on LVM-thin that was moved to a node without its replica is led back to its disks", () =>
  simulate({ nodes: 2, storage: "thin" }, async (sim) => {
    await sim.addGuest("100", { running: false });
    // Only the nodes of a job list their logical volumes.
    await sim.addGuest("101", { replicas: ["pve2"] });
    moveConfig(sim.node("pve2"), "100", "pve2");
    const { findings } = await sim.run("pve2", (cluster) => diagnoseCluster(cluster, 8_000));
    expect(findings.filter(({ id }) => ["guest-diskless", "guest-off"].includes(id))).toMatchObject([
      {
        id: "guest-diskless",
        fix: expect.stringMatching(/^its disks are on pve1; .*on pve1: qm start 100$/),
      },
    ]);
  }));
