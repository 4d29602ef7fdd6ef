import { expect, test } from "bun:test";
import { withSettings } from "../../../../src/pve/guests/edit-config.ts";
import { addBackupStorage, backUp } from "../../../sim/programs/backups.ts";
import { killAtSomeChanges, type Simulator, simulate } from "../../../sim/simulator.ts";
import { createLv, fillThinPool, removeLv } from "../../../sim/thin-pools.ts";
import { failback } from "../../failover/failback/simulated.ts";
import { before, errorOf, failing, failover, records } from "../../failover/on-simulator.ts";
import { byHand, configOf, dataOf, expectKept, restoring } from "../with-points.ts";
import { addHistory, expectAt, it, named, nameOfKind, THIN } from "./history.ts";

for (const kind of ["vm", "ct"] as const) {
  it(`a ${kind} goes to its replica, a point and a snapshot, and forward again, with incremental syncs`, async (sim) => {
    const states = await addHistory(sim, { kind });
    sim.log.length = 0;
    const { saved } = await sim.run("pve3", restoring("replica"));
    await expectAt(sim, states.replica);
    expect(sim.logged(/tune2fs/)).toHaveLength(kind === "ct" ? 2 : 0);
    await sim.run("pve3", restoring(states.point));
    await expectAt(sim, states.atPoint);
    await sim.run("pve3", restoring("one"));
    await expectAt(sim, states.one);
    await byHand(sim, "snapshot", "100", "two");
    await sim.run("pve3", restoring(saved));
    await expectAt(sim, states.now, ["one", "two"]);
    expect(sim.logged(/volumes.pl send .* (empty|unknown)/)).toEqual([]);
    expect(named(sim, "pve2", /kept-/)).toEqual([]);
    for (let left = 3; left > 0; left--)
      await sim.run("pve3", restoring(await nameOfKind(sim, "saved"), { action: "delete" }));
    expect([named(sim, "pve1", /kept-/), records(sim)]).toEqual([[], []]);
    await expectAt(sim, states.now, ["one", "two"]);
  });

  it(`a ${kind} fails over to a point, and --undo returns its last data and its snapshot`, async (sim) => {
    const states = await addHistory(sim, { kind });
    await sim.crash("pve1");
    expect(await errorOf(sim.run("pve2", restoring("one")))).toMatchObject({
      fix: expect.not.stringContaining("--from"),
    });
    await sim.run("pve2", failover({ from: states.point }));
    expect([sim.runningOn("100"), dataOf(sim)]).toEqual([["pve2"], states.atPoint]);
    sim.write("100");
    const there = dataOf(sim);
    await byHand(sim, "snapshot", "100", "away");
    await sim.boot("pve1");
    await sim.wait(200_000);
    await sim.run("pve2", failback({ guests: ["100"], node: "pve1", undo: true }));
    await expectAt(sim, states.now);
    await sim.run("pve2", restoring("away"));
    await expectAt(sim, there, ["away", "one"]);
  });
}

it("the replica is fetched if the guest's node has given up that sync", async (sim) => {
  const states = await addHistory(sim);
  for (const name of named(sim, "pve1", /_sync-/)) removeLv(sim.node("pve1"), name);
  await sim.run("pve1", restoring("replica"));
  await expectAt(sim, states.replica);
  expectKept(sim, states.now);
});

it("a point brings back a disk that has been lost", async (sim) => {
  const states = await addHistory(sim);
  await byHand(sim, "stop", "100");
  removeLv(sim.node("pve1"), "pve/vm-100-disk-0");
  await sim.run("pve1", restoring(states.point));
  await byHand(sim, "start", "100");
  await expectAt(sim, states.atPoint);
});

it("a restore of saved data over a lost disk can be resumed", async (sim) => {
  const states = await addHistory(sim);
  const { saved } = await sim.run("pve1", restoring("one"));
  await byHand(sim, "stop", "100");
  removeLv(sim.node("pve1"), "pve/vm-100-disk-0");
  const repair = failing(sim, /lvm.pl lvrename pve vm-100-disk-1/);
  expect(await errorOf(sim.run("pve1", restoring(saved)))).toBeInstanceOf(Error);
  repair();
  await sim.run("pve1", restoring(saved));
  await byHand(sim, "start", "100");
  await expectAt(sim, states.now);
});

