import { expect } from "bun:test";
import { volumesOf } from "../../../../src/pve/guests/config.ts";
import { editConfig } from "../../../sim/programs/guest-tasks.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { addThinStorage, createLv, thinPoolOf } from "../../../sim/thin-pools.ts";
import { replicate, untilSynced } from "../../replication/simulated.ts";
import { byHand, configOf, dataOf } from "../../restore/with-points.ts";

export const THIN = { storage: "thin" } as const;
export const JOB = "100-thin0";

/** pve1 has "ssd" beside "local-lvm", which all nodes have. */
export function addSsd(sim: Simulator): void {
  addThinStorage(sim, { id: "ssd", group: "ssd", nodes: ["pve1"] });
}

/** Gives guest 100 another disk, with the name that Proxmox gives the first one in a volume group. */
export async function addTwin(sim: Simulator, storage: string, slot = "scsi1", home = "pve1"): Promise<void> {
  const node = sim.node(home);
  await byHand(sim, "stop", "100");
  createLv(node, `${thinPoolOf(node, storage)?.split("/")[0]}/vm-100-disk-0`, { data: [`data of ${slot}`] });
  editConfig(node, "100", { [slot]: `${storage}:vm-100-disk-0,${slot === "mp0" ? "mp=/data," : ""}size=1G` });
  await byHand(sim, "start", "100");
  for (const one of sim.nodes) one.sync();
}

export async function replicateTo(sim: Simulator, target = "pve2"): Promise<void> {
  await sim.run("pve1", replicate({ target, schedule: "2099-01-01" }));
  await untilSynced(sim);
  for (const node of sim.nodes) node.sync();
}

export function volidsOf(sim: Simulator): Record<string, string> {
  return Object.fromEntries(volumesOf(configOf(sim)).map(({ slot, volid }) => [slot, volid]));
}

/** Writes other data to each disk, and returns all of it. */
export function write(sim: Simulator) {
  sim.write("100");
  return dataOf(sim);
}

export function expectOn(sim: Simulator, node: string, data: ReturnType<typeof dataOf>): void {
  expect([sim.runningOn("100"), dataOf(sim)]).toEqual([[node], data]);
}
