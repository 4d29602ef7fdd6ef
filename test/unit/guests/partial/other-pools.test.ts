import { expect, test } from "bun:test";
import { parseGuestConfig } from "../../../../src/pve/guests/config.ts";
import { RESTORE_POINTS } from "../../../../src/state/settings/keys.ts";
import { createVolumes } from "../../../sim/furnish.ts";
import { type GuestSpec, type Simulator, simulate } from "../../../sim/simulator.ts";
import { STORAGES } from "../../../sim/storage-config.ts";
import { findVolume } from "../../../sim/storages.ts";
import { addThinStorage } from "../../../sim/thin-pools.ts";
import { failback } from "../../failover/failback/simulated.ts";
import { disabledJobs, failover, records } from "../../failover/on-simulator.ts";
import { on } from "../../failover/on-thin.ts";
import { bringBack, failOverFrom } from "../../migrate/failed-over.ts";
import { set, timer } from "../../restore/scheduled/on-simulator.ts";
import { byHand, dataOf, pointsOf, restoring } from "../../restore/with-points.ts";
import { textOf } from "./home.ts";

const SPACE = { totalBytes: 2 ** 40, otherBytes: 0 };

/** All three nodes have local-zfs and local-lvm. Only pve1 has the pools of barn and ssd, although storage.cfg does not say so. */
function it(title: string, body: (sim: Simulator) => Promise<void>): void {
  const play = (sim: Simulator) => {
    const home = sim.node("pve1");
    home.zfsPools.set("barn", SPACE);
    home.write(STORAGES, `zfspool: barn\n\tpool barn\n\tcontent images,rootdir\n\n${home.read(STORAGES)}`);
    addThinStorage(sim, { id: "ssd", group: "ssd" });
    for (const node of sim.nodes.slice(1)) node.thinPools.delete("ssd/data");
    return body(sim);
  };
  test(title, () => simulate({ storage: "both" }, play));
}

/** The guest gets these lines after its last sync, and their volumes have their own IDs as data. */
async function addWith(sim: Simulator, id: string, lines: string, spec: GuestSpec): Promise<string> {
  await sim.addGuest(id, { replicas: ["pve2"], ...spec });
  const [home, text] = [sim.node("pve1"), textOf(sim, id) + lines];
  home.write(home.db.guests.get(id)?.path ?? "", text);
  createVolumes(home, parseGuestConfig(text), ({ volid }) => [volid]);
  sim.write(id);
  for (const node of sim.nodes) node.sync();
  return text;
}

const dataAtHome = (sim: Simulator, volid: string) => findVolume(sim.node("pve1"), volid)?.data;

for (const system of ["local-zfs", "local-lvm"])
  for (const option of [",replicate=0", ""])
    it(`a guest on ${system} leaves disks${option} in four pools, and returns to them after two failovers`, async (sim) => {
      const volids = ["barn", "ssd", "local-zfs", "local-lvm"].map((id, at) => `${id}:vm-100-disk-${at + 1}`);
      const lines = volids.map((volid, at) => `scsi${at + 1}: ${volid}${option},size=1G\n`).join("");
      const text = await addWith(sim, "100", lines, { disks: [system], replicas: ["pve2", "pve3"] });
      await failOverFrom(sim);
      const [first = ""] = sim.runningOn("100");
      await bringBack(sim);
      await failOverFrom(sim, first, "pve1");
      await bringBack(sim, first);
      expect(await sim.run("pve3", failback())).toMatchObject({ left: [] });
      expect([sim.runningOn("100"), textOf(sim, "100")]).toEqual([["pve1"], text]);
      expect(volids.map((volid) => dataAtHome(sim, volid))).toEqual(volids.map((volid) => [volid]));
    });

it("a guest that was stopped at the other site gets its disk back, and stays off", async (sim) => {
  const text = await addWith(sim, "100", "scsi1: barn:vm-100-disk-1,replicate=0\n", { disks: ["local-lvm"] });
  await failOverFrom(sim);
  await on(sim, "pve2", "qm stop 100");
  await bringBack(sim);
  await sim.run("pve3", failback());
  expect([sim.runningOn("100"), textOf(sim, "100")]).toEqual([[], text]);
});

it("--undo gives the disk back while the home is still offline", async (sim) => {
  const text = await addWith(sim, "100", "scsi1: barn:vm-100-disk-1,replicate=0\n", { disks: ["local-lvm"] });
  await failOverFrom(sim);
  await sim.run("pve3", failback({ undo: true }));
  await bringBack(sim);
  expect([sim.runningOn("100"), textOf(sim, "100")]).toEqual([["pve1"], text]);
  expect(dataAtHome(sim, "barn:vm-100-disk-1")).toEqual(["barn:vm-100-disk-1"]);
});

