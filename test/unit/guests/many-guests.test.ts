/** Work on many guests reads each one's configuration a fixed number of times. */

import { expect, test } from "bun:test";
import { readMeters } from "../../sim/meter.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { backUpNow, container, copiesOn, copyNow, loadPair, PAIR, switchCopies } from "../backups/pair.ts";
import { failover } from "../failover/on-simulator.ts";

const idsOf = (count: number) => Array.from({ length: count }, (_, index) => String(100 + index));

/** The VMID of each configuration that tailmox reads meanwhile, on any node. */
async function readsDuring(sim: Simulator, work: () => Promise<unknown>): Promise<string[]> {
  const ids: string[] = [];
  readMeters.set(sim, (path) => void ids.push(...(/\/(\d+)\.conf$/.exec(path)?.slice(1) ?? [])));
  await work();
  readMeters.delete(sim);
  return ids;
}

test("a night's backups read as much for each of six guests as for each of two", async () => {
  const readsPerGuest = (count: number) =>
    simulate(PAIR, async (sim) => {
      await loadPair(sim, { guests: Object.fromEntries(idsOf(count).map((id) => [id, container(id, 1)])) });
      await switchCopies(sim, "on");
      await sim.applySettings();
      const reads = await readsDuring(sim, () => backUpNow(sim).then(() => copyNow(sim)));
      expect(copiesOn(sim, "pve2")).toHaveLength(count);
      return reads.length / count;
    });
  expect(await readsPerGuest(6)).toBeLessThanOrEqual(1.1 * (await readsPerGuest(2)));
});

test("a failover on LVM-thin reads as much for each of twelve guests as for each of three", async () => {
  // Each start writes a new generation ID, which wakes the service of the jobs.
  const configOf = (id: string) =>
    `vmgenid: 11111111-1111-1111-1111-111111111${id}\nstartup: order=${id},up=5\n`;
  const readsPerGuest = (count: number) =>
    simulate(PAIR, async (sim) => {
      await Promise.all(
        idsOf(count).map((id) => sim.addGuest(id, { replicas: ["pve2"], config: configOf(id) })),
      );
      await sim.crash("pve1");
      const reads = await readsDuring(sim, () => sim.run("pve2", failover({ all: true })));
      expect(sim.node("pve2").running.size).toBe(count);
      return reads.length / count;
    });
  expect(await readsPerGuest(12)).toBeLessThanOrEqual(1.1 * (await readsPerGuest(3)));
});
