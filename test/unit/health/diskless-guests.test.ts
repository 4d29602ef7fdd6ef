import { expect, test } from "bun:test";
import { diagnoseCluster } from "../../../src/health/doctor.ts";
import { moveConfig } from "../../sim/programs/guests.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";

/** Guest 100 has its disk on pve2 and its replica on pve1, and its configuration has been moved to pve3. */
function withMovedGuest(running: boolean, work: (sim: Simulator) => Promise<void>) {
  return simulate({ nodes: 3 }, async (sim) => {
    await sim.addGuest("100", { on: "pve2", replicas: ["pve1"], running });
    moveConfig(sim.node("pve3"), "100", "pve3");
    await work(sim);
  });
}

async function adviceIn(sim: Simulator): Promise<string[]> {
  const { findings } = await sim.run("pve3", (cluster) => diagnoseCluster(cluster, 8_000));
  return findings.flatMap(({ id, fix }) => (id === "guest-diskless" ? fix : []));
}

test("a guest on ZFS is led back to its disks, and not to its replica", () =>
  withMovedGuest(false, async (sim) => {
    expect(await adviceIn(sim)).toEqual([expect.stringMatching(/^its disks are on pve2; .*qm start 100$/)]);
    const node = sim.node("pve2");
    moveConfig(node, "100", "pve2");
    await sim.exec(node, node.system, ["qm", "start", "100"]);
    expect(sim.runningOn("100")).toEqual(["pve2"]);
    expect(await adviceIn(sim)).toEqual([]);
  }));

test("it is not led to its replica while the node with its disks does not answer", () =>
  withMovedGuest(false, async (sim) => {
    await sim.crash("pve2");
    expect(await adviceIn(sim)).toEqual([]);
  }));

test("there is no such advice while the guest still runs on its old node", () =>
  withMovedGuest(true, async (sim) => {
    expect(await adviceIn(sim)).toEqual([]);
    expect(sim.runningOn("100")).toEqual(["pve2"]);
  }));
