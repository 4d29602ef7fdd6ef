import { describe, expect, test } from "bun:test";
import { forgetAdjustments } from "../../../src/failover/unreplicated/forget.ts";
import { diagnoseCluster } from "../../../src/health/doctor.ts";
import { removeReplicas, replicateGuests } from "../../../src/replication/replicate.ts";
import { POOL, takeSnapshot, volumeOn } from "../../sim/programs/zfs.ts";
import { killAtEachChange, type Simulator, simulate } from "../../sim/simulator.ts";
import { errorOf, OPTIONS } from "../failover/on-simulator.ts";
import { addEquipped, bringBack, configOf, failOverFrom, hasRecords, LEFT_DISK, VM } from "./failed-over.ts";
import { editConfig, migrate, migration, stateOf } from "./simulated.ts";

const WITH_SNAPSHOT = `${VM}\n[before]\n${VM.match(/^scsi.*\n/gm)?.join("")}`;

/** Both nodes have the guest's snapshot of the second disk, and pve1 fails. Returns that disk's last write. */
async function leaveDisk(sim: Simulator): Promise<string | undefined> {
  await addEquipped(sim, WITH_SNAPSHOT.replaceAll("replicate=0,", ""));
  for (const name of [`${POOL}/vm-100-disk-0`, LEFT_DISK]) takeSnapshot(sim.node("pve1"), `${name}@before`);
  await sim.runJob("100-0");
  editConfig(sim, () => WITH_SNAPSHOT);
  const [, write] = sim.write("100");
  await failOverFrom(sim);
  return write;
}

/** What `qm rescan` does with the stale replica. Proxmox replicates unused disks. */
function rescan(sim: Simulator): void {
  editConfig(sim, (text) => `unused0: local-zfs:vm-100-disk-1\n${text}`);
}

async function expectRunRefused(sim: Simulator, write: string | undefined): Promise<void> {
  const outcome = await sim.runJob("100-0").catch(String);
  expect(sim.whereIs(write)).toEqual(["pve1:vm-100-disk-1"]);
  expect(outcome).toContain("No common base snapshot");
}

function snapshotsOfLeftDisk(sim: Simulator): string[] {
  return volumeOn(sim.node("pve1"), LEFT_DISK).snapshots.map(({ name }) => name);
}

