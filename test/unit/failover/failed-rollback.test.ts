import { expect, test } from "bun:test";
import { importVolume } from "../../sim/programs/replication.ts";
import { POOL, takeSnapshot, volumeOn } from "../../sim/programs/zfs.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { failback } from "./failback/simulated.ts";
import { before, disabledJobs, errorOf, failing, failover, failPve1, records } from "./on-simulator.ts";
import { CONFIG, findings } from "./with-router.ts";

const DISK = `${POOL}/vm-100-disk-0`;
const EARLIER = `${POOL}/kept-100-20260101-000000-vm-100-disk-0`;

/** Fails VM 100 over. pve1 has a barrier, and a later write that no other node has. */
async function failedOver(sim: Simulator) {
  await failPve1(sim);
  const node = sim.node("pve1");
  const barrier = takeSnapshot(node, `${DISK}@tailmox-lost-1`);
  const volume = volumeOn(node, DISK);
  volume.data = [...volume.data, "last"];
  await sim.run("pve2", failover());
  const clone = (name: string) =>
    node.volumes.set(name, { data: barrier.data, snapshots: [], origin: barrier });
  return { barrier, clone };
}

async function boot(sim: Simulator): Promise<void> {
  await sim.boot("pve1");
  await sim.wait(200_000);
}

async function expectResumed(sim: Simulator, savedOn: readonly string[]): Promise<void> {
  expect([disabledJobs(sim), await findings(sim, "takeover-stalled")]).toEqual([[], []]);
  await sim.runJob("100-0");
  expect(sim.whereIs("last")).toEqual(savedOn.map((node) => expect.stringContaining(`${node}:kept-100-`)));
}

async function expectStalled(sim: Simulator, cause: string): Promise<void> {
  expect(records(sim)).toMatchObject([{ stage: "saved" }]);
  expect(await findings(sim, "takeover-stalled")).toMatchObject([
    { what: expect.stringMatching(new RegExp(`are saved, but .*${cause}`)) },
  ]);
}

test("a volume with saved data on a barrier is saved in place", () =>
  simulate({}, async (sim) => {
    (await failedOver(sim)).clone(EARLIER);
    await boot(sim);
    await expectResumed(sim, ["pve1"]);
    expect(sim.node("pve1").volumes.has(EARLIER)).toBe(true);
  }));

test("saved data that is found only after the transfer does not stall replication", () =>
  simulate({}, async (sim) => {
    const { clone } = await failedOver(sim);
    before(sim, /^pve2: zfs hold .*@__replicate_/, () => clone(EARLIER));
    await boot(sim);
    await expectResumed(sim, ["pve1", "pve2"]);
  }));

test.each(["hold", "clone"])("doctor names a foreign %s, and the changes are saved only once", (kind) =>
  simulate({}, async (sim) => {
    const { barrier, clone } = await failedOver(sim);
    if (kind === "hold") barrier.holds.add("tailmox").add("backup");
    else clone(`${POOL}/mine`);
    await boot(sim);
    await sim.crash("pve1");
    await boot(sim);
    await expectStalled(sim, `${DISK}@tailmox-lost-1 has .*${kind}`);
    barrier.holds.delete("backup");
    sim.node("pve1").volumes.delete(`${POOL}/mine`);
    await sim.wait(90_000);
    await expectResumed(sim, ["pve2"]);
  }),
);

test("after any other failure of the rollback, no reboot sends the changes again", () =>
  simulate({}, async (sim) => {
    await failedOver(sim);
    const repair = failing(sim, /^pve1: zfs rollback/);
    await boot(sim);
    await expectStalled(sim, "it broke");
    for (let boots = 0; boots < 3; boots++) {
      await sim.crash("pve1");
      await boot(sim);
    }
    repair();
    await sim.wait(90_000);
    await expectResumed(sim, ["pve1", "pve2"]);
    expect(records(sim)).toHaveLength(2);
  }));

test("a disk that a migration has renamed is saved whole, so that its job can run", () =>
  simulate({}, async (sim) => {
    await failedOver(sim);
    const [home, path] = [sim.node("pve2"), CONFIG.replace("pve1", "pve2")];
    importVolume(home, `${POOL}/vm-100-disk-1`, volumeOn(home, DISK).snapshots, undefined);
    home.write(path, home.read(path)?.replace("disk-0", "disk-1"));
    await boot(sim);
    await expectResumed(sim, ["pve1"]);
  }));

test("failback says that the changes are saved while the rollback is stuck", () =>
  simulate({}, async (sim) => {
    await failedOver(sim);
    failing(sim, /^pve1: zfs rollback/);
    await boot(sim);
    expect(JSON.stringify(await errorOf(sim.run("pve2", failback({ guests: ["100"] }))))).toMatch(
      /changes on pve1 are saved, but its disks there cannot become a replica: .*it broke/,
    );
    expect(sim.runningOn("100")).toEqual(["pve2"]);
  }));
