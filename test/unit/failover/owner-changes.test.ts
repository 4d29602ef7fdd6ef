/* Where a replica that differs from its guest is still reported. ../guests/everyday.test.ts has the other cases. */

import { expect } from "bun:test";
import { editConfig } from "../../sim/programs/guest-tasks.ts";
import { ignoreExit } from "../../sim/programs/replication.ts";
import { POOL, volumeOn } from "../../sim/programs/zfs.ts";
import type { Simulator } from "../../sim/simulator.ts";
import { addOldGuest, DISK, pinsOn } from "../restore/deleted-guests.ts";
import { it, pointsOf, restoring } from "../restore/with-points.ts";
import { records } from "./on-simulator.ts";

const SECOND = `${POOL}/vm-100-disk-1`;
const REMOVE = ["qm set 100 --delete scsi1", "qm set 100 --delete unused0"];
const REPLACE = [...REMOVE, "qm set 100 --scsi1 local-zfs:1"];

async function run(sim: Simulator, ...commands: string[]): Promise<void> {
  const node = sim.node("pve1");
  for (const command of commands) await sim.exec(node, node.system, command.split(" "));
}

const addGuest = async (sim: Simulator) =>
  (await addOldGuest(sim, { disks: ["local-zfs", "local-zfs"] })).writes;

async function whileOff(sim: Simulator, work: () => unknown): Promise<void> {
  await sim.crash("pve2");
  await work();
  await sim.boot("pve2");
  await sim.wait(120_000);
}

function expectReported(sim: Simulator, write: string | undefined): void {
  expect(records(sim).map(({ stage, reason }) => [stage, reason])).toEqual([["kept", undefined]]);
  expect(sim.whereIs(write)).toContainEqual(expect.stringContaining(":kept-"));
}

for (const [change, commands] of Object.entries({
  removed: REMOVE,
  replaced: REPLACE,
  "rolled back": ["qm rollback 100 old"],
}))
  it(`what was written to the replica of a disk that is ${change} is reported`, async (sim) => {
    await addGuest(sim);
    if (change === "rolled back") await run(sim, "qm snapshot 100 old", "pvesr run --id 100-0");
    const replica = volumeOn(sim.node("pve2"), SECOND);
    replica.data = [...replica.data, "only on pve2"];
    await whileOff(sim, () => run(sim, ...commands));
    expectReported(sim, "only on pve2");
  });

it("a disk that has vanished from the guest's node is reported", async (sim) => {
  const writes = await addGuest(sim);
  await whileOff(sim, () => sim.node("pve1").volumes.delete(SECOND));
  expectReported(sim, writes[1]);
});

it("a guest that has none of its former disks is reported", async (sim) => {
  const writes = await addGuest(sim);
  await whileOff(sim, () => {
    sim.node("pve1").volumes.clear();
    editConfig(sim.node("pve1"), "100", { scsi0: undefined, scsi1: undefined });
  });
  expectReported(sim, writes[0]);
});

it("a disk that has gone back without a task of Proxmox is reported", async (sim) => {
  await addGuest(sim);
  await run(sim, "qm snapshot 100 old", "qm rollback 100 old", "qm start 100");
  const writes = sim.write("100");
  await sim.runJob("100-0");
  await whileOff(sim, () => run(sim, `zfs rollback -r ${DISK}@old`));
  expectReported(sim, writes[0]);
});

it("moving a guest's only disk is not reported", async (sim) => {
  await addOldGuest(sim, { kind: "ct" });
  await whileOff(sim, () => run(sim, "pct stop 100", "pct move-volume 100 rootfs local-zfs --delete 1"));
  expect([...records(sim), ...pinsOn(sim, "pve2")]).toEqual([]);
});

it("the job continues after a disk was replaced, and the old disk can be opened", async (sim) => {
  const writes = await addGuest(sim);
  await run(sim, ...REPLACE);
  await sim.runJob("100-0").catch(ignoreExit);
  await sim.applySettings();
  await sim.wait(120_000);
  expect(records(sim)).toMatchObject([{ stage: "shown", reason: "restore" }]);
  expect(volumeOn(sim.node("pve2"), SECOND).data).toEqual(["empty"]);
  const saved = (await pointsOf(sim)).find(({ kind }) => kind === "saved");
  await sim.run("pve1", restoring(saved?.name, { action: "mount" }));
  expect(sim.whereIs(writes[1])).toContainEqual(expect.stringContaining(":mounted-"));
});
