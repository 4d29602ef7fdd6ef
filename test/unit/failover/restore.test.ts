import { describe, expect, test } from "bun:test";
import { addBackupStorage, addThinGuest, backUp, RESTORE_MS } from "../../sim/programs/backups.ts";
import { killAtEachChange, simulate } from "../../sim/simulator.ts";
import {
  backedUp,
  configOf,
  editConfig,
  expectNoLeftovers,
  FIREWALL,
  KINDS,
  LAYOUT,
  openDisks,
  rehearse,
  said,
  volumesOn,
  whenLiveVmRuns,
} from "./backed-up.ts";
import { before, failing, failover, records } from "./on-simulator.ts";

describe("a failover from a backup", () => {
  test.each(KINDS)("restores %s, wherever it is killed", async (_, kind, type) => {
    const kills = await killAtEachChange(LAYOUT, async (sim, interrupted) => {
      const { saved, unsaved } = await backedUp(sim, kind, type);
      await sim.crash("pve1");
      await interrupted("pve2", failover());
      expect((await sim.run("pve2", failover())).left).toEqual([]);
      expect(openDisks(sim)).toEqual([saved]);
      expect(volumesOn(sim, "pve2")).toEqual([`pve/vm-100-disk-${type === "pbs" ? 0 : 1}`]);
      expect(configOf(sim).text).toContain("onboot: 1");
      expect(configOf(sim).text).not.toContain("lock");
      expect(sim.node("pve2").read(FIREWALL)).toBe("new rules\n");
      expect(sim.logged(/systemd-run.* (?:qmrestore|qm create|pct restore) /)).toHaveLength(1);
      expect(sim.whereIs(unsaved)).toHaveLength(1);
      expectNoLeftovers(sim);
    });
    expect(kills).toBeGreaterThan(10);
  });

  test("gives the backup's age, and calls a time measured only after a test", () =>
    simulate(LAYOUT, async (sim) => {
      await backedUp(sim);
      await sim.run("pve2", rehearse());
      expect(said(sim)).toMatch(/from a backup on vault that is 1 min old/);
      expect(said(sim)).toContain("at an assumed 100 Mbit/s (not measured)");
      await sim.crash("pve1");
      sim.output.length = 0;
      await sim.run("pve2", failover({ dryRun: true }));
      expect(said(sim)).toContain("the restore takes about 2 min, judging by its last restore");
    }));

  test("keeps the present configuration, and drops the snapshots", () =>
    simulate(LAYOUT, async (sim) => {
      await backedUp(sim, "vm", "pbs", "ide2: local-lvm:vm-100-cloudinit,media=cdrom\n");
      const snapshot = "parent: one\n\n[one]\nscsi0: local-lvm:vm-100-disk-0,size=1G\n";
      editConfig(
        sim,
        (text) => `#Notes\n${text.replace("512", "768").replace("1G", "4G,format=raw,ssd=1")}${snapshot}`,
      );
      await sim.crash("pve1");
      await sim.run("pve2", failover());
      expect(said(sim)).toContain("differs from the backup's in memory, scsi0");
      expect(sim.logged(/--force/)).toEqual([]);
      expect(configOf(sim).text).toBe(
        "#Notes\nmemory: 768\nonboot: 1\nscsi0: local-lvm:vm-100-disk-1,ssd=1,size=1G\nide2: local-lvm:vm-100-cloudinit,media=cdrom\n",
      );
      expect(sim.runningOn("100")).toEqual(["pve2"]);
    }));

  test.each(["nfs", "pbs"] as const)("leaves a disk on shared storage attached and unchanged (%s)", (type) =>
    simulate(LAYOUT, async (sim) => {
      sim.shared.set("shared:vm-100-disk-7", { data: ["empty"], snapshots: [] });
      const { saved } = await backedUp(sim, "vm", type, "scsi1: shared:vm-100-disk-7,size=1G\n");
      const current = sim.shared.get("shared:vm-100-disk-7")?.data.at(-1);
      await sim.crash("pve1");
      await sim.run("pve2", failover({ acceptRisks: ["alone"] }));
      expect(openDisks(sim)).toEqual([saved, current]);
      expect(volumesOn(sim, "pve2")).toEqual(["pve/vm-100-disk-8"]);
    }),
  );

  test.each([
    ["vm", "scsi1: local-lvm:vm-100-disk-1,backup=0,size=1G\n"],
    ["ct", "mp0: local-lvm:vm-100-disk-1,mp=/data,size=1G\n"],
  ] as const)(
    "starts a %s without a disk that is not backed up only if the user accepts that",
    (kind, disk) =>
      simulate(LAYOUT, async (sim) => {
        const { saved } = await backedUp(sim, kind, "nfs", disk);
        await sim.crash("pve1");
        expect((await sim.run("pve2", failover())).left[0]?.why).toContain("is not in its backup");
        await sim.run("pve2", failover({ acceptRisks: ["missing-data"] }));
        expect(openDisks(sim)).toEqual([saved]);
        expect(volumesOn(sim, "pve2")).toEqual(["pve/vm-100-disk-2"]);
      }),
  );

  test("does not restore the backup of an earlier guest with the same VMID", () =>
    simulate(LAYOUT, async (sim) => {
      await backedUp(sim, "vm", "nfs", "smbios1: uuid=1111\n");
      editConfig(sim, (text) => text.replace("1111", "2222"));
      await sim.crash("pve1");
      expect((await sim.run("pve2", failover())).left[0]?.why).toContain("another guest");
      expect(volumesOn(sim, "pve2")).toEqual([]);
    }));

  test("counts the space over all guests, and follows its own advice", () =>
    simulate(LAYOUT, async (sim) => {
      const { vault } = await backedUp(sim);
      await addThinGuest(sim, "101");
      backUp(sim, "101");
      vault.freeBytes = 1.5 * 2 ** 30;
      await sim.crash("pve1");
      const { left } = await sim.run("pve2", failover());
      expect(left).toEqual([{ guest: "101", why: expect.stringContaining("--accept-risk disk-space") }]);
      vault.freeBytes = 0.5 * 2 ** 30;
      await sim.run("pve2", failover({ acceptRisks: ["disk-space"], restoreTo: "local-zfs" }));
      expect(configOf(sim, "101").text).toContain("local-zfs:vm-101-disk-1");
      expect(sim.runningOn("101")).toEqual(["pve2"]);
    }));

  test("resumes although the unfinished restore has used up the space", () =>
    simulate(LAYOUT, async (sim) => {
      const { vault } = await backedUp(sim);
      await sim.crash("pve1");
      const repair = failing(sim, /systemctl show tailmox-restore-\d+ /, 255);
      expect((await sim.run("pve2", failover())).left[0]?.why).toContain("has not answered");
      repair();
      vault.freeBytes = 0;
      await sim.run("pve2", failover());
      expect(sim.runningOn("100")).toEqual(["pve2"]);
      expect(sim.logged(/systemd-run.* qm create /)).toHaveLength(1);
    }));

  test.each(KINDS)(
    "leaves %s with its node if the restore fails, and deletes nothing else",
    (_, kind, type) =>
      simulate(LAYOUT, async (sim) => {
        const { vault, saved } = await backedUp(sim, kind, type);
        const original = configOf(sim);
        const foreign = ["pve/vm-100-disk-0", "pve/vm-999998000-disk-0"];
        for (const name of foreign) sim.node("pve2").volumes.set(name, { data: ["foreign"], snapshots: [] });
        vault.isCorrupt = true;
        await sim.crash("pve1");
        const { guests, left } = await sim.run("pve2", failover());
        expect([guests, left[0]?.why]).toEqual([
          [],
          expect.stringMatching(/zstd failed: wrong checksum \(.*again/),
        ]);
        expect(configOf(sim)).toEqual(original);
        expect(sim.node("pve2").read(FIREWALL)).toBe("new rules\n");
        expect(volumesOn(sim, "pve2")).toEqual(foreign);
        vault.isCorrupt = false;
        await sim.run("pve2", failover());
        expect(openDisks(sim)).toEqual([saved]);
        expect(sim.whereIs("foreign")).toHaveLength(2);
      }),
  );

  test("starts the replicas first, and restores even if one of them does not start", () =>
    simulate(LAYOUT, async (sim) => {
      await backedUp(sim);
      await sim.addGuest("101", { replicas: ["pve2"] });
      await sim.addGuest("102", { replicas: ["pve2"] });
      await sim.crash("pve1");
      failing(sim, /qm start 102/);
      let runningMeanwhile: string[] = [];
      before(sim, /qm create/, () => {
        runningMeanwhile = sim.runningOn("101");
      });
      expect(await sim.run("pve2", failover()).catch((error: unknown) => error)).toMatchObject({
        code: "E_GUEST_FAILED",
      });
      expect([runningMeanwhile, sim.runningOn("100")]).toEqual([["pve2"], ["pve2"]]);
    }));

  test.each(["vm", "ct"] as const)(
    "of a %s is cancelled if its node returns, where it runs with all its data",
    (kind) =>
      simulate(LAYOUT, async (sim) => {
        const { unsaved } = await backedUp(sim, kind);
        await sim.crash("pve1");
        before(sim, /qmrestore|qm create|pct restore/, () => sim.node("pve1").boot());
        expect((await sim.run("pve2", failover())).left[0]?.why).toContain("cancelled");
        await sim.wait(RESTORE_MS);
        expect(sim.node("pve1").running.get("100")?.[0]?.data.at(-1)).toBe(unsaved);
        expect(records(sim)).toEqual([]);
        expectNoLeftovers(sim);
      }),
  );

  test("restores again if the finished disks are gone before the guest has got them", () =>
    simulate(LAYOUT, async (sim) => {
      const { saved } = await backedUp(sim);
      await sim.crash("pve1");
      const repair = failing(sim, /mv -T/);
      await sim.run("pve2", failover());
      repair();
      expect(sim.node("pve2").volumes.delete("pve/vm-999998000-disk-0")).toBe(true);
      await sim.run("pve2", failover());
      expect(openDisks(sim)).toEqual([saved]);
    }));

  test("deletes a restore that was left running once the node is back", () =>
    simulate(LAYOUT, async (sim) => {
      await backedUp(sim, "ct");
      await sim.crash("pve1");
      const repair = failing(sim, /systemctl show tailmox-restore/, 255);
      await sim.run("pve2", failover());
      repair();
      await sim.boot("pve1");
      await sim.wait(RESTORE_MS);
      expect(sim.runningOn("100")).toEqual(["pve1"]);
      expectNoLeftovers(sim);
    }));

  test.each(KINDS)("of %s ends well after the restoring node loses its power", (_, kind, type) =>
    simulate(LAYOUT, async (sim) => {
      const { saved } = await backedUp(sim, kind, type);
      await sim.crash("pve1");
      before(sim, /qmrestore|qm create|pct restore/, () =>
        sim.clock.after(RESTORE_MS / 2, () => sim.node("pve2").crash()),
      );
      await sim.run("pve2", failover()).catch(() => undefined);
      await sim.boot("pve2");
      // The first run gives a VM whose live restore broke off back to its node.
      for (const _ of type === "pbs" ? [1, 2] : [1]) await sim.run("pve2", failover());
      expect(openDisks(sim)).toEqual([saved]);
      expect(volumesOn(sim, "pve2")).toHaveLength(1);
      expectNoLeftovers(sim);
    }),
  );

  test("gives a VM back to its node if that has returned before the live restore fails", () =>
    simulate(LAYOUT, async (sim) => {
      const { vault, unsaved } = await backedUp(sim, "vm", "pbs");
      vault.isCorrupt = true;
      await sim.crash("pve1");
      whenLiveVmRuns(sim, () => sim.node("pve1").boot());
      await sim.run("pve2", failover());
      await sim.wait(120_000);
      await sim.run("pve1", ({ guests, here }) => guests.start(here, { id: "100", tool: "qm" }));
      expect(sim.node("pve1").running.get("100")?.[0]?.data.at(-1)).toBe(unsaved);
    }));

  test("records an old disk whose file has an unusual name", () =>
    simulate(LAYOUT, async (sim) => {
      await backedUp(sim);
      editConfig(sim, (text) => `${text}unused0: local-lvm:100/copy(1)+über.raw\n`);
      await sim.crash("pve1");
      await sim.run("pve2", failover());
      expect(records(sim)[0]?.disks).toContain("local-lvm:100/copy(1)+über.raw");
    }));

  test("keeps a live restore that ended unobserved before a reboot", () =>
    simulate(LAYOUT, async (sim) => {
      await backedUp(sim, "vm", "pbs");
      await sim.crash("pve1");
      let repair: (() => void) | undefined;
      whenLiveVmRuns(sim, () => {
        repair = failing(sim, /systemctl show tailmox-restore/, 255);
      });
      await sim.run("pve2", failover());
      repair?.();
      const [written] = sim.write("100");
      await sim.crash("pve2");
      await sim.boot("pve2");
      sim.node("pve2").running.clear();
      expect((await sim.run("pve2", failover())).left).toEqual([]);
      expect(sim.whereIs(written)).toHaveLength(1);
      expectNoLeftovers(sim);
    }));

  test("takes an HA guest from HA for the restore, and gives it back", () =>
    simulate({ nodes: 3 }, async (sim) => {
      await backedUp(sim, "vm", "pbs");
      sim.node("pve1").write("/etc/pve/ha/resources.cfg", "vm: 100\n\tstate started\n");
      await sim.wait(30_000);
      await sim.crash("pve1");
      expect((await sim.run("pve2", failover())).left).toEqual([]);
      await sim.wait(300_000);
      expect(sim.runningOn("100")).toHaveLength(1);
      expect(sim.node("pve2").read("/etc/pve/ha/resources.cfg")).toContain("state started");
    }));

  test("keeps and reports the old disks when the node returns", () =>
    simulate(LAYOUT, async (sim) => {
      const { unsaved } = await backedUp(sim);
      await sim.crash("pve1");
      await sim.run("pve2", failover());
      await sim.boot("pve1");
      await sim.wait(120_000);
      expect(records(sim)).toMatchObject([{ stage: "kept", disks: ["local-lvm:vm-100-disk-0"] }]);
      expect([sim.runningOn("100"), sim.whereIs(unsaved).length]).toEqual([["pve2"], 1]);
    }));

  test.each(["nfs", "pbs"] as const)("keeps the old disk of a guest on ZFS that had no job (%s)", (type) =>
    simulate(LAYOUT, async (sim) => {
      addBackupStorage(sim, type);
      await sim.addGuest("100");
      const [saved] = sim.write("100");
      backUp(sim, "100");
      const [unsaved] = sim.write("100");
      await sim.crash("pve1");
      await sim.run("pve2", failover());
      await sim.boot("pve1");
      await sim.wait(120_000);
      expect(sim.whereIs(unsaved)).toEqual([expect.stringMatching(/^pve1:kept-100-/)]);
      await sim.run("pve2", ({ guests, here }) =>
        guests.migrateLive(here, { id: "100", tool: "qm" }, "pve1", { limitMbit: 10 }),
      );
      expect(sim.node("pve1").running.get("100")?.[0]?.data.at(-1)).toBe(saved);
    }),
  );
});

describe("a test failover from a backup", () => {
  test.each(KINDS)("of %s leaves nothing behind, wherever it is killed", async (_, kind, type) => {
    const kills = await killAtEachChange(LAYOUT, async (sim, interrupted) => {
      await backedUp(sim, kind, type);
      const original = configOf(sim);
      await interrupted("pve2", rehearse());
      expect((await sim.run("pve2", rehearse()))?.guests).toMatchObject([{ guest: "100", ok: true }]);
      expect([configOf(sim), sim.runningOn("100"), volumesOn(sim, "pve2")]).toEqual([original, ["pve1"], []]);
      expect(sim.logged(/--force|--live-restore/)).toEqual([]);
      expectNoLeftovers(sim);
    });
    expect(kills).toBeGreaterThan(5);
  });

  test("starts the clone without a network and without the guest's disk on shared storage", () =>
    simulate(LAYOUT, async (sim) => {
      sim.shared.set("shared:vm-100-disk-7", { data: ["empty"], snapshots: [] });
      await backedUp(
        sim,
        "vm",
        "nfs",
        "net0: virtio=BC:24:11:00:00:01,bridge=vmbr0\nscsi1: shared:vm-100-disk-7\n",
      );
      let clone = "";
      before(sim, /qm start 999998000/, () => {
        clone = configOf(sim, "999998000").text;
      });
      await sim.run("pve2", rehearse());
      expect(clone).toContain("scsi0: local-lvm:vm-999998000-disk-0");
      expect(clone).not.toMatch(/net0|onboot|shared/);
      expect(sim.shared.size).toBe(1);
    }));

  test("fails if the backup is damaged", () =>
    simulate(LAYOUT, async (sim) => {
      (await backedUp(sim)).vault.isCorrupt = true;
      expect((await sim.run("pve2", rehearse()))?.guests).toMatchObject([{ ok: false }]);
      expectNoLeftovers(sim);
    }));
});

test("a second failover onto the first node stops the instance that still runs there, and lists its old disk", () =>
  simulate({}, async (sim) => {
    const { saved, unsaved } = await backedUp(sim);
    await sim.partition("pve1");
    await sim.run("pve2", failover());
    expect(sim.runningOn("100")).toEqual(["pve1", "pve2"]);
    sim.node("pve2").sync();
    sim.node("pve2").crash();
    sim.node("pve3").island = sim.node("pve1").island;
    sim.networkChanged();
    await sim.wait(30_000);
    await sim.run("pve1", failover({ node: "pve2" }));
    expect(
      sim
        .node("pve1")
        .running.get("100")
        ?.map(({ data }) => data.at(-1)),
    ).toEqual([saved]);

    sim.node("pve2").island = sim.node("pve1").island;
    await sim.boot("pve2");
    await sim.wait(150_000);
    expect(sim.whereIs(unsaved)).toEqual(["pve1:vm-100-disk-0"]);
    expect(records(sim).find(({ lost }) => lost === "pve1")).toMatchObject({
      stage: "kept",
      disks: ["local-lvm:vm-100-disk-0"],
    });
  }));
