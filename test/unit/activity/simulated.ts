import { expect } from "bun:test";
import type { Simulator, Work } from "../../sim/simulator.ts";

/** A restore has exchanged the first disk when it reaches this command. */
export const BETWEEN_DISKS = /zfs clone \S+disk-1/;

/** Runs a command, and kills it at the first program that matches. */
export async function killAt(sim: Simulator, program: RegExp, work: Work<unknown>, node = "pve2") {
  const outcome = await sim.runUntilKilled(node, Number.POSITIVE_INFINITY, (cluster, ui) => {
    const process = [...sim.node(node).processes].at(-1) ?? {};
    sim.interceptors.unshift((line) => {
      if (program.test(line)) Object.assign(process, { isAlive: false });
      return undefined;
    });
    return work(cluster, ui);
  });
  expect(outcome).toBe("killed");
}

export function homeOf(sim: Simulator) {
  return sim.node(sim.node("pve3").db.guests.get("100")?.node ?? "");
}
