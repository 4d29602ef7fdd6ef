import { describe, expect, test } from "bun:test";
import { deleteSavedData } from "../../../src/failover/unreplicated/saved-data.ts";
import { destroySnapshot, POOL, rollBack, takeSnapshot, volumeOn } from "../../sim/programs/zfs.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { bringBack, failOverFrom, listed } from "../migrate/failed-over.ts";
import { editConfig, migrate, stateOf } from "../migrate/simulated.ts";
import { errorOf, OPTIONS, records } from "./on-simulator.ts";

const DISK = `${POOL}/vm-100-disk-0`;
const SAVED = [expect.stringMatching(/^pve2:kept-100-/)];

function it(title: string, body: (sim: Simulator) => Promise<void>): void {
  test(title, () => simulate({}, (sim) => sim.addGuest("100", { replicas: ["pve2"] }).then(() => body(sim))));
}

async function thereAndBack(sim: Simulator): Promise<void> {
  await failOverFrom(sim);
  await bringBack(sim);
  const [later] = sim.write("100");
  await sim.runJob("100-0");
  await migrate(sim, { target: "pve1" });
  await sim.runJob("100-0");
  expect(stateOf(sim)).toBe("running on pve1");
  expect(sim.whereIs(later)).toEqual(["pve1:vm-100-disk-0", "pve2:vm-100-disk-0"]);
}

describe("saving, replication and the failback work", () => {
  it("after a snapshot with a RAM state that was never replicated", async (sim) => {
    const [write] = sim.write("100");
    const state = `${POOL}/vm-100-state-before`;
    takeSnapshot(sim.node("pve1"), `${DISK}@before`);
    sim.node("pve1").volumes.set(state, { data: ["memory"], snapshots: [] });
    const section = "scsi0: local-zfs:vm-100-disk-0,size=1G\nvmstate: local-zfs:vm-100-state-before\n";
    editConfig(sim, (text) => `${text}parent: before\n\n[before]\n${section}`);
    await thereAndBack(sim);
    expect([sim.whereIs(write), sim.whereIs("memory")]).toEqual([
      SAVED,
      [expect.stringMatching(/^pve1:kept-100-/)],
    ]);
    expect(await listed(sim)).not.toContain("whole disk");
    const options = { ...OPTIONS, id: "100", withSnapshots: ["before"] };
    await sim.run("pve3", (cluster, ui) => deleteSavedData(cluster, options, ui));
    expect([records(sim), sim.whereIs("memory")]).toEqual([[], []]);
  });

  it("after a rollback that was never replicated", async (sim) => {
    const [pve1, volume] = [sim.node("pve1"), volumeOn(sim.node("pve1"), DISK)];
    const snapshot = takeSnapshot(pve1, `${DISK}@before`);
    editConfig(sim, (text) => `${text}parent: before\n\n[before]\nscsi0: local-zfs:vm-100-disk-0,size=1G\n`);
    sim.write("100");
    await sim.runJob("100-0");
    for (const one of volume.snapshots.filter((other) => other !== snapshot))
      destroySnapshot(pve1, volume, one);
    rollBack(pve1, volume, snapshot, false);
    const [write] = sim.write("100");
    await thereAndBack(sim);
    expect(sim.whereIs(write)).toEqual(SAVED);
  });

  it("after changes to a disk that is unused by now", async (sim) => {
    sim.node("pve1").volumes.set(`${POOL}/vm-100-disk-1`, { data: [], snapshots: [] });
    editConfig(sim, (text) => `${text}unused0: local-zfs:vm-100-disk-1\n`);
    await sim.runJob("100-0");
    volumeOn(sim.node("pve1"), `${POOL}/vm-100-disk-1`).data = ["detached"];
    await thereAndBack(sim);
    expect(sim.whereIs("detached")).toEqual(SAVED);
  });
});

it("an unused disk that the guest's node lacks is refused with the true reason", async (sim) => {
  editConfig(sim, (text) => `${text}unused0: local-zfs:vm-100-disk-1\n`);
  expect(await errorOf(migrate(sim))).toMatchObject({
    likely: expect.stringContaining("its unused disk local-zfs:vm-100-disk-1 does not exist on pve1"),
    fix: expect.stringContaining("qm set 100 --delete unused0"),
  });
});
