/* The owner renames or frees a disk on which saved data depends, so the job cannot delete its held replica. */

import { describe, expect } from "bun:test";
import { ignoreExit, importVolume } from "../../sim/programs/replication.ts";
import { POOL, volumeOn } from "../../sim/programs/zfs.ts";
import type { Simulator } from "../../sim/simulator.ts";
import { byHand, expectKept, it, pointsOf, restoring } from "../restore/with-points.ts";
import { failback } from "./failback/simulated.ts";
import { errorOf, failover, records } from "./on-simulator.ts";
import { findings } from "./with-router.ts";

const [FIRST, SECOND] = [`${POOL}/vm-100-disk-0`, `${POOL}/vm-100-disk-1`];
const move = (sim: Simulator) => byHand(sim, "move-disk", "100", "scsi1", "shared", "--delete", "1");

async function expectResumed(sim: Simulator): Promise<void> {
  await sim.runJob("100-0").catch(ignoreExit);
  expect(await findings(sim, "replication")).toHaveLength(1);
  await sim.applySettings();
  await sim.wait(240_000);
  expect(await findings(sim, "replication")).toEqual([]);
  await sim.runJob("100-0");
}

describe.each([
  ["a failover", "pve2", "pve1"],
  ["a failback", "pve1", "pve2"],
])("with saved data after %s", (_, home, target) => {
  /** Returns the writes that are saved on pve2, and later ones that have been replicated. */
  async function save(sim: Simulator) {
    await sim.addGuest("100", { disks: ["local-zfs", "local-zfs"], replicas: ["pve2"] });
    const saved = sim.write("100");
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    await sim.boot("pve1");
    await sim.wait(240_000);
    if (home === "pve1") await sim.run("pve2", failback());
    const later = sim.write("100");
    await sim.runJob("100-0");
    await byHand(sim, "stop", "100");
    return [saved, later];
  }

  const changes: Record<string, (sim: Simulator) => Promise<void>> = {
    async "is moved"(sim) {
      await move(sim);
      expect(sim.node(home).volumes.has(SECOND)).toBe(false);
    },
    async "is removed"(sim) {
      await byHand(sim, "set", "100", "--delete", "scsi1");
      await sim.runJob("100-0");
      await byHand(sim, "set", "100", "--delete", "unused0");
      expect(sim.node(home).volumes.has(SECOND)).toBe(false);
    },
    "is excluded": (sim) => byHand(sim, "set", "100", "--scsi1", "local-zfs:vm-100-disk-1,replicate=0"),
  };
  for (const [title, change] of Object.entries(changes))
    it(`only the replica of a disk that ${title} is set aside, and can be opened and deleted`, async (sim) => {
      const writes = await save(sim);
      const other = volumeOn(sim.node(target), FIRST);
      await change(sim);
      await expectResumed(sim);
      expect(volumeOn(sim.node(target), FIRST)).toBe(other);
      expect(records(sim).map(({ reason }) => reason)).toEqual([undefined, "restore"]);
      const name = (await pointsOf(sim)).find(({ kind }) => kind === "saved")?.name;
      expect(await errorOf(sim.run("pve1", restoring(name)))).toMatchObject({ code: "E_RESTORE_POINT" });
      await sim.run("pve1", restoring(name, { action: "mount" }));
      expect(sim.whereIs(writes[1]?.[1])).toContainEqual(expect.stringContaining(`${target}:mounted-`));
      await sim.run("pve1", restoring(undefined, { action: "unmount" }));
      await sim.run("pve1", restoring(name, { action: "delete", acceptRisks: ["whole-disk"] }));
      expectKept(sim, writes.slice(0, 1));
    });

  it("an unused disk keeps its saved data and its replica while another disk is added", async (sim) => {
    const writes = await save(sim);
    const [disk, replica] = [home, target].map((node) => volumeOn(sim.node(node), SECOND));
    const held = () => disk?.snapshots.filter(({ holds }) => holds.size > 0).map(({ guid }) => guid);
    const before = held();
    await byHand(sim, "set", "100", "--delete", "scsi1");
    await byHand(sim, "set", "100", "--scsi2", "local-zfs:1");
    await sim.runJob("100-0");
    expect([held(), before?.length]).toEqual([before, 1]);
    expect(replica).toBe(volumeOn(sim.node(target), SECOND));
    expectKept(sim, writes);
  });

  it("a migration by hand renames the disks", async (sim) => {
    const writes = await save(sim);
    for (const disk of [FIRST, SECOND])
      importVolume(sim.node("pve3"), disk, volumeOn(sim.node(home), disk).snapshots, undefined);
    await byHand(sim, "migrate", "100", "pve3");
    await expectResumed(sim);
    expect(records(sim).map(({ reason }) => reason)).toEqual([undefined, "restore"]);
    expectKept(sim, writes);
  });

  it("a migration by hand loses the origin, and only a replica with a clone needs doctor's advice", async (sim) => {
    const writes = await save(sim);
    await byHand(sim, "migrate", "100", "pve3");
    await sim.runJob("100-0").catch(ignoreExit);
    await sim.applySettings();
    await sim.wait(240_000);
    // Each disk takes one round.
    if (target === "pve1") return expectResumed(sim).then(() => expectKept(sim, writes));
    expectKept(sim, writes);
    expect((await findings(sim, "replication"))[0]?.fix).toEndWith("delete it: tailmox restore 100 --list");
    const saved = (await pointsOf(sim)).find(({ name }) => name.startsWith("saved-"));
    await sim.run("pve3", restoring(saved?.name, { action: "delete" }));
    await sim.runJob("100-0");
  });

  it("what was written to such a replica is reported", async (sim) => {
    await save(sim);
    await move(sim);
    const replica = volumeOn(sim.node(target), SECOND);
    replica.data = [...replica.data, "only here"];
    await expectResumed(sim);
    expect(records(sim).map(({ reason }) => reason)).toEqual([undefined, undefined]);
    expectKept(sim, [["only here"]]);
  });

  it("the guest becomes a template", async (sim) => {
    const writes = await save(sim);
    await byHand(sim, "template", "100");
    await expectResumed(sim);
    expectKept(sim, writes);
  });

  it("the guest is deleted", async (sim) => {
    const writes = await save(sim);
    await byHand(sim, "destroy", "100", "--purge");
    expect(sim.node(home).volumes.has(SECOND)).toBe(false);
    expectKept(sim, writes);
  });
});

it("the only disk of a container with a saved state is moved", async (sim) => {
  await sim.addGuest("100", { kind: "ct", replicas: ["pve2"], running: false });
  await byHand(sim, "snapshot", "100", "one");
  await sim.runJob("100-0");
  await sim.run("pve1", restoring("one"));
  await sim.runJob("100-0");
  await byHand(sim, "delsnapshot", "100", "one");
  await byHand(sim, "move-volume", "100", "rootfs", "local-zfs", "--delete", "1");
  await expectResumed(sim);
  expect(records(sim).map(({ reason }) => reason)).toEqual(["restore", "restore"]);
});
