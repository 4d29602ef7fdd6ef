import { expect, test } from "bun:test";
import { snapshotNames } from "../../../src/pve/guests/config.ts";
import { originSnapshot, pointSnapshot } from "../../../src/storage-tools/zfs/names.ts";
import { killAtEachChange, killAtSomeChanges } from "../../sim/simulator.ts";
import { onDisk, timer } from "./scheduled/on-simulator.ts";
import { addHistory, byHand, configOf, dataOf, expectAt, it, restoring } from "./with-points.ts";

it("Proxmox deletes the snapshot that was restored, and the restore can still be reversed", async (sim) => {
  const { one, now } = await addHistory(sim);
  const { saved } = await sim.run("pve2", restoring("one"));
  await byHand(sim, "delsnapshot", "100", "one");
  await timer(sim);
  await expectAt(sim, one);
  await sim.run("pve2", restoring(saved));
  await expectAt(sim, now);
  expect(onDisk(sim, "pve2").slice(0, 3)).toEqual(snapshotNames(configOf(sim)));
});

it("Proxmox rolls back to that snapshot at once, and nothing is left after the saved state", async (sim) => {
  const { one } = await addHistory(sim);
  const { saved } = await sim.run("pve1", restoring("one"));
  sim.write("100");
  await byHand(sim, "rollback", "100", "one");
  await byHand(sim, "start", "100");
  await expectAt(sim, one);
  await sim.run("pve1", restoring(saved, { action: "delete", withSnapshots: ["two", "three"] }));
  await timer(sim);
  await sim.runJob("100-0");
  expect([onDisk(sim), onDisk(sim, "pve2")]).toEqual([["one"], ["one"]]);
});

it("a guest without a replica can roll back to it and delete it too", async (sim) => {
  const { two } = await addHistory(sim, { replicas: [] });
  await sim.run("pve1", restoring("two"));
  for (const verb of ["rollback", "delsnapshot"]) await byHand(sim, verb, "100", "two");
  expect(dataOf(sim)).toEqual(two);
});

it("a replica that was offline builds on the original, and the timer exchanges the names afterwards", async (sim) => {
  const { one } = await addHistory(sim);
  await sim.crash("pve2");
  await sim.run("pve1", restoring("one"));
  await timer(sim);
  await sim.boot("pve2");
  await sim.wait(200_000);
  await expectAt(sim, one);
  expect(await timer(sim)).toEqual([]);
  await byHand(sim, "delsnapshot", "100", "one");
  await expectAt(sim, one);
});

it("a new snapshot with the same name is not taken for the twin", async (sim) => {
  const { now } = await addHistory(sim);
  const { saved } = await sim.run("pve1", restoring("one"));
  await byHand(sim, "delsnapshot", "100", "one");
  sim.write("100");
  await byHand(sim, "snapshot", "100", "one");
  const again = dataOf(sim);
  await sim.run("pve1", restoring(saved));
  await expectAt(sim, now);
  await sim.run("pve1", restoring("one"));
  await expectAt(sim, again);
});

test("a reversal gives the original its name back, wherever it is killed", async () => {
  const kills = await killAtSomeChanges({}, async (sim, interrupted) => {
    const { one, now } = await addHistory(sim);
    const { saved } = await sim.run("pve1", restoring("one"));
    await sim.run("pve1", restoring("one"));
    await interrupted("pve1", restoring(saved));
    if (sim.node("pve1").read("/etc/pve/tailmox-restoring.json")) await sim.run("pve1", restoring(saved));
    await expectAt(sim, now);
    expect(snapshotNames(configOf(sim))).toEqual(["one", "two", "three"]);
    await sim.run("pve1", restoring("one"));
    await expectAt(sim, one);
  });
  expect(kills).toBeGreaterThan(8);
});

test("the restored snapshot can be deleted, wherever the restore was killed", async () => {
  const kills = await killAtEachChange({}, async (sim, interrupted) => {
    await addHistory(sim, { disks: ["local-zfs"] });
    await interrupted("pve1", restoring("one"));
    if (sim.node("pve1").read("/etc/pve/tailmox-restoring.json")) await sim.run("pve1", restoring("one"));
    await byHand(sim, "delsnapshot", "100", "one");
  });
  expect(kills).toBeGreaterThan(8);
});

it("the twin of a snapshot with a long name can be a base", async (sim) => {
  const name = "before-the-upgrade-of-the-database";
  await addHistory(sim);
  await byHand(sim, "snapshot", "100", name);
  await sim.crash("pve2");
  await sim.run("pve1", restoring(name));
  const { snapshots = [] } = sim.node("pve1").volumes.get("rpool/data/vm-100-disk-0") ?? {};
  expect(snapshots.find((one) => one.name.includes("-twin-"))?.name.length).toBeLessThanOrEqual(40);
});

test("after a killed reversal that is finished without the replica, the job runs, or doctor's advice makes it run", async () => {
  const kills = await killAtEachChange({}, async (sim, interrupted) => {
    const { now } = await addHistory(sim, { disks: ["local-zfs"] });
    const { saved } = await sim.run("pve1", restoring("one"));
    await interrupted("pve1", restoring(saved));
    await sim.crash("pve2");
    if (sim.node("pve1").read("/etc/pve/tailmox-restoring.json")) await sim.run("pve1", restoring(saved));
    await sim.boot("pve2");
    await sim.wait(200_000);
    // No rename is atomic on two nodes, so the base may have two names.
    await sim.runJob("100-0").catch(async (error: unknown) => {
      expect(String(error)).toContain("No common base snapshot");
      await sim.run("pve2", async (cluster) =>
        (await cluster.node("pve2")).zfs.rename("rpool/data/vm-100-disk-0", "rpool/data/kept-vm-100-disk-0"),
      );
    });
    await expectAt(sim, now);
  });
  expect(kills).toBeGreaterThan(8);
});

test("the names of points and origins are short enough to be a base", () => {
  for (const name of [pointSnapshot("auto-20261228-2347"), originSnapshot(String(2n ** 64n - 1n))])
    expect(name.length).toBeLessThanOrEqual(40);
});