it("a point that is given up during the shutdown is still restored", async (sim) => {
  const states = await addHistory(sim);
  before(sim, /qm shutdown/, () => {
    for (const name of named(sim, "pve1", /auto/)) removeLv(sim.node("pve1"), name);
  });
  await sim.run("pve1", restoring(states.point));
  await expectAt(sim, states.atPoint);
});

it("a restore while the replica's node is off is replicated later, even if its saved state is gone", async (sim) => {
  const states = await addHistory(sim);
  await sim.crash("pve2");
  const { saved } = await sim.run("pve1", restoring(states.point));
  await sim.boot("pve2");
  await sim.run("pve1", restoring(saved, { action: "delete" }));
  await expectAt(sim, states.atPoint);
  expect([named(sim, "pve2", /kept-/), await nameOfKind(sim, "scheduled")]).toEqual([[], states.point]);
});

it("a reversed restore keeps the points, even if its saved state is deleted before the next sync", async (sim) => {
  const states = await addHistory(sim);
  const first = await sim.run("pve1", restoring("one"));
  const repair = failing(sim, /lvm.pl lvcreate .*_sync-|quiesce/);
  const { saved } = await sim.run("pve1", restoring(first.saved));
  await sim.run("pve1", restoring(saved, { action: "delete" }));
  repair();
  await expectAt(sim, states.now);
  expect([named(sim, "pve2", /kept-/), await nameOfKind(sim, "scheduled")]).toEqual([[], states.point]);
});

it("a disk that was added after the point becomes unused, and returns with the saved state", async (sim) => {
  const states = await addHistory(sim);
  await byHand(sim, "set", "100", "--scsi2", "local-lvm:1");
  await byHand(sim, "snapshot", "100", "two");
  const now = dataOf(sim);
  const { saved } = await sim.run("pve1", restoring(states.point));
  await expectAt(sim, states.atPoint, ["one", "two"]);
  expect(configOf(sim).settings.get("unused0")).toBe("local-lvm:vm-100-disk-2");
  await sim.run("pve1", restoring(saved));
  await expectAt(sim, now, ["one", "two"]);
});

it("a guest goes back to a backup, keeps its snapshot, and goes forward again", async (sim) => {
  addBackupStorage(sim);
  const states = await addHistory(sim);
  backUp(sim, "100");
  sim.write("100");
  const later = dataOf(sim);
  const { saved } = await sim.run("pve1", restoring(await nameOfKind(sim, "backup")));
  await expectAt(sim, states.now);
  await sim.run("pve1", restoring(saved));
  await expectAt(sim, later);
  await sim.run("pve1", restoring(states.point));
  await expectAt(sim, states.atPoint);
});

it("a backup of another guest that had the VMID is not put over the present one", async (sim) => {
  addBackupStorage(sim);
  await addHistory(sim);
  await byHand(sim, "set", "100", "--name", "music");
  backUp(sim, "100");
  await byHand(sim, "set", "100", "--name", "files");
  sim.write("100");
  const present = dataOf(sim);
  const refusal = await errorOf(sim.run("pve1", restoring(await nameOfKind(sim, "backup"))));
  expect(refusal).toMatchObject({ fix: expect.stringContaining("--as") });
  expect([sim.runningOn("100"), dataOf(sim)]).toEqual([["pve1"], present]);
});

test.each([
  ["both", "local-zfs"],
  ["thin", "local-lvm"],
] as const)("without a job, a backup is unpacked on a host with %s storage onto %s", (storage, wanted) =>
  simulate({ storage }, async (sim) => {
    addBackupStorage(sim);
    await sim.addGuest("100", { disks: ["local-lvm"] });
    sim.write("100");
    const [then] = dataOf(sim);
    backUp(sim, "100");
    sim.write("100");
    const [later] = dataOf(sim);
    const live = () => sim.node("pve1").running.get("100")?.[0]?.data;
    const { saved } = await sim.run("pve1", restoring(await nameOfKind(sim, "backup")));
    expect(configOf(sim).settings.get("scsi0")).toStartWith(wanted);
    expect(live()).toEqual(then);
    await sim.run("pve1", restoring(saved));
    expect(live()).toEqual(later);
  }),
);

