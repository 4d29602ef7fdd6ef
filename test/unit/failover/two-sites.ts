import { expect, test } from "bun:test";
import type { FailoverOptions } from "../../../src/failover/failover.ts";
import { type Layout, type Simulator, simulate } from "../../sim/simulator.ts";
import { disabledJobs, failover } from "./on-simulator.ts";

export const SITES: Layout = { namedSites: { home: ["pve1", "pve2"], parents: ["pve3"] } };

export function it(title: string, body: (sim: Simulator) => Promise<void>, layout = SITES): void {
  test(title, () => simulate(layout, body));
}

export const failHome = (options: Partial<FailoverOptions> = {}) =>
  failover({ node: "home", command: "failover home", acceptRisks: ["alone"], ...options });

/** Adds guests 100 and 102 on pve1, and 101 on pve2, which start in that order. Returns an unreplicated write of each. */
export async function addGuests(sim: Simulator): Promise<string[]> {
  for (const [index, on] of ["pve1", "pve2", "pve1"].entries())
    await sim.addGuest(`10${index}`, { on, replicas: ["pve3"], config: `startup: order=${index + 1}\n` });
  return IDS.flatMap((id) => sim.write(id));
}

export const IDS = ["100", "101", "102"];
export const placesOf = (sim: Simulator) => IDS.map((id) => sim.runningOn(id).join());
export const startsOf = (sim: Simulator) => sim.logged(/: qm start/).map((line) => /\d{3}/.exec(line)?.[0]);

export async function crashHome(sim: Simulator): Promise<void> {
  await Promise.all([sim.crash("pve1"), sim.crash("pve2")]);
  sim.log.length = 0;
}

/** Boots the site, and expects that these writes are saved and that replication resumes. */
export async function expectSavedOnReturn(sim: Simulator, writes: readonly string[]): Promise<void> {
  await Promise.all(sim.nodes.filter(({ isOn }) => !isOn).map(({ name }) => sim.boot(name)));
  await sim.wait(60_000);
  for (const write of writes) expect(sim.whereIs(write).join()).toContain(":kept-");
  expect(disabledJobs(sim)).toEqual([]);
}
