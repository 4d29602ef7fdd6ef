import { describe, expect, test } from "bun:test";
import { FAILOVERS_FILE } from "../../../src/state/records/failover-format.ts";
import { addBackupStorage, backUp } from "../../sim/programs/backups.ts";
import { moveConfig, startGuest } from "../../sim/programs/guests.ts";
import { withGuestLock } from "../../sim/programs/replication.ts";
import { isActive } from "../../sim/programs/systemd.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { createLv, lvsOn } from "../../sim/thin-pools.ts";
import { isShortRun } from "../../slice.ts";
import { COMPARE, destroy, formerFiles, NEW, OLD, savedConfigs } from "../restore/deleted-guests.ts";
import { configOf, editConfig, said } from "./backed-up.ts";
import { failover, killBefore, records } from "./on-simulator.ts";
import {
  addWritten,
  adviceToStart,
  bootAndSave,
  cutPowerAt,
  DISKS,
  dataOn,
  disksOn,
  expectSaved,
  it,
  JOB,
  on,
  THIN,
} from "./on-thin.ts";

const KEPT = DISKS.map((lv) => `kept-${lv}`);
const THREE = { storage: "thin" } as const;

async function failOver(sim: Simulator): Promise<void> {
  await sim.wait(4_000);
  sim.node("pve1").sync();
  await sim.crash("pve1");
  await sim.run("pve2", failover());
}

function expectSnapshotSaved(sim: Simulator): void {
  expect(disksOn(sim, "pve1")).toEqual([...KEPT, ...KEPT.map((lv) => `snap_${lv}_before`)]);
  expect(Object.values(savedConfigs(sim))).toEqual([expect.stringContaining("[before]")]);
  const changes = { node: "pve1", origin: expect.any(String) };
  expect(records(sim)).toMatchObject([{ stage: "kept", kept: [changes, changes] }]);
}

/** `play` says whether the node has lost its power. */
async function atEachChange(play: (sim: Simulator, count: number) => Promise<boolean>): Promise<void> {
  let count = isShortRun() ? 3 : 1;
  while ((await simulate(THIN, (sim) => play(sim, count))) && !isShortRun()) count++;
}

describe("when a node with LVM-thin returns", () => {
  test("its disks and snapshots are saved in spite of a power failure, and the next sync is incremental", () =>
    atEachChange(async (sim, count) => {
      const { unsynced } = await addWritten(sim);
      await on(sim, "pve1", "qm snapshot 100 before");
      await failOver(sim);
      expect(configOf(sim).text).not.toContain("before");
      expect(said(sim)).toContain("its snapshots stay on pve1 until the failback: before");
      expect(said(sim)).not.toContain("will be removed");
      const wasCut = cutPowerAt(sim, "pve1", count <= 6 ? count : Number.POSITIVE_INFINITY);
      await bootAndSave(sim);
      if (wasCut()) await bootAndSave(sim).then(() => sim.wait(60_000));
      expectSaved(sim, unsynced);
      expectSnapshotSaved(sim);
      const [later] = sim.write("100");
      await sim.runJob(JOB);
      expect(sim.whereIs(later).join()).toContain("pve1:tmx_");
      expect(sim.logged(/^pve2: volumes.pl send .* (?:empty|unknown)$/)).toEqual([]);
      return wasCut();
    }));

  for (const hasSnapshot of [false, true])
    it(`unchanged disks are ${hasSnapshot ? "kept for their snapshots" : "deleted"}`, async (sim) => {
      await addWritten(sim, { running: false });
      if (hasSnapshot) await on(sim, "pve1", "qm snapshot 100 before");
      await failOver(sim);
      await bootAndSave(sim);
      if (hasSnapshot) expectSnapshotSaved(sim);
      else expect([disksOn(sim, "pve1"), records(sim)]).toEqual([[], []]);
      await sim.wait(60_000);
      expect(sim.nodes.filter((node) => isActive(node, COMPARE))).toEqual([]);
    });

  it("the loss of the record, of the pause and of the saved configuration loses nothing", async (sim) => {
    const { unsynced } = await addWritten(sim);
    await on(sim, "pve1", "qm snapshot 100 before");
    await failOver(sim);
    const pve2 = sim.node("pve2");
    await sim.run("pve2", ({ replication }) => replication.setEnabled([JOB], true));
    for (const path of [FAILOVERS_FILE, ...pve2.find("/etc/pve/priv/tailmox-saved")])
      pve2.write(path, undefined);
    await bootAndSave(sim);
    expectSnapshotSaved(sim);
    expectSaved(sim, unsynced);
    pve2.write(FAILOVERS_FILE, undefined);
    await sim.crash("pve1");
    await bootAndSave(sim);
    expectSnapshotSaved(sim);
  });

  for (const winner of ["pve1", "pve2"])
    it(
      `a second instance is stopped and saved, if the database of ${winner} wins`,
      async (sim) => {
        await addWritten(sim);
        await on(sim, "pve1", "qm snapshot 100 before");
        await sim.wait(32_000);
        await sim.partition("pve2");
        await sim.run("pve2", failover({ acceptRisks: ["alone", "alive"] }));
        const writes = sim.write("100");
        sim.node(winner).db.version += 100_000;
        await sim.partition();
        await sim.wait(90_000);
        expect([sim.runningOn("100"), dataOn(sim, "pve2")]).toEqual([["pve2"], writes.slice(2)]);
        expectSaved(sim, writes.slice(0, 2));
        expectSnapshotSaved(sim);
        await sim.runJob(JOB);
      },
      THREE,
    );

  it("it keeps a guest that was not reassigned yet, and the new disks go", async (sim) => {
    const { unsynced } = await addWritten(sim);
    await sim.crash("pve1");
    await killBefore(sim, /lvrename pve tmxnew_vm-100-disk-0/);
    await bootAndSave(sim);
    await sim.wait(60_000);
    expect([dataOn(sim, "pve1"), disksOn(sim, "pve2"), records(sim)]).toEqual([unsynced, [], []]);
    await sim.runJob(JOB);
  });

  it("its disks stay for a guest that was moved without them, and the advice works", async (sim) => {
    const { unsynced } = await addWritten(sim);
    await sim.crash("pve1");
    moveConfig(sim.node("pve2"), "100", "pve2");
    await bootAndSave(sim);
    expect((await adviceToStart(sim)).join()).toBe(
      "its disks are on pve1; to return it to them: mv /etc/pve/nodes/pve2/qemu-server/100.conf /etc/pve/nodes/pve1/qemu-server/100.conf; then on pve1: qm start 100",
    );
    moveConfig(sim.node("pve2"), "100", "pve1");
    startGuest(sim.node("pve1"), "100");
    expect(dataOn(sim, "pve1")).toEqual(unsynced);
    await sim.wait(30_000);
    await sim.runJob(JOB);
    expect(records(sim)).toEqual([]);
  });

  it("a guest that was moved back to it by hand has its snapshots again", async (sim) => {
    await addWritten(sim);
    await on(sim, "pve1", "qm snapshot 100 before");
    const { text } = configOf(sim);
    await failOver(sim);
    const writes = sim.write("100");
    await on(sim, "pve2", "qm stop 100");
    moveConfig(sim.node("pve2"), "100", "pve1");
    await bootAndSave(sim);
    expect(configOf(sim).text.split("\n").sort()).toEqual(text.split("\n").sort());
    expectSaved(sim, writes, "pve2");
  });

  it("a volume that Proxmox's migration is creating there is left alone", async (sim) => {
    await addWritten(sim);
    await failOver(sim);
    const pve2 = sim.node("pve2");
    pve2.write("/etc/pve/nodes/pve2/qemu-server/100.conf", `lock: migrate\n${configOf(sim).text}`);
    createLv(sim.node("pve1"), "pve/vm-100-disk-2");
    await withGuestLock(pve2, "100", () => bootAndSave(sim));
    expect(disksOn(sim, "pve1")).toEqual([...DISKS, "vm-100-disk-2"]);
  });
});