it("a full pool refuses the restore before the guest is stopped", async (sim) => {
  await addHistory(sim);
  for (const fill of [{ data: 1 }, { data: 0.5, metadata: 1 }]) {
    fillThinPool(sim.node("pve1"), fill);
    const withoutZfs = expect.not.stringMatching(/zfs|lvmthin:/i);
    expect(await errorOf(sim.run("pve1", restoring("one")))).toMatchObject({
      code: "E_COPY_ROOM",
      message: withoutZfs,
      fix: withoutZfs,
    });
    expect(sim.runningOn("100")).toEqual(["pve1"]);
  }
});

async function failOverAndReturn(sim: Simulator): Promise<void> {
  await sim.crash("pve1");
  await sim.run("pve2", failover());
  sim.write("100");
  await sim.boot("pve1");
  await sim.wait(200_000);
}

async function snapshotWithMemory(sim: Simulator, name: string): Promise<void> {
  await byHand(sim, "snapshot", "100", "ram");
  const [node, path] = [sim.node(name), `/etc/pve/nodes/${name}/qemu-server/100.conf`];
  createLv(node, "pve/vm-100-state-ram", { data: [`memory on ${name}`] });
  node.write(
    path,
    withSettings(node.read(path) ?? "", new Map([["vmstate", "local-lvm:vm-100-state-ram"]]), "ram"),
  );
}

it("a snapshot in saved data is not confused with a later one of the same name, and returns with its memory", async (sim) => {
  const states = await addHistory(sim);
  await snapshotWithMemory(sim, "pve1");
  await failOverAndReturn(sim);
  await snapshotWithMemory(sim, "pve2");
  const later = dataOf(sim);
  const old = `${await nameOfKind(sim, "unreplicated")}/ram`;
  await sim.run("pve2", restoring(old, { as: "900" }));
  expect(dataOf(sim, "900")).toEqual(states.now);
  await sim.run("pve2", restoring(old));
  await expectAt(sim, states.now, ["one", "ram", "ram-2"], "pve2");
  expect(configOf(sim).settings.get("parent")).toBe("ram-2");
  expect(configOf(sim).sections.get("ram-2")?.get("vmstate")).toBe("local-lvm:vm-100-state-ram-2");
  expect(sim.whereIs("memory on pve1")).toEqual(["pve2:vm-100-state-ram-2"]);
  await byHand(sim, "rollback", "100", "ram");
  expect(dataOf(sim).slice(0, 2)).toEqual(later);
});

test("going back to a point can be killed anywhere", async () => {
  const kills = await killAtSomeChanges(THIN, async (sim, interrupted) => {
    const states = await addHistory(sim, { kind: "ct" });
    await interrupted("pve3", restoring(states.point));
    await sim.run("pve3", restoring(states.point));
    await expectAt(sim, states.atPoint);
    expectKept(sim, states.now);
  });
  expect(kills).toBeGreaterThan(6);
});

test("going to saved data on another node can be killed anywhere", async () => {
  const kills = await killAtSomeChanges(THIN, async (sim, interrupted) => {
    const states = await addHistory(sim);
    await failOverAndReturn(sim);
    const [left, name] = [dataOf(sim), await nameOfKind(sim, "unreplicated")];
    await interrupted("pve3", restoring(name));
    const isOpen = sim.node("pve3").read("/etc/pve/tailmox-restoring.json") !== undefined;
    if (isOpen || (await nameOfKind(sim, "unreplicated")) === name) await sim.run("pve3", restoring(name));
    await expectAt(sim, states.now, ["one"], "pve2");
    expect(named(sim, "pve1", /kept-/)).toEqual([]);
    expectKept(sim, left);
  });
  expect(kills).toBeGreaterThan(10);
});

test("an undo can be killed anywhere", async () => {
  const undo = failback({ guests: ["100"], node: "pve1", undo: true });
  const kills = await killAtSomeChanges(THIN, async (sim, interrupted) => {
    const states = await addHistory(sim);
    await failOverAndReturn(sim);
    const left = dataOf(sim);
    await interrupted("pve3", undo);
    await errorOf(sim.run("pve3", undo));
    await expectAt(sim, states.now);
    expectKept(sim, left);
  });
  expect(kills).toBeGreaterThan(10);
});
