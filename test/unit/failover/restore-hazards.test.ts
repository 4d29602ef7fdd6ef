import { describe, expect, test } from "bun:test";
import { RESCAN_MS, RESTORE_MS } from "../../sim/programs/backups.ts";
import { TASKS } from "../../sim/programs/guests.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import {
  backedUp,
  configOf,
  expectNoLeftovers,
  FIREWALL,
  LAYOUT,
  openDisks,
  rehearse,
  volumesOn,
  whenLiveVmRuns,
} from "./backed-up.ts";
import { before, failing, failover } from "./on-simulator.ts";

test("a spare VM does not start at boot if its node loses power at the end of the restore", () =>
  simulate({}, async (sim) => {
    await backedUp(sim);
    before(sim, /qmrestore|qm create/, () =>
      sim.clock.after(RESTORE_MS + RESCAN_MS / 2, () => {
        sim.node("pve2").sync();
        sim.node("pve2").crash();
      }),
    );
    await sim.run("pve2", rehearse()).catch(() => undefined);
    await sim.boot("pve2");
    await sim.wait(60_000);
    expect(configOf(sim, "999998000").text).toContain("scsi0");
    expect(sim.runningOn("999998000")).toEqual([]);
  }));

test("a resumed failover keeps a shared disk that has become reachable, instead of its restored copy", () =>
  simulate(LAYOUT, async (sim) => {
    sim.shared.set("shared:vm-100-disk-7", { data: ["empty"], snapshots: [] });
    await backedUp(sim, "vm", "nfs", "scsi1: shared:vm-100-disk-7,size=1G\n");
    await sim.crash("pve1");
    const repairs = [failing(sim, /storage\/shared\/content/), failing(sim, /mv -T/)];
    await sim.run("pve2", failover({ acceptRisks: ["alone"] }));
    expect(sim.node("pve2").read("/etc/pve/tailmox-restores.json")).toContain("scsi1");
    for (const repair of repairs) repair();
    await sim.run("pve2", failover({ acceptRisks: ["alone"] }));
    expect(configOf(sim).text).toContain("scsi1: shared:vm-100-disk-7");
    expectNoLeftovers(sim);
  }));

test("the record of a live restore that nobody saw end does not keep a later failover from attaching its disks", () =>
  simulate(LAYOUT, async (sim) => {
    const { saved } = await backedUp(sim);
    const earlier = {
      ...{ guest: "100", tool: "qm", from: "pve3", node: "pve2", vmid: "100", isTest: false },
      ...{
        backup: "vault:backup/100/1",
        storage: "local-lvm",
        foreign: [],
        live: { config: "", emptiedS: 1 },
      },
    };
    sim
      .node("pve1")
      .write(
        "/etc/pve/tailmox-restores.json",
        JSON.stringify({ schemaVersion: 1, restores: [earlier], timings: [] }),
      );
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    expect(openDisks(sim)).toEqual([saved]);
  }));

describe("a VM is not restored live", () => {
  test.each([
    ["an EFI disk that is not in the backup", "efidisk0: local-lvm:vm-100-disk-1,size=4M\n"],
    ["a shared device, which would be replaced by its old copy", "scsi1: /dev/sdx,shared=1,size=1G\n"],
    ["a cloud-init drive that the node has already", "ide2: local-lvm:vm-100-cloudinit,media=cdrom\n"],
  ])("with %s", (_, setting) =>
    simulate(LAYOUT, async (sim) => {
      await backedUp(sim, "vm", "pbs", setting);
      sim.node("pve2").volumes.set("pve/vm-100-cloudinit", { data: ["empty"], snapshots: [] });
      sim.node("pve2").write("/dev/sdx", "");
      await sim.crash("pve1");
      const { left } = await sim.run("pve2", failover({ acceptRisks: ["alone", "missing-data"] }));
      expect([left, sim.logged(/--live-restore/), sim.runningOn("100")]).toEqual([[], [], ["pve2"]]);
      expect(configOf(sim).text.includes(setting)).toBe(!setting.startsWith("efi"));
    }),
  );
});

describe("a live restore", () => {
  /** The command gives up while the VM runs, and the restore ends without it. */
  async function loseSight(sim: Simulator): Promise<void> {
    await sim.crash("pve1");
    let repair: (() => void) | undefined;
    whenLiveVmRuns(sim, () => {
      repair = failing(sim, /systemctl show tailmox-restore/, 255);
    });
    await sim.run("pve2", failover());
    repair?.();
  }

  test("is left to start its VM, which a failure at that moment would leave with incomplete disks", () =>
    simulate(LAYOUT, async (sim) => {
      const { saved } = await backedUp(sim, "vm", "pbs");
      await sim.crash("pve1");
      await sim.run("pve2", failover());
      expect([sim.logged(/qm start 100/).filter((line) => line.includes("pve2")), openDisks(sim)]).toEqual([
        [],
        [saved],
      ]);
    }));

  test("keeps the firewall rules that the owner has changed meanwhile", () =>
    simulate(LAYOUT, async (sim) => {
      await backedUp(sim, "vm", "pbs");
      await loseSight(sim);
      sim.node("pve2").write(FIREWALL, "rules for the new site\n");
      await sim.run("pve2", failover());
      expect(sim.node("pve2").read(FIREWALL)).toBe("rules for the new site\n");
      expectNoLeftovers(sim);
    }));

  test("that failed deletes nothing while somebody restores the VM by hand", () =>
    simulate(LAYOUT, async (sim) => {
      (await backedUp(sim, "vm", "pbs")).vault.isCorrupt = true;
      await loseSight(sim);
      const tasks = sim.node("pve2").read(TASKS) ?? "";
      sim.node("pve2").write(TASKS, tasks + tasks.replace("failed", "RUNNING"));
      expect((await sim.run("pve2", failover())).left[0]?.why).toContain("another restore");
      expect(volumesOn(sim, "pve2")).toEqual(["pve/vm-100-disk-0"]);
    }));

  test.each(["runs", "has run"])("that failed is reported, and deletes nothing, if the VM %s since", (when) =>
    simulate(LAYOUT, async (sim) => {
      (await backedUp(sim, "vm", "pbs")).vault.isCorrupt = true;
      await loseSight(sim);
      const vm = { id: "100", tool: "qm" } as const;
      await sim.run("pve2", ({ guests, here }) => guests.start(here, vm));
      const [written] = sim.write("100");
      if (when === "has run") await sim.run("pve2", ({ guests, here }) => guests.stop(here, vm));
      expect((await sim.run("pve2", failover())).left[0]?.why).toContain("has been used since");
      await sim.run("pve2", failover());
      expect([sim.whereIs(written).length, volumesOn(sim, "pve2")]).toEqual([1, ["pve/vm-100-disk-0"]]);
      expectNoLeftovers(sim);
    }),
  );
});
