import { expect, test } from "bun:test";
import { type GuestSpec, type Simulator, simulate } from "../../sim/simulator.ts";
import { lvsOn } from "../../sim/thin-pools.ts";
import { dataOf } from "../restore/with-points.ts";
import { prepare, stateOf } from "./simulated.ts";

export const THIN = { storage: "thin" } as const;
export const TWO_DISKS = { disks: ["local-lvm", "local-lvm"] } as const;

export function scenario(title: string, spec: GuestSpec, body: (sim: Simulator) => Promise<void>): void {
  test(title, () => simulate(THIN, (sim) => prepare(sim, spec).then(() => body(sim))));
}

/** A node's volumes without its versions, and without the time in the name of saved data. */
export function disksOf(sim: Simulator, node: string): string[] {
  return lvsOn(sim.node(node))
    .filter((path) => !path.includes("/tmx_"))
    .map((path) => path.replace(/-100-\d{8}-\d{6}/, ""))
    .sort();
}

/** Guest 100 runs on `node` with these writes, and `other` has a replica that follows it, and no disk of it. */
export async function expectSettled(sim: Simulator, node: string, other: string, writes: readonly string[]) {
  await sim.wait(70_000);
  expect(stateOf(sim)).toBe(`running on ${node}`);
  expect(dataOf(sim).flat()).toEqual(expect.arrayContaining([...writes]));
  expect(disksOf(sim, other).filter((path) => !path.includes("kept-"))).toEqual([]);
  const later = sim.write("100");
  await sim.runJob("100-thin0");
  for (const write of later) expect(sim.whereIs(write).join()).toContain(`${other}:tmx_`);
}
