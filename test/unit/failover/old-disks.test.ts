import { describe, expect, test } from "bun:test";
import type { Cluster } from "../../../src/cluster/cluster.ts";
import { formatWholeDisks } from "../../../src/failover/report.ts";
import { SERVICE } from "../../../src/failover/service-unit.ts";
import { deleteSavedData, showSavedData } from "../../../src/failover/unreplicated/saved-data.ts";
import { startService } from "../../../src/host/service.ts";
import type { Ui } from "../../../src/host/ui.ts";
import { recordAdjustments } from "../../../src/state/records/adjustments.ts";
import { FAILOVERS_FILE } from "../../../src/state/records/failover-format.ts";
import { addBackupStorage, addThinGuest } from "../../sim/programs/backups.ts";
import { moveConfig, startGuest } from "../../sim/programs/guests.ts";
import { POOL } from "../../sim/programs/zfs.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { GROUP } from "../../sim/thin-pools.ts";
import { listed } from "../migrate/failed-over.ts";
import { editConfig, failoverFrom, migrate } from "../migrate/simulated.ts";
import { errorOf, expectRefusal, failing, OPTIONS, records } from "./on-simulator.ts";

const OLD = `${GROUP}/vm-100-disk-0`;
const CLOUD_INIT = `${GROUP}/vm-100-cloudinit`;

/** pve1 is cut off and still runs VM 100, which has been restored on pve2. One of its old disks is on ZFS. */
async function restored(sim: Simulator): Promise<void> {
  addBackupStorage(sim);
  sim.node("pve1").volumes.set(`${POOL}/vm-100-disk-1`, { data: ["old"], snapshots: [] });
  await addThinGuest(
    sim,
    "100",
    "vm",
    "scsi1: local-zfs:vm-100-disk-1\nide2: local-lvm:vm-100-cloudinit,media=cdrom\n",
  );
  await sim.partition("pve1");
  const pve2 = sim.node("pve2");
  moveConfig(pve2, "100", "pve2");
  pve2.volumes.set(OLD, { data: ["restored"], snapshots: [] });
  editConfig(sim, () => "scsi0: local-lvm:vm-100-disk-0\n");
  startGuest(pve2, "100");
  const disks = ["local-lvm:vm-100-disk-0", "local-zfs:vm-100-disk-1", "local-lvm:vm-100-cloudinit"];
  pve2.write(FAILOVERS_FILE, failoverFrom("pve1", { backup: "vault:backup/100", disks, otherPools: [POOL] }));
  await sim.run("pve3", ({ here }) => startService(here, SERVICE));
}

async function reconnect(sim: Simulator): Promise<void> {
  await sim.partition();
  await sim.wait(90_000);
}

function it(title: string, body: (sim: Simulator) => Promise<void>): void {
  test(title, () => simulate({}, (sim) => restored(sim).then(() => body(sim))));
}

const remove =
  (...acceptRisks: string[]) =>
  (cluster: Cluster, ui: Ui) =>
    deleteSavedData(cluster, { ...OPTIONS, id: "100", acceptRisks }, ui);

describe("when the node of a restored guest returns", () => {
  it("its instance is stopped, and its disks are kept and reported", async (sim) => {
    await reconnect(sim);
    expect(sim.runningOn("100")).toEqual(["pve2"]);
    expect([OLD, CLOUD_INIT].map((name) => sim.node("pve1").volumes.has(name))).toEqual([true, false]);
    expect(sim.whereIs("old")).toEqual([expect.stringMatching(/^pve1:kept-100-/)]);
    expect(await listed(sim)).toMatch(
      /saved: 2 whole disks from guest 100 on pve1.*To fail back: tailmox failback pve1/,
    );
    const shown = await sim.run("pve3", (cluster, ui) =>
      showSavedData(cluster, { ...OPTIONS, id: "100" }, ui),
    );
    expect(shown && formatWholeDisks(shown.failover, shown.volumes)).toContain(
      "  pvesm path local-lvm:vm-100-disk-0",
    );
  });

  it("it migrates back, and the old disks are still kept", async (sim) => {
    await reconnect(sim);
    const guest = { id: "100", tool: "qm", home: "pve1" } as const;
    await sim.run("pve3", ({ here }) => recordAdjustments(here, [{ guest, owner: "pve2", adjustments: [] }]));
    const old = sim.node("pve1").volumes.get(OLD);
    const [write] = sim.write("100");
    await migrate(sim, { target: "pve1", limitMbit: 80 });
    expect(sim.runningOn("100")).toEqual(["pve1"]);
    expect(sim.whereIs(write).join()).toContain("pve1:vm-100-disk");
    expect([...sim.node("pve1").volumes.values()].some((one) => one === old)).toBe(true);
    expect(
      sim
        .node("pve1")
        .running.get("100")
        ?.some((one) => one === old),
    ).toBe(false);
  });

  it("a storage that cannot be read is not taken for an empty one", async (sim) => {
    const repair = failing(sim, /storage\/local-lvm\/content/);
    await reconnect(sim);
    expect(records(sim)).toMatchObject([
      { stage: "saving", trouble: expect.stringContaining("cannot be read") },
    ]);
    repair();
    await sim.wait(90_000);
    expect(records(sim)).toMatchObject([{ stage: "kept", disks: ["local-lvm:vm-100-disk-0"] }]);
  });

  it("the disks are deleted only with the named risk, and only on that node", async (sim) => {
    await reconnect(sim);
    await expectRefusal(sim, "E_RISK", "pve3", remove());
    await sim.run("pve3", remove("whole-disk"));
    expect(sim.nodes.filter(({ volumes }) => volumes.has(OLD)).map(({ name }) => name)).toEqual(["pve2"]);
    expect(records(sim)).toEqual([]);
  });

  it("a disk that the guest uses again is not deleted", async (sim) => {
    await reconnect(sim);
    sim.node("pve2").running.delete("100");
    moveConfig(sim.node("pve2"), "100", "pve1");
    await sim.run("pve3", remove("whole-disk"));
    expect([sim.node("pve1").volumes.has(OLD), records(sim)]).toEqual([true, []]);
  });

  it("a deletion that Proxmox did not carry out is an error, and keeps the record", async (sim) => {
    await reconnect(sim);
    failing(sim, /pvesm free/, 0);
    expect(await errorOf(sim.run("pve3", remove("whole-disk")))).toMatchObject({
      likely: expect.stringContaining("still exists"),
    });
    expect(records(sim)).toHaveLength(1);
  });
});