describe("a left disk that shares a snapshot of the guest with its stale replica", () => {
  function it(title: string, body: (sim: Simulator, write: string | undefined) => Promise<void>): void {
    const run = async (sim: Simulator) => {
      const write = await leaveDisk(sim);
      await bringBack(sim);
      await body(sim, write);
    };
    test(title, () => simulate({}, run));
  }

  it("is not rolled back once that replica is attached, and doctor's advice sets it aside", async (sim, write) => {
    await sim.runJob("100-0");
    rescan(sim);
    await expectRunRefused(sim, write);
    expect(await errorOf(migrate(sim, { target: "pve1", limitMbit: 100 }))).toMatchObject({
      code: "E_COPY_IN_THE_WAY",
    });

    const { findings } = await sim.run("pve3", (cluster) => diagnoseCluster(cluster, 8_000));
    expect(findings.find(({ id }) => id === "replication")?.fix).toMatch(/^do not delete .* zfs rename/);
    const pve1 = sim.node("pve1");
    pve1.volumes.set(`${POOL}/kept-vm-100-disk-1`, volumeOn(pve1, LEFT_DISK)).delete(LEFT_DISK);
    await sim.runJob("100-0");
    expect(sim.whereIs(write)).toEqual(["pve1:kept-vm-100-disk-1"]);
  });

  it("fails back once that replica is detached again", async (sim, write) => {
    rescan(sim);
    await expectRunRefused(sim, write);
    editConfig(sim, (text) => text.replace(/unused0.*\n/, ""));
    await sim.runJob("100-0");
    await migrate(sim, { target: "pve1" });
    expect([configOf(sim), sim.whereIs(write)]).toEqual([WITH_SNAPSHOT, ["pve1:vm-100-disk-1"]]);
  });

  it("stays protected after --keep-settings, without a hold that would keep it from being deleted", async (sim, write) => {
    await sim.run("pve3", (cluster, ui) => forgetAdjustments(cluster, { ...OPTIONS, id: "100" }, ui));
    rescan(sim);
    await expectRunRefused(sim, write);
    expect(volumeOn(sim.node("pve1"), LEFT_DISK).snapshots.map(({ holds }) => holds.size)).toEqual([0]);
  });

  it("stays protected after a failback that could not start the guest with it", async (sim, write) => {
    sim.interceptors.push((line) =>
      line.startsWith("pve1: qm start") ? { exitCode: 1, stderr: "no stick" } : undefined,
    );
    await errorOf(migrate(sim, { target: "pve1" }));
    expect([stateOf(sim), sim.whereIs(write)]).toEqual(["running on pve2", ["pve1:vm-100-disk-1"]]);
    expect(snapshotsOfLeftDisk(sim)).toEqual([expect.stringMatching(/^tailmox-left-\d+:before$/)]);
  });

  it("survives the removal and the renewal of the job", async (sim, write) => {
    const request = { ...OPTIONS, guests: ["100"], target: "pve1", limitMbit: 100 };
    rescan(sim);
    await sim.run("pve3", (cluster, ui) => removeReplicas(cluster, { ...request, keep: true }, ui));
    const renewal = sim.run("pve3", (cluster, ui) => replicateGuests(cluster, request, ui));
    expect(await errorOf(renewal)).toMatchObject({ code: "E_COPY_IN_THE_WAY" });
    expect(sim.whereIs(write)).toEqual(["pve1:vm-100-disk-1"]);
  });

  it("keeps its writes if its node reboots while that replica is attached", async (sim, write) => {
    rescan(sim);
    await sim.crash("pve1");
    await bringBack(sim);
    await sim.runJob("100-0").catch(String);
    expect(sim.whereIs(write)).toEqual([expect.stringMatching(/^pve2:kept-100-.*disk-1$/)]);
  });

  it("gives a name that two of its snapshots had to the newer one", async (sim) => {
    const newer = takeSnapshot(sim.node("pve1"), `${LEFT_DISK}@before`);
    takeSnapshot(sim.node("pve1"), `${LEFT_DISK}@autosnap_12:00`);
    await sim.crash("pve1");
    await bringBack(sim);
    expect(newer.name).toStartWith("tailmox-left-");
    await migrate(sim, { target: "pve1" });
    expect(snapshotsOfLeftDisk(sim)).toEqual([expect.stringMatching(/:before$/), "before", "autosnap_12:00"]);
    expect(newer.name).toBe("before");
  });

  test("has that snapshot again after the failback, even if it is killed at any change", async () => {
    const kills = await killAtEachChange({}, async (sim, interrupted) => {
      const write = await leaveDisk(sim);
      await bringBack(sim);
      await interrupted("pve3", (cluster) => migration(cluster, { target: "pve1" }));
      await sim.wait(20_000);
      await migrate(sim, { target: "pve1" });
      await sim.runJob("100-0");
      expect([configOf(sim), stateOf(sim), hasRecords(sim)]).toEqual([
        WITH_SNAPSHOT,
        "running on pve1",
        false,
      ]);
      expect([snapshotsOfLeftDisk(sim), sim.whereIs(write)]).toEqual([["before"], ["pve1:vm-100-disk-1"]]);
    });
    expect(kills).toBeGreaterThan(5);
  });
});

test("a left disk survives a job that ran while a failback tried in vain to start the guest with it", () =>
  simulate({}, async (sim) => {
    const [, write] = await addEquipped(sim, VM.replace("replicate=0,", ""));
    sim.node("pve2").volumes.delete(LEFT_DISK);
    await failOverFrom(sim);
    await bringBack(sim);
    sim.interceptors.push((line) => {
      if (!line.startsWith("pve1: qm start")) return undefined;
      // This is how a run begins.
      if (configOf(sim)?.includes("scsi1"))
        takeSnapshot(sim.node("pve1"), `${LEFT_DISK}@__replicate_100-0_${sim.seconds}__`);
      return { exitCode: 1, stderr: "no stick" };
    });
    await errorOf(migrate(sim, { target: "pve1" }));
    await sim.runJob("100-0");
    expect([stateOf(sim), sim.whereIs(write)]).toEqual(["running on pve2", ["pve1:vm-100-disk-1"]]);
  }));
