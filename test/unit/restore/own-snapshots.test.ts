import { describe, expect, test } from "bun:test";
import { failBack } from "../../../src/failover/failback/failback.ts";
import { deleteSavedData } from "../../../src/failover/unreplicated/saved-data.ts";
import { localTime } from "../../../src/format.ts";
import { snapshotNames } from "../../../src/pve/guests/config.ts";
import { readFailovers } from "../../../src/state/records/failover-file.ts";
import { nameOf } from "../../../src/state/records/failovers.ts";
import { driver } from "../../../src/storage/disks.ts";
import { planDeletion } from "../../../src/versions/deletion.ts";
import { POOL } from "../../sim/programs/zfs.ts";
import { killAtEachChange, type Simulator, type Work } from "../../sim/simulator.ts";
import { createLv } from "../../sim/thin-pools.ts";
import { editConfig, said } from "../failover/backed-up.ts";
import { failover, OPTIONS, records } from "../failover/on-simulator.ts";
import { bootAndSave, DISKS, disksOn, it, on, THIN } from "../failover/on-thin.ts";
import { follow, refusalOf, wayOn } from "../guests/follow-advice.ts";
import { migration } from "../migrate/simulated.ts";
import {
  addHistory,
  byHand,
  configOf,
  dataOf,
  it as itOnZfs,
  namesOf,
  pointsOf,
  restoring,
} from "./with-points.ts";

const cleanUp =
  (withSnapshots?: readonly string[]): Work<unknown> =>
  (cluster, ui) =>
    deleteSavedData(cluster, { ...OPTIONS, id: "100", withSnapshots }, ui);
const goHome: Work<unknown> = (cluster, ui) =>
  failBack(cluster, { ...OPTIONS, node: "pve1", guests: [] }, ui);

function moveTo(sim: Simulator, target: string) {
  return sim.run(target, (cluster) => migration(cluster, { target }));
}

/** The simulator's qm saves no memory, so this adds what the real one does for --vmstate. */
function addMemory(sim: Simulator, snapshot: string): void {
  createLv(sim.node("pve1"), `pve/vm-100-state-${snapshot}`);
  editConfig(sim, (text) => `${text}vmstate: local-lvm:vm-100-state-${snapshot}\n`);
}

/** Guest 100 has failed over to pve2 without its snapshot, and pve1 has saved that. Returns the snapshot's data. */
async function failOverAfterSnapshot(sim: Simulator, storage = "local-lvm", hasMemory = false) {
  await sim.addGuest("100", { replicas: ["pve2"], disks: [storage, storage] });
  await sim.runJob(storage === "local-lvm" ? "100-thin0" : "100-0");
  sim.write("100");
  const data = dataOf(sim);
  await on(sim, "pve1", "qm snapshot 100 before-upgrade");
  if (hasMemory) addMemory(sim, "before-upgrade");
  sim.write("100");
  await sim.crash("pve1");
  await sim.run("pve2", failover());
  await bootAndSave(sim);
  return data;
}

async function expectRollback(sim: Simulator, name: string, data: ReturnType<typeof dataOf>) {
  expect(await namesOf(sim)).toContain(name);
  await byHand(sim, "stop", "100");
  await byHand(sim, "rollback", "100", name);
  // A snapshot's memory follows its disks.
  expect(dataOf(sim).slice(0, DISKS.length)).toEqual(data);
}

