import { describe, expect, test } from "bun:test";
import { formatMounted, formatWholeDisks } from "../../../src/failover/report.ts";
import { deleteSavedData, showSavedData } from "../../../src/failover/unreplicated/saved-data.ts";
import { recoverCluster } from "../../../src/membership/recover/recover.ts";
import { removeFromCluster } from "../../../src/membership/remove/remove.ts";
import { readSetup } from "../../../src/pve/guests/guest.ts";
import { nameOf } from "../../../src/state/records/failovers.ts";
import { driver } from "../../../src/storage/disks.ts";
import { faults } from "../../sim/faults.ts";
import { moveConfig } from "../../sim/programs/guests.ts";
import { POOL } from "../../sim/programs/zfs.ts";
import { killAtEachChange, type Work } from "../../sim/simulator.ts";
import { createLv, fillThinPool, lvOn, lvsOn, removeLv } from "../../sim/thin-pools.ts";
import { restoring } from "../restore/with-points.ts";
import { backedUp, configOf, editConfig, said } from "./backed-up.ts";
import { errorOf, expectOrder, failing, failover, OPTIONS, records } from "./on-simulator.ts";
import {
  addWritten,
  adviceToStart,
  bootAndSave,
  DISKS,
  dataOn,
  disksOn,
  expectSaved,
  it,
  JOB,
  on,
  THIN,
} from "./on-thin.ts";

const BOTH = { ...THIN, storage: "both" } as const;
const promote: Work<void> = async (cluster) =>
  driver.promote(cluster, cluster.here, await readSetup(await cluster.config(), "100"));