describe("the replica on LVM-thin", () => {
  test("of a deleted guest is saved in spite of a power failure, and the snapshots on its node go", () =>
    atEachChange(async (sim, count) => {
      const { synced } = await addWritten(sim, { config: OLD });
      const { text } = configOf(sim);
      const wasCut = cutPowerAt(sim, "pve2", count);
      await destroy(sim);
      await sim.wait(150_000);
      if (wasCut()) await bootAndSave(sim, "pve2");
      expect(synced.map((write) => sim.whereIs(write).join())).toEqual(
        DISKS.map((lv) => expect.stringMatching(new RegExp(`^pve2:kept-[\\d-]+${lv}$`))),
      );
      expect(records(sim)).toMatchObject([{ reason: "deleted", kept: [{}, {}] }]);
      expect([Object.values(savedConfigs(sim)), formerFiles(sim), lvsOn(sim.node("pve1"))]).toEqual([
        [text],
        [],
        [],
      ]);
      return wasCut();
    }));

  it("is saved once after a backup was restored over its guest, and replication continues", async (sim) => {
    const vault = addBackupStorage(sim);
    await addWritten(sim, { config: OLD });
    backUp(sim, "100");
    const writes = sim.write("100");
    await sim.runJob(JOB);
    await on(sim, "pve1", "qm stop 100");
    await on(sim, "pve1", `qmrestore ${vault.backups[0]?.volid} 100 --force 1 --storage local-lvm`);
    await sim.wait(150_000);
    expect(records(sim)).toMatchObject([{ kept: [{}, {}] }]);
    for (const write of writes) expect(sim.whereIs(write)).toEqual([expect.stringContaining("pve2:kept-")]);
    await failOver(sim);
    expect(sim.runningOn("100")).toEqual(["pve2"]);
  });

  it("stays when the guest only gets another UUID", async (sim) => {
    await addWritten(sim, { config: OLD });
    const before = lvsOn(sim.node("pve2"));
    editConfig(sim, (text) => text.replace(OLD, NEW));
    await sim.wait(30_000);
    expect([lvsOn(sim.node("pve2")), records(sim), formerFiles(sim)]).toEqual([before, [], []]);
  });
});