describe("the owner's snapshot on LVM-thin", () => {
  it("returns to Proxmox with the failback, and outlasts the guide's clean-up", async (sim) => {
    const data = await failOverAfterSnapshot(sim);
    await sim.run("pve2", goHome);
    expect(snapshotNames(configOf(sim))).toEqual(["before-upgrade"]);
    await sim.run("pve2", cleanUp());
    expect(records(sim)).toEqual([]);
    expect(disksOn(sim, "pve1").sort()).toEqual([
      ...DISKS.map((one) => `snap_${one}_before-upgrade`),
      ...DISKS,
    ]);
    sim.write("100");
    await sim.runJob("100-thin0");
    await sim.run("pve1", restoring("before-upgrade"));
    expect(dataOf(sim)).toEqual(data);
    sim.write("100");
    await expectRollback(sim, "before-upgrade", data);
  });

  it("returns with its memory, and under another name if the owner has used its own again", async (sim) => {
    const data = await failOverAfterSnapshot(sim, "local-lvm", true);
    await moveTo(sim, "pve1");
    await moveTo(sim, "pve2");
    await moveTo(sim, "pve1");
    await byHand(sim, "snapshot", "100", "before-upgrade");
    const saved = (await namesOf(sim)).filter((name) => name === "saved");
    expect(saved).toHaveLength(2);
    const [, newer] = await sim.run("pve1", ({ here }) => readFailovers(here));
    await sim.run("pve1", async (cluster) => {
      for (const step of newer ? (await planDeletion(cluster, newer)).steps : [])
        await step.do(cluster.here, () => undefined);
    });
    expect(configOf(sim).sections.get("before-upgrade-2")?.get("vmstate")).toBe(
      "local-lvm:vm-100-state-before-upgrade-2",
    );
    expect(disksOn(sim, "pve1")).toContain("vm-100-state-before-upgrade-2");
    await expectRollback(sim, "before-upgrade-2", data);
  });

  it("keeps the saved data from being deleted before the failback, which the refusal advises", async (sim) => {
    const data = await failOverAfterSnapshot(sim);
    const { code, message, fix } = await refusalOf(sim.run("pve2", cleanUp()));
    expect([code, message]).toEqual(["E_RISK", "this would also destroy your snapshot before-upgrade"]);
    expect(wayOn(fix, /to keep it/)).toBe("tailmox failback pve1 100");
    await refusalOf(sim.run("pve2", cleanUp(["another"])));
    await sim.run("pve2", goHome);
    await sim.run("pve2", cleanUp());
    await expectRollback(sim, "before-upgrade", data);
  });

  it("is deleted with the saved data if the owner names it", async (sim) => {
    await failOverAfterSnapshot(sim);
    await sim.run("pve2", cleanUp(["before-upgrade"]));
    expect(said(sim)).toContain("!! This permanently destroys your snapshot before-upgrade.");
    expect(disksOn(sim, "pve1")).toEqual([]);
  });

  it("does not return to a guest that has another disk under the name of its own", async (sim) => {
    await failOverAfterSnapshot(sim);
    const node = sim.node("pve2");
    const path = "/etc/pve/nodes/pve2/qemu-server/100.conf";
    node.write(path, node.read(path)?.replace("scsi1:", "scsi5:") ?? "");
    await sim.run("pve2", goHome);
    expect(snapshotNames(configOf(sim))).toEqual([]);
    expect((await refusalOf(sim.run("pve2", cleanUp()))).code).toBe("E_RISK");
    expect(await namesOf(sim)).toContain("before-upgrade");
  });

  test("that a migration has left behind survives a deletion that is killed at any change", async () => {
    await killAtEachChange(THIN, async (sim, interrupted) => {
      await sim.addGuest("100", { replicas: ["pve2"], disks: ["local-lvm", "local-lvm"] });
      const data = dataOf(sim);
      await byHand(sim, "snapshot", "100", "old");
      addMemory(sim, "old");
      sim.write("100");
      await moveTo(sim, "pve2");
      await moveTo(sim, "pve1");
      const deletion: Work<unknown> = async (cluster, ui) => {
        const [record] = await readFailovers(cluster.here);
        return record && deleteSavedData(cluster, { ...OPTIONS, id: nameOf(record) }, ui);
      };
      await interrupted("pve1", deletion);
      await sim.run("pve1", deletion);
      expect(disksOn(sim, "pve1").filter((name) => name.includes("kept"))).toEqual([]);
      expect(disksOn(sim, "pve1")).toContain("vm-100-state-old");
      await expectRollback(sim, "old", data);
    });
  });
});