for (const pending of ["delete: scsi1", "scsi1: none,media=cdrom"])
  it(`a disk with the pending change "${pending}" keeps its name at home`, async (sim) => {
    const volid = "barn:vm-100-disk-1";
    await addWith(sim, "100", `scsi1: ${volid},replicate=0\n\n[PENDING]\n${pending}\n`, {
      disks: ["local-lvm"],
    });
    await failOverFrom(sim);
    expect([sim.runningOn("100"), textOf(sim, "100").includes(volid)]).toEqual([["pve2"], false]);
    await bringBack(sim);
    expect(dataAtHome(sim, volid)).toEqual([volid]);
  });

it("replication stays paused while the pool of a left disk that it used to send is not imported", async (sim) => {
  await addWith(sim, "100", "scsi1: barn:vm-100-disk-1,size=1G\n", { disks: ["local-zfs"] });
  await failOverFrom(sim);
  const home = sim.node("pve1");
  const disk = home.volumes.get("barn/vm-100-disk-1");
  home.volumes.delete("barn/vm-100-disk-1");
  home.zfsPools.delete("barn");
  await bringBack(sim);
  expect(disabledJobs(sim)).toEqual(["100-0"]);
  expect(JSON.stringify(records(sim))).toContain("pve1 does not have the ZFS dataset barn");
  home.zfsPools.set("barn", SPACE);
  if (disk) home.volumes.set("barn/vm-100-disk-1", disk);
  await sim.wait(150_000);
  expect(disabledJobs(sim)).toEqual([]);
});

it("a disk that another guest replicates keeps its snapshots, and is attached only after that guest's return", async (sim) => {
  await sim.addGuest("101", { replicas: ["pve2"], disks: ["local-zfs", "local-zfs"] });
  const text = await addWith(sim, "100", "scsi1: local-zfs:vm-101-disk-1,replicate=0\n", {
    disks: ["local-lvm"],
  });
  sim.write("101");
  await failOverFrom(sim);
  await bringBack(sim);
  await sim.runJob("101-0");
  await sim.run("pve3", failback({ guests: ["100"] }));
  expect(sim.output.join("\n")).toContain("belongs to guest 101, which has to fail back from pve2 first");
  expect(textOf(sim, "100")).not.toContain("scsi1");
  await sim.run("pve3", failback({ guests: ["101"] }));
  await sim.run("pve3", failback());
  expect(textOf(sim, "100")).toBe(text);
});

it("a disk that another guest has left at home outlasts the deletion of its owner", async (sim) => {
  const line = "scsi1: barn:vm-101-disk-1,replicate=0\n";
  await addWith(sim, "101", line, { disks: ["local-lvm"] });
  const text = await addWith(sim, "100", line, { disks: ["local-lvm"] });
  await failOverFrom(sim);
  await on(sim, "pve2", "qm stop 101");
  await on(sim, "pve2", "qm destroy 101");
  await bringBack(sim);
  await sim.applySettings();
  await sim.run("pve3", failback());
  expect([sim.runningOn("100"), textOf(sim, "100")]).toEqual([["pve1"], text]);
  expect(dataAtHome(sim, "barn:vm-101-disk-1")).toEqual(["barn:vm-101-disk-1"]);
});

it("a snapshot that a failover has taken from the guest can be restored without its other disk", async (sim) => {
  const volid = "barn:vm-100-disk-1";
  await addWith(sim, "100", `scsi1: ${volid},replicate=0\n`, { disks: ["local-lvm"] });
  await byHand(sim, "snapshot", "100", "one");
  const [system] = dataOf(sim);
  sim.write("100");
  const [, data] = dataOf(sim);
  await failOverFrom(sim);
  await bringBack(sim);
  await sim.run("pve3", failback());
  await sim.run("pve1", restoring("one"));
  expect<unknown>(dataOf(sim)).toEqual([system, data]);
});

it("a failover to a restore point starts the guest without the disk, and the failback attaches it", async (sim) => {
  await addWith(sim, "100", "scsi1: barn:vm-100-disk-1,size=1G\n", { disks: ["local-lvm"] });
  await set(sim, RESTORE_POINTS, "keep-daily=2");
  await timer(sim);
  const [system] = dataOf(sim);
  sim.write("100");
  await sim.runJob("100-thin0");
  const [, data] = dataOf(sim);
  const from = (await pointsOf(sim)).find(({ kind }) => kind === "scheduled")?.name;
  await sim.crash("pve1");
  await sim.run("pve3", failover({ from, acceptRisks: ["missing-data"] }));
  expect<unknown>(dataOf(sim)).toEqual([system]);
  await bringBack(sim);
  await sim.run("pve3", failback());
  expect<unknown>(dataOf(sim)).toEqual([system, data]);
});

it("--yes alone does not start a guest without its data", async (sim) => {
  await addWith(sim, "100", "scsi1: barn:vm-100-disk-1,size=1G\n", { disks: ["local-lvm"] });
  await sim.crash("pve1");
  const { left } = await sim.run("pve3", failover());
  expect([left[0]?.why, sim.runningOn("100")]).toEqual([expect.stringContaining("missing-data"), []]);
});