describe("a failover on LVM-thin", () => {
  it("starts a container from its last sync, without ext4's wait", async (sim) => {
    const { synced } = await addWritten(sim, { kind: "ct" });
    await sim.crash("pve1");
    sim.log.length = 0;
    await sim.run("pve2", failover({ dryRun: true }));
    expect(disksOn(sim, "pve2")).toEqual([]);
    await sim.run("pve2", failover());
    expect(dataOn(sim, "pve2")).toEqual(synced);
    expectOrder(
      sim,
      /pool.pl/,
      /lvcreate/,
      /clear_mmp.*disk-0/,
      /clear_mmp.*disk-1/,
      /lvrename pve tmxnew_/,
      /pve2: pct start/,
    );
    expect(said(sim)).not.toMatch(/lvmthin:|ZFS/);
  });

  test("is finished by its service or a second run after a kill at any change, and keeps a foreign volume", async () => {
    let round = 0;
    await killAtEachChange(THIN, async (sim, interrupted) => {
      const { synced } = await addWritten(sim);
      createLv(sim.node("pve2"), "pve/vm-100-disk-1", { data: ["foreign"] });
      await sim.crash("pve1");
      await interrupted("pve2", failover());
      if (records(sim).length === 0 || round++ % 2 === 0) await sim.run("pve2", failover());
      await sim.wait(40_000);
      expect(dataOn(sim, "pve2")).toEqual(synced);
      expect(disksOn(sim, "pve2")).toEqual(["kept-vm-100-disk-1", ...DISKS]);
      expectWholeDisk(records(sim).flatMap(({ kept }) => kept));
    });
  });

  it("matches a configuration that is newer than the version", async (sim) => {
    createLv(sim.node("pve1"), "pve/vm-100-cloudinit");
    await addWritten(sim, { config: "ide2: local-lvm:vm-100-cloudinit,media=cdrom\n" });
    createLv(sim.node("pve1"), "pve/vm-100-disk-2");
    editConfig(sim, (text) => text.replace("1G", "2G").replace(/scsi1.*/, "scsi2: local-lvm:vm-100-disk-2"));
    await sim.crash("pve1");
    await sim.run("pve2", failover({ acceptRisks: ["missing-data"] }));
    expect(configOf(sim).text.match(/^scsi.*/gm)).toEqual(["scsi0: local-lvm:vm-100-disk-0,size=1G"]);
    expect(sim.runningOn("100")).toEqual(["pve2"]);
    expect(disksOn(sim, "pve2")).not.toContain("vm-100-disk-1");
    await bootAndSave(sim);
    expect(disksOn(sim, "pve1")).toEqual(["kept-vm-100-disk-0", "kept-vm-100-disk-1", "vm-100-disk-2"]);
  });

  it("refuses a full pool, and a version that lacks a disk", async (sim) => {
    await addWritten(sim);
    await sim.crash("pve1");
    const pve2 = sim.node("pve2");
    const why = async () => (await sim.run("pve2", failover())).left[0]?.why;
    fillThinPool(pve2, { metadata: 1 });
    expect(await why()).toContain("the thin pool pve/data on pve2 is full");
    fillThinPool(pve2, {});
    removeLv(pve2, lvsOn(pve2).at(-1) ?? "");
    expect(await why()).toContain("vm-100-disk-0 has not been replicated to pve2 yet");
  });

  it("takes no volume away from another guest", async (sim) => {
    const { synced } = await addWritten(sim);
    createLv(sim.node("pve2"), "pve/vm-100-disk-0", { data: ["foreign"] });
    await sim.addGuest("200", { on: "pve2", running: false, config: "scsi1: local-lvm:vm-100-disk-0\n" });
    await sim.crash("pve1");
    expect(await errorOf(sim.run("pve2", failover()))).toMatchObject({
      likely: expect.stringContaining("guest 200 uses another"),
    });
    expect([configOf(sim).node, sim.whereIs("foreign")]).toEqual(["pve1", ["pve2:vm-100-disk-0"]]);
    await on(sim, "pve2", "qm set 200 --delete scsi1");
    await sim.run("pve2", failover());
    expect(dataOn(sim, "pve2")).toEqual(synced);
  });

  for (const [mover, ha, ms] of [
    ["HA is about to move", true, 0],
    ["HA has moved", true, 240_000],
    ["the owner has moved", false, 70_000],
  ] as const)
    it(`starts a guest that ${mover} to its versions`, async (sim) => {
      const { synced, unsynced } = await addWritten(sim, { ha });
      await sim.crash("pve1");
      if (!ha) moveConfig(sim.node("pve2"), "100", "pve2");
      await sim.wait(ms);
      expect(sim.runningOn("100")).toEqual([]);
      if (ms > 0) expect(await adviceToStart(sim)).toEqual(["if pve1 has failed: tailmox failover pve1 100"]);
      await sim.run("pve2", failover());
      expect(dataOn(sim, "pve2")).toEqual(synced);
      await bootAndSave(sim);
      expectSaved(sim, unsynced);
    });

  it(
    "follows recover on two nodes without a QDevice, and a move by hand",
    async (sim) => {
      const { synced, unsynced } = await addWritten(sim);
      await sim.crash("pve1");
      await sim.run("pve2", (cluster, ui) =>
        recoverCluster(cluster, { ...OPTIONS, keep: undefined, acceptRisks: ["alone"] }, ui),
      );
      moveConfig(sim.node("pve2"), "100", "pve2");
      await sim.run("pve2", failover({ guests: ["100"] }));
      expect(dataOn(sim, "pve2")).toEqual(synced);
      await bootAndSave(sim);
      expectSaved(sim, unsynced);
    },
    { ...THIN, qdevice: false },
  );

  it("is not needed for a moved guest whose old node has lost its disks", async (sim) => {
    const { synced } = await addWritten(sim);
    await on(sim, "pve1", "qm stop 100");
    for (const lv of lvsOn(sim.node("pve1"))) removeLv(sim.node("pve1"), lv);
    moveConfig(sim.node("pve2"), "100", "pve2");
    await sim.wait(20_000);
    expect(await adviceToStart(sim)).toEqual(["to continue from its last sync: tailmox restore 100 replica"]);
    await sim.run("pve2", restoring("replica"));
    if (sim.runningOn("100").length === 0) await on(sim, "pve2", "qm start 100");
    expect([dataOn(sim, "pve2"), disksOn(sim, "pve2")]).toEqual([synced, DISKS]);
  });

  it("says how to use a volume that it has set aside", async (sim) => {
    await addWritten(sim);
    createLv(sim.node("pve2"), "pve/vm-100-disk-0", { data: ["foreign"] });
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    const shown = await sim.run("pve2", (cluster, ui) =>
      showSavedData(cluster, { ...OPTIONS, id: "100" }, ui),
    );
    const lines = shown
      ? [
          ...formatMounted(shown.volumes, { guest: "100", point: "saved" }),
          ...formatWholeDisks(shown.failover, shown.volumes),
        ]
      : [];
    expect(lines.join() + said(sim)).not.toMatch(/lvmthin:|zfs|zvol/);
    await on(
      sim,
      "pve2",
      lines
        .find((line) => line.includes("lvcreate"))
        ?.trim()
        .replace("-N", "-5") ?? "",
    );
    await bootAndSave(sim);
    const id = shown ? nameOf(shown.failover) : "";
    await sim.run("pve2", (cluster, ui) =>
      deleteSavedData(cluster, { ...OPTIONS, id, acceptRisks: ["whole-disk"] }, ui),
    );
    expect(sim.whereIs("foreign")).toEqual(["pve2:vm-100-disk-5"]);
  });

  it("continues from a node's own newer disks if they have not been saved yet", async (sim) => {
    const { unsynced } = await addWritten(sim);
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    const repair = failing(sim, /^pve1: lvm.pl/);
    await bootAndSave(sim);
    await sim.crash("pve2");
    repair();
    await sim.run("pve1", failover({ node: "pve2" }));
    expect(dataOn(sim, "pve1")).toEqual(unsynced);
  });
});

