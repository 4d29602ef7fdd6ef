import { expect } from "bun:test";
import { diagnose } from "../../../src/health/diagnose.ts";
import { formatState } from "../../../src/host/state-file.ts";
import { NEEDED_STATE } from "../../../src/state/records/no-quorum.ts";
import { ROUTERS_STATE } from "../../../src/state/records/routers.ts";
import { bootIsolated, setStartMode } from "../../sim/isolated-boot.ts";
import { addRouter } from "../../sim/programs/routers.ts";
import type { GuestSpec, Layout, Simulator } from "../../sim/simulator.ts";
import { disabledJobs, failover, records } from "./on-simulator.ts";

export const LAYOUT: Layout = { namedSites: { home: ["pve1"], parents: ["pve2"], office: ["pve3"] } };
export const CONFIG = "/etc/pve/nodes/pve1/qemu-server/100.conf";

export function recordNeed(sim: Simulator, isRouter: boolean, ...nodes: string[]): void {
  const neededGuests = nodes.map((node) => ({
    guest: "100",
    node,
    isRouter,
    reason: "the server 192.168.1.53 is guest 100",
  }));
  sim.node("pve2").write(NEEDED_STATE.path, formatState(NEEDED_STATE, { neededGuests }));
}

/** Guest 100 is the covered router of pve1. Returns its configuration. */
export async function withRouter(sim: Simulator, spec: GuestSpec = {}) {
  await addRouter(sim, "100", { replicas: ["pve2"], config: "usb0: host=1234:5678\n", ...spec });
  recordNeed(sim, true, "pve1");
  await setStartMode(sim, "all");
  return sim.node("pve1").read(CONFIG);
}

/** Fails guests over by name, and lets pve1 boot without contact. Returns a write of the router at each site. */
export async function runTwice(sim: Simulator, guests = ["100"]): Promise<string[]> {
  await sim.crash("pve1");
  await sim.run("pve2", failover({ guests, bridgeMap: new Map([["vmbr0", "vmbr0"]]) }));
  await bootIsolated(sim, "pve1");
  expect(sim.runningOn("100")).toEqual(["pve1", "pve2"]);
  sim.log.length = 0;
  return sim.write("100");
}

export async function meet(sim: Simulator, waitMs = 45_000): Promise<void> {
  await sim.partition();
  await sim.wait(waitMs);
}

/** The router has never stopped, both histories exist, and it replicates from pve1 again. */
export async function expectReturned(sim: Simulator, config: string | undefined, [home, away]: string[]) {
  expect(sim.runningOn("100")).toEqual(["pve1"]);
  expect(sim.logged(/^pve1: stop-instance.sh 100$/)).toEqual([]);
  expect(sim.node("pve1").read(CONFIG)).toBe(config);
  expect(sim.node("pve1").read(ROUTERS_STATE.path)).toBeUndefined();
  expect(disabledJobs(sim)).toEqual([]);
  await sim.runJob("100-0");
  expect(sim.whereIs(home)).toEqual(["pve1:vm-100-disk-0", "pve2:vm-100-disk-0"]);
  expect(sim.whereIs(away)).toEqual([expect.stringContaining(":kept-100-")]);
  expect(records(sim).filter(({ guest }) => guest === "100")).toMatchObject([
    { lost: "pve2", stage: "kept" },
  ]);
}

export async function inspect(sim: Simulator) {
  const inspection = await sim.run("pve2", (cluster) => cluster.inspect({ withinMs: 20_000 }));
  if (!inspection) throw new Error("pve2 is in no cluster");
  return inspection.facts;
}

export async function findings(sim: Simulator, id: string) {
  return diagnose(await inspect(sim)).filter((one) => one.id === id);
}
