import { expect } from "bun:test";
import { readSetup } from "../../../../src/pve/guests/guest.ts";
import { RESTORE_POINTS } from "../../../../src/state/settings/keys.ts";
import { readThin } from "../../../../src/storage/thin/pools.ts";
import { findRenames } from "../../../../src/storage/thin/renamed.ts";
import { editConfig } from "../../../sim/programs/guest-tasks.ts";
import { slowLinks } from "../../../sim/programs/zfs-streams.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { addThinStorage, createLv } from "../../../sim/thin-pools.ts";
import { said } from "../../failover/backed-up.ts";
import { errorOf, failover } from "../../failover/on-simulator.ts";
import { replicate, untilSynced } from "../../replication/simulated.ts";
import { set, timer } from "../../restore/scheduled/on-simulator.ts";
import { nameOfKind } from "../../restore/thin/history.ts";
import { dataOf, restoring } from "../../restore/with-points.ts";
import { add, expectCurrent, it, liveData, owner } from "./syncing.ts";

const disk = (number: number) => `local-lvm:vm-100-disk-${number},size=1G`;

/** The numbers of the disks are not in the order of their slots. Returns the data of the last sync. */
async function addCrossed(sim: Simulator) {
  await add(sim);
  editConfig(sim.node("pve1"), "100", { scsi0: disk(1), scsi1: disk(0) });
  sim.write("100");
  await sim.runJob("100-thin0");
  const data = liveData(sim);
  expect(data[0]).not.toEqual(data[1]);
  return data;
}

/** No sync begins on the new node before it fails. */
async function migrate(sim: Simulator, home: string, flags = "") {
  await owner(sim, "systemctl stop tailmox-thin.service", home);
  await owner(sim, `qm migrate 100 ${home} --online --with-local-disks${flags}`);
}

for (const [home, target, effect] of [
  ["pve2", "pve1", "changed"],
  ["pve3", "pve2", "exchanged"],
] as const) {
  it(`a guest fails over during the first sync after a live migration has ${effect} its disks' names`, async (sim) => {
    const data = await addCrossed(sim);
    await sim.applySettings(home);
    slowLinks.add(sim);
    await owner(sim, `qm migrate 100 ${home} --online --with-local-disks`);
    await sim.wait(90_000);
    await sim.crash(home);
    await sim.run(target, failover({ node: home }));
    expect(sim.runningOn("100")).toEqual([target]);
    expect(liveData(sim, target)).toEqual(data);
  });

  it(`a guest fails over before any sync after a live migration has ${effect} its disks' names`, async (sim) => {
    const data = await addCrossed(sim);
    await migrate(sim, home);
    const unsynced = sim.write("100");
    await sim.crash(home);
    await sim.run(target, failover({ node: home }));
    expect(sim.runningOn("100")).toEqual([target]);
    expect(liveData(sim, target)).toEqual(data);
    await sim.boot(home);
    await sim.wait(90_000);
    for (const write of unsynced) expect(sim.whereIs(write).join()).toContain(`${home}:kept-100-`);
    await sim.runJob("100-thin0");
    expectCurrent(sim, target, target === "pve1" ? "pve2" : "pve1");
  });

  it(`a restore of the replica fills the right slots after the names were ${effect}`, async (sim) => {
    const data = await addCrossed(sim);
    await migrate(sim, home);
    sim.write("100");
    await sim.run(home, restoring(home === "pve2" ? "replica" : "replica-pve2"));
    expect(dataOf(sim)).toEqual(data);
  });
}

it("a returning node whose replica has the disks' former names gets a sync at once", async (sim) => {
  await addCrossed(sim);
  await migrate(sim, "pve2");
  await sim.crash("pve2");
  await sim.run("pve1", failover({ node: "pve2" }));
  sim.write("100");
  await sim.boot("pve2");
  await sim.wait(150_000);
  expectCurrent(sim);
});

it("a returning node whose replica is usable waits for the schedule", async (sim) => {
  await addCrossed(sim);
  await sim.crash("pve1");
  await sim.run("pve2", failover());
  const [write] = sim.write("100");
  await sim.boot("pve1");
  await sim.wait(150_000);
  expect(await sim.run("pve2", ({ replication }) => replication.jobs())).toMatchObject([{ isEnabled: true }]);
  expect(sim.whereIs(write).join()).not.toContain("pve1");
});

for (const count of [1, 2, 3, 4])
  it(`a failover resumes after rename ${count} has failed`, async (sim) => {
    const data = await addCrossed(sim);
    await migrate(sim, "pve3");
    await sim.crash("pve3");
    let seen = 0;
    sim.interceptors.push((line) =>
      /lvrename.*former/.test(line) && ++seen === count ? { exitCode: 5 } : undefined,
    );
    expect(await errorOf(sim.run("pve2", failover({ node: "pve3" })))).toMatchObject({
      code: "E_GUEST_FAILED",
    });
    await sim.run("pve2", failover({ node: "pve3" }));
    expect(liveData(sim, "pve2")).toEqual(data);
  });

it("names that are exchanged on the same node, as after a migration there and back, do not exchange the data", async (sim) => {
  const data = await addCrossed(sim);
  editConfig(sim.node("pve1"), "100", { scsi0: disk(0), scsi1: disk(1) });
  await sim.crash("pve1");
  await sim.run("pve2", failover());
  expect(said(sim)).toContain("each slot gets the data that it had");
  expect(liveData(sim, "pve2")).toEqual(data);
});