function expectWholeDisk(kept: readonly { readonly origin?: string | undefined }[]): void {
  expect(kept.map(({ origin }) => origin)).toEqual([undefined]);
}

describe("a promotion", () => {
  it(
    "gives the guests and templates of a removed node their disks",
    async (sim) => {
      const { synced } = await addWritten(sim);
      await on(sim, "pve1", "qm snapshot 100 before");
      await sim.addGuest("101", { replicas: ["pve2"], running: false });
      await on(sim, "pve1", "qm template 101");
      await sim.runJob("101-thin0");
      await sim.crash("pve1");
      moveConfig(sim.node("pve2"), "100", "pve2");
      await sim.run("pve3", (cluster, ui) =>
        removeFromCluster(cluster, { ...OPTIONS, acceptRisks: [], plane: undefined }, ui),
      );
      await on(sim, "pve2", "qm start 100");
      expect(dataOn(sim, "pve2")).toEqual(synced);
      expect(configOf(sim).text).not.toContain("before");
      expect(lvOn(sim.node("pve2"), "pve/base-101-disk-0").lv.isReadOnly).toBe(true);
    },
    { storage: "thin" },
  );

  it("does not mix an interrupted one with a later version", async (sim) => {
    await addWritten(sim);
    const repair = failing(sim, /lvrename pve tmxnew_/);
    await errorOf(sim.run("pve2", promote));
    repair();
    const later = sim.write("100");
    await sim.runJob(JOB);
    await on(sim, "pve2", "lvrename pve tmxnew_vm-100-disk-0 vm-100-disk-0");
    await sim.run("pve2", promote);
    expect(DISKS.map((lv) => lvOn(sim.node("pve2"), `pve/${lv}`).data.at(-1))).toEqual(later);
    expect(disksOn(sim, "pve2")).toEqual(["kept-vm-100-disk-0", ...DISKS]);
  });

  it("leaves the disks of a guest on its own node alone, also after a rollback", async (sim) => {
    await addWritten(sim, { running: false });
    for (const verb of ["snapshot", "rollback"]) await on(sim, "pve1", `qm ${verb} 100 before`);
    sim.log.length = 0;
    await sim.run("pve1", promote);
    expect(sim.logged(/lvm\.pl/)).toEqual([]);
  });
});

describe("guests without a job on LVM-thin", () => {
  it("fail over from a backup and keep their old disks, without any LVM program", async (sim) => {
    const { saved, unsaved } = await backedUp(sim);
    faults.set(sim, (line) => (/: (?:lvs|lvm\.pl) /.test(line) ? "fails" : undefined));
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    expect(dataOn(sim, "pve2")).toEqual([saved]);
    await bootAndSave(sim);
    expect(sim.whereIs(unsaved)).toEqual(["pve1:vm-100-disk-0"]);
    expect(records(sim)).toMatchObject([{ stage: "kept", disks: ["local-lvm:vm-100-disk-0"] }]);
    expect(sim.logged(/: (?:lvs|lvm\.pl) /)).toEqual([]);
  });

  for (const [trouble, commands] of [
    ["cannot be read", /^\S+ (?:lvs|list-replicated-lvs\.sh) /],
    ["refuses changes", /lvm\.pl/],
  ] as const)
    it(
      `fail over on ZFS while LVM ${trouble}`,
      async (sim) => {
        await addWritten(sim);
        createLv(sim.node("pve1"), "pve/vm-101-disk-1");
        await sim.addGuest("101", {
          replicas: ["pve2"],
          config: "scsi1: local-lvm:vm-101-disk-1,replicate=0\n",
        });
        const [write] = sim.write("101");
        await sim.crash("pve1");
        faults.set(sim, (line) => (commands.test(line) ? "fails" : undefined));
        await errorOf(sim.run("pve2", failover({ acceptRisks: ["missing-data"] })));
        expect([sim.runningOn("101"), configOf(sim).node]).toEqual([["pve2"], "pve1"]);
        await bootAndSave(sim);
        expect(records(sim).find(({ guest }) => guest === "101")).toMatchObject({
          stage: "kept",
          pools: [POOL],
          otherPools: [],
        });
        expect(sim.whereIs(write).join()).toContain("kept-101");
        expect(disksOn(sim, "pve1")).toEqual([...DISKS, "vm-101-disk-1"]);
      },
      BOTH,
    );
});
