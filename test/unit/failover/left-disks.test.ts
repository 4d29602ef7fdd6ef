import { expect } from "bun:test";
import { diagnoseCluster } from "../../../src/health/doctor.ts";
import type { Simulator } from "../../sim/simulator.ts";
import { bringBack, configOf, failOverFrom, LEFT_DISK } from "../migrate/failed-over.ts";
import { editConfig } from "../migrate/simulated.ts";
import { failback, it } from "./failback/simulated.ts";

function addDisk(sim: Simulator, node: string): void {
  sim.node(node).volumes.set(LEFT_DISK, { data: [`disk of ${node}`], snapshots: [] });
  editConfig(sim, (text) => `${text}scsi1: local-zfs:vm-100-disk-1,replicate=0,size=1G\n`);
}

async function advice(sim: Simulator): Promise<string[]> {
  const { findings } = await sim.run("pve3", (cluster) => diagnoseCluster(cluster, 8_000));
  return findings.filter(({ id }) => id === "left-out").map(({ fix }) => fix);
}

it("a left disk stays on record when a new disk takes its name, until it is set aside", async (sim) => {
  await sim.addGuest("100", { replicas: ["pve2"] });
  await failOverFrom(sim);
  await bringBack(sim);
  addDisk(sim, "pve2");
  await failOverFrom(sim, "pve2");
  await bringBack(sim, "pve2");
  addDisk(sim, "pve1");
  await sim.run("pve3", failback());
  const [fix = ""] = await advice(sim);
  expect(fix).toContain("on pve2: zfs rename");
  await sim.exec(sim.node("pve2"), sim.node("pve2").system, fix.slice(fix.indexOf("zfs")).split(" "));
  expect([await advice(sim), sim.whereIs("disk of pve2").length]).toEqual([[], 1]);
});

/** HA recovers guest 100 on pve2, which lacks its second disk. */
async function recoverWithoutDisk(sim: Simulator): Promise<void> {
  await sim.addGuest("100", { replicas: ["pve2"], ha: true });
  addDisk(sim, "pve1");
  sim.write("100");
  await sim.crash("pve1");
  await sim.wait(150_000);
  await bringBack(sim);
}

it("a disk that HA has left behind is fetched from the node that has it", async (sim) => {
  await recoverWithoutDisk(sim);
  await failOverFrom(sim, "pve2");
  await bringBack(sim, "pve2");
  expect(await advice(sim)).toEqual(["tailmox failback pve1 100"]);
  await sim.run("pve3", failback({ node: "pve1", guests: ["100"] }));
  expect([await advice(sim), sim.runningOn("100")]).toEqual([[], ["pve1"]]);
  expect(configOf(sim)).toContain("scsi1");
});

it("no failback is advised for a disk that its node does not have", async (sim) => {
  await sim.addGuest("100", { replicas: ["pve2"] });
  addDisk(sim, "pve1");
  await failOverFrom(sim);
  await bringBack(sim);
  sim.node("pve1").volumes.delete(LEFT_DISK);
  expect(await advice(sim)).toEqual([expect.stringMatching(/^look for it .* --keep-settings 100$/)]);
});
