/* The owner uses Proxmox's own tools on a replicated guest whose volumes have holds or clones of ours. */

import { describe, expect } from "bun:test";
import { ignoreExit } from "../../sim/programs/replication.ts";
import type { Simulator } from "../../sim/simulator.ts";
import { pinsOn } from "../restore/deleted-guests.ts";
import { byHand, dataOf, it, pointsOf, restoring } from "../restore/with-points.ts";
import { failover } from "./on-simulator.ts";

const add = (sim: Simulator) =>
  sim.addGuest("100", { disks: ["local-zfs", "local-zfs"], replicas: ["pve2"] });
const disksOn = (sim: Simulator, node: string) =>
  [...sim.node(node).volumes]
    .flatMap(([name, { data }]) => (/\/(?:vm|base)-100-/.test(name) ? `${name} ${data}` : []))
    .sort();

async function expectReplicating(sim: Simulator): Promise<void> {
  await sim.wait(240_000);
  await sim.runJob("100-0");
  expect(disksOn(sim, "pve2")).toEqual(disksOn(sim, "pve1"));
}

async function removeDisk(sim: Simulator): Promise<void> {
  for (const key of ["scsi1", "unused0"]) await byHand(sim, "set", "100", "--delete", key);
}

describe.each([
  ["a boot", "pve1", "pve2"],
  ["a failover", "pve2", "pve1"],
])("with the pins of %s", (_, home, off) => {
  /** The result brings the other node back, and expects that nothing was lost there. */
  async function pinned(sim: Simulator) {
    await sim.runJob("100-0");
    const unreplicated = off === "pve1" ? sim.write("100") : [];
    await sim.crash(off);
    if (home === "pve2") await sim.run(home, failover());
    else await sim.crash(home).then(() => sim.boot(home));
    await sim.wait(30_000);
    expect(pinsOn(sim, home)).not.toEqual([]);
    return async () => {
      expect(pinsOn(sim, home)).not.toEqual([]);
      await sim.boot(off);
      await expectReplicating(sim);
      for (const write of unreplicated) expect(sim.whereIs(write)).not.toEqual([]);
    };
  }

  it("a guest is rolled back, and pinned again", async (sim) => {
    await add(sim);
    await byHand(sim, "snapshot", "100", "one");
    const data = dataOf(sim);
    sim.write("100");
    const bringBack = await pinned(sim);
    await byHand(sim, "rollback", "100", "one");
    expect(dataOf(sim)).toEqual(data);
    await bringBack();
  });

  it("a disk is removed", async (sim) => {
    const bringBack = await add(sim).then(() => pinned(sim));
    await removeDisk(sim);
    await bringBack();
  });

  it("a disk is moved", async (sim) => {
    const bringBack = await add(sim).then(() => pinned(sim));
    await byHand(sim, "move-disk", "100", "scsi1", "shared", "--delete", "1");
    expect(disksOn(sim, home)).toHaveLength(1);
    await bringBack();
  });

  it("a guest becomes a template", async (sim) => {
    const bringBack = await add(sim).then(() => pinned(sim));
    for (const verb of ["stop", "template"]) await byHand(sim, verb, "100");
    await bringBack();
  });
});

for (const isReplaced of [false, true])
  it(`a disk with saved changes can be ${isReplaced ? "replaced" : "removed"}, and those stay until they are deleted`, async (sim) => {
    await add(sim);
    const writes = sim.write("100");
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    await sim.boot("pve1");
    await expectReplicating(sim);
    await removeDisk(sim);
    if (isReplaced) await byHand(sim, "set", "100", "--scsi1", "local-zfs:1");
    await sim.runJob("100-0").catch(ignoreExit);
    await sim.applySettings();
    await expectReplicating(sim);
    for (const write of writes) expect(sim.whereIs(write)).not.toEqual([]);
    for (const { name } of (await pointsOf(sim)).filter((one) => one.name.startsWith("saved-")))
      await sim.run("pve2", restoring(name, { action: "delete", acceptRisks: ["whole-disk"] }));
    await expectReplicating(sim);
    expect(sim.nodes.flatMap(({ volumes }) => [...volumes.keys()]).join()).not.toContain("kept-");
  });