describe("the owner's snapshot on ZFS", () => {
  itOnZfs("that was never replicated goes with the saved changes only if it is named", async (sim) => {
    const data = await failOverAfterSnapshot(sim, "local-zfs");
    await sim.run("pve2", goHome);
    const { fix } = await refusalOf(sim.run("pve2", cleanUp()));
    expect(wayOn(fix, /To delete/)).toEndWith("--delete --with-snapshots before-upgrade");
    expect(await namesOf(sim)).toContain("before-upgrade");
    await sim.run("pve1", restoring("before-upgrade", { as: "900" }));
    expect(dataOf(sim, "900")).toEqual(data);
    await byHand(sim, "stop", "900");
    await byHand(sim, "destroy", "900");
    await sim.run("pve2", cleanUp(["before-upgrade"]));
    expect(records(sim)).toEqual([]);
  });

  itOnZfs("is listed again when the failover is undone", async (sim) => {
    const data = await failOverAfterSnapshot(sim, "local-zfs");
    await sim.run("pve2", (cluster, ui) =>
      failBack(cluster, { ...OPTIONS, guests: ["100"], undo: true }, ui),
    );
    expect(snapshotNames(configOf(sim))).toEqual(["before-upgrade"]);
    await sim.run("pve1", restoring("before-upgrade"));
    expect(dataOf(sim)).toEqual(data);
    await sim.runJob("100-0");
  });

  itOnZfs("is saved on every disk, although nothing has been written since the last sync", async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"], disks: ["local-zfs", "local-zfs"] });
    sim.write("100");
    await sim.runJob("100-0");
    const data = dataOf(sim);
    for (const name of ["first", "second"]) await on(sim, "pve1", `qm snapshot 100 ${name}`);
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    await bootAndSave(sim);
    sim.write("100");
    await sim.runJob("100-0");
    expect(await namesOf(sim)).toEqual(expect.arrayContaining(["first", "second"]));
    await sim.run("pve2", restoring("second"));
    expect(dataOf(sim)).toEqual(data);
    expect(snapshotNames(configOf(sim))).toEqual(["first", "second"]);
    await sim.runJob("100-0");
  });

  itOnZfs("is named in the advice that destroys a disk which was set aside by hand", async (sim) => {
    await addHistory(sim);
    const items = await sim.run("pve1", async (cluster) => {
      await cluster.here.zfs.clone(`${POOL}/vm-100-disk-0@one`, `${POOL}/kept-vm-100-disk-0`);
      await cluster.here.zfs.snapshot(`${POOL}/kept-vm-100-disk-0@mine`);
      return driver.footprint(cluster, await cluster.node("pve1"));
    });
    const { effect } = items.find(({ command }) => command.startsWith("zfs destroy -r")) ?? {};
    expect(effect).toBe("delete it permanently, with your snapshots (mine)");
  });

  itOnZfs("that has left the guest with a restore has to be named too", async (sim) => {
    await addHistory(sim);
    const { saved } = await sim.run("pve1", restoring("one"));
    const deletion = restoring(saved, { action: "delete", withSnapshots: ["two"] });
    const { message, fix } = await refusalOf(sim.run("pve1", deletion));
    expect(message).toBe("this would also destroy your snapshots three and two");
    await follow(sim, wayOn(fix, /To delete/));
    expect((await namesOf(sim)).sort()).toEqual(["one", "replica"]);
  });

  itOnZfs("that is taken while the question is open stops the deletion", async (sim) => {
    await addHistory(sim);
    await sim.run("pve1", restoring("three"));
    const late = sim.run("pve1", async (cluster) => {
      const [record] = await readFailovers(cluster.here);
      const steps = record ? (await planDeletion(cluster, record)).steps : [];
      await cluster.here.zfs.snapshot(`${record?.savedDisks[0]?.dataset}@by-hand`);
      for (const step of steps) await step.do(cluster.here, () => undefined);
    });
    expect((await refusalOf(late)).likely).toBe(
      "the plan does not list by-hand, which would be destroyed too",
    );
    expect(await namesOf(sim)).toContain("saved");
  });

  itOnZfs("is not discarded with the present state unless it is named", async (sim) => {
    const { two, now } = await addHistory(sim);
    const { fix } = await refusalOf(sim.run("pve1", restoring("two", { acceptRisks: ["discard-present"] })));
    expect(dataOf(sim)).toEqual(now);
    await follow(sim, wayOn(fix, /To delete/));
    expect(said(sim)).toContain("!! This permanently destroys your snapshot three.");
    expect(dataOf(sim)).toEqual(two);
  });

  itOnZfs("is not deleted by its time", async (sim) => {
    await addHistory(sim);
    const { timeMs = 0 } = (await pointsOf(sim)).find(({ name }) => name === "two") ?? {};
    const { fix } = await refusalOf(sim.run("pve1", restoring(localTime(timeMs), { action: "delete" })));
    expect(fix).toEndWith("tailmox restore 100 two --delete");
  });
});