it("a disk that the owner has attached elsewhere keeps its data", async (sim) => {
  const data = await addCrossed(sim);
  editConfig(sim.node("pve1"), "100", { scsi1: undefined, virtio0: disk(0) });
  await sim.crash("pve1");
  await sim.run("pve2", failover());
  expect(liveData(sim, "pve2")).toEqual(data);
});

it("a failover refuses to guess after both a migration and a change of slots", async (sim) => {
  await addCrossed(sim);
  await migrate(sim, "pve3");
  editConfig(sim.node("pve3"), "100", { scsi1: undefined, virtio0: disk(1) });
  await sim.crash("pve3");
  const { left } = await sim.run("pve2", failover({ node: "pve3" }));
  expect(left[0]?.why).toMatch(/scsi0 may not be the disk that was scsi1.*--change-hardware/);
  expect(sim.runningOn("100")).toEqual([]);
  await sim.run("pve2", failover({ node: "pve3", changeHardware: true }));
  expect(said(sim)).toContain("scsi0 gets the data that scsi1 had");
  expect(sim.runningOn("100")).toEqual(["pve2"]);
});

it("a guest fails over after a live migration into a storage with another name", async (sim) => {
  addThinStorage(sim, { nodes: ["pve1", "pve3"] });
  addThinStorage(sim, { id: "ssd", group: "vg0", nodes: ["pve2"] });
  await add(sim, { replicas: [] });
  sim.write("100");
  await sim.run("pve1", replicate());
  await untilSynced(sim);
  const data = liveData(sim);
  await migrate(sim, "pve2", " --targetstorage ssd");
  await sim.crash("pve2");
  await sim.run("pve1", failover({ node: "pve2" }));
  expect([sim.runningOn("100"), liveData(sim)]).toEqual([["pve1"], data]);
});

it("a guest fails over after a live migration although it has been moved back to its replica", async (sim) => {
  const data = await addCrossed(sim);
  await migrate(sim, "pve2");
  await sim.crash("pve2");
  await owner(sim, "mv /etc/pve/nodes/pve2/qemu-server/100.conf /etc/pve/nodes/pve1/qemu-server/100.conf");
  await sim.wait(60_000);
  await sim.run("pve1", failover({ node: "pve2", guests: ["100"] }));
  expect([sim.runningOn("100"), liveData(sim)]).toEqual([["pve1"], data]);
});

for (const next of ["sync", "failover"])
  it(`a point outlasts a live migration into a storage with another name, and a ${next}`, async (sim) => {
    addThinStorage(sim, { nodes: ["pve1", "pve3"] });
    addThinStorage(sim, { id: "ssd", group: "vg0", nodes: ["pve2"] });
    await add(sim, { replicas: [] });
    sim.write("100");
    await sim.run("pve1", replicate());
    await untilSynced(sim);
    await set(sim, RESTORE_POINTS, "keep-daily=2");
    await timer(sim);
    const [data, point] = [liveData(sim), await nameOfKind(sim, "scheduled")];
    sim.write("100");
    await sim.wait(120_000);
    await sim.runJob("100-thin0");
    await migrate(sim, "pve2", " --targetstorage ssd");
    if (next === "failover") {
      await sim.crash("pve2");
      await sim.run("pve1", failover({ node: "pve2" }));
      await timer(sim);
      await sim.boot("pve2");
      await sim.wait(60_000);
    }
    await sim.runJob("100-thin0");
    const home = next === "sync" ? "pve2" : "pve1";
    // A second point of the same day would displace it.
    await timer(sim, home);
    expect(await nameOfKind(sim, "scheduled")).toBe(point);
    await sim.run("pve1", restoring(point));
    expect(liveData(sim, home)).toEqual(data);
  });

it("a replica does not follow its slot to a new disk that the owner has put there", async (sim) => {
  await add(sim, { running: false });
  createLv(sim.node("pve1"), "pve/vm-100-disk-2");
  editConfig(sim.node("pve1"), "100", { scsi1: disk(2) });
  expect(await renamesOn(sim, "pve2")).toEqual([]);
});

it("the versions on the guest's own node keep the names of the disks that they were taken of", async (sim) => {
  await add(sim, { running: false });
  editConfig(sim.node("pve1"), "100", { scsi0: disk(1), scsi1: disk(0) });
  expect(await renamesOn(sim, "pve1")).toEqual([]);
});

it("a disk that cannot follow its slot into another pool gives up its name only if another disk has got it", async (sim) => {
  addThinStorage(sim, { id: "ssd", group: "ssd" });
  await add(sim, { running: false });
  const renames = (config: Record<string, string>) =>
    sim.run("pve2", async (cluster) => {
      editConfig(sim.node("pve1"), "100", config);
      const guest = { ...(await readSetup(await cluster.config(), "100")), home: "pve3" };
      const found = findRenames(await readThin(cluster.here), guest);
      return found === "unclear" ? found : found.map(({ final }) => final.replace(/.*tmx_|_sync.*/g, ""));
    });
  const moved = "ssd:vm-100-disk-0,size=1G";
  expect(await renames({ scsi0: moved })).toEqual([]);
  expect(await renames({ scsi0: moved, scsi1: disk(0) })).toEqual(["vm-100-former-0", "vm-100-disk-0"]);
});

function renamesOn(sim: Simulator, node: string) {
  return sim.run(node, async (cluster) =>
    findRenames(await readThin(cluster.here), await readSetup(await cluster.config(), "100")),
  );
}
