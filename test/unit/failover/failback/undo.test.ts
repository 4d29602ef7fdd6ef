import { expect, test } from "bun:test";
import { UserError } from "../../../../src/errors.ts";
import { deleteSavedData } from "../../../../src/failover/unreplicated/saved-data.ts";
import { diagnoseCluster } from "../../../../src/health/doctor.ts";
import { FAILOVERS_FILE } from "../../../../src/state/records/failover-format.ts";
import { SWITCHES_STATE } from "../../../../src/state/records/switches.ts";
import { failEachCommand } from "../../../sim/fail-each.ts";
import { reservations } from "../../../sim/pool-space.ts";
import { HA_RESOURCES } from "../../../sim/programs/ha.ts";
import { destroyVolume, POOL, takeSnapshot, volumeOn } from "../../../sim/programs/zfs.ts";
import { type GuestSpec, killAtEachChange, type Simulator } from "../../../sim/simulator.ts";
import { addEquipped, bringBack, configOf, failOverFrom, hasRecords, VM } from "../../migrate/failed-over.ts";
import { editConfig, migrate, stateOf } from "../../migrate/simulated.ts";
import { disabledJobs, errorOf, failing, OPTIONS, records } from "../on-simulator.ts";
import { failback, it } from "./simulated.ts";

const undo = failback({ undo: true });
const TWO_DISKS = { disks: ["local-zfs", "local-zfs"] } as const;
const [FIRST, SECOND] = [`${POOL}/vm-100-disk-0`, `${POOL}/vm-100-disk-1`];

interface Histories {
  readonly original: readonly string[];
  readonly since: readonly string[];
}

/** Both nodes have written, and replication has overwritten the volumes on pve1. */
async function diverge(
  sim: Simulator,
  spec: GuestSpec = {},
  write = () => sim.write("100"),
): Promise<Histories> {
  await sim.addGuest("100", { replicas: ["pve2"], ...spec });
  const original = write();
  // HA recovers its guest without tailmox.
  await (spec.ha ? sim.crash("pve1").then(() => sim.wait(240_000)) : failOverFrom(sim));
  const early = sim.write("100");
  await bringBack(sim);
  await sim.runJob("100-0");
  expect(early).not.toEqual([]);
  return { original, since: [...early, ...sim.write("100")] };
}

async function expectUndone(
  sim: Simulator,
  { original, since }: Histories,
  state = "running on pve1",
  copies = 2,
) {
  expect([stateOf(sim), hasRecords(sim), disabledJobs(sim)]).toEqual([state, false, []]);
  expect(sim.node("pve3").read(SWITCHES_STATE.path)).toBeUndefined();
  expect(configOf(sim)).not.toContain("lock");
  for (const write of original)
    expect(sim.whereIs(write)).toEqual(Array(copies).fill(expect.not.stringContaining("kept")));
  await sim.runJob("100-0");
  const listed = records(sim).flatMap(({ kept }) =>
    kept.map(({ node, dataset }) => `${node}:${dataset.slice(POOL.length + 1)}`),
  );
  for (const write of since) {
    expect(sim.whereIs(write)).not.toEqual([]);
    expect(listed).toEqual(expect.arrayContaining(sim.whereIs(write)));
  }
}

async function refusalOf(sim: Simulator) {
  return sim.run("pve3", async (cluster, ui) => {
    const { left } = await failback({ undo: true, guests: ["100"] })(cluster, ui);
    expect(ui.gate.passed).toBe(0);
    return left.map(({ why, fix }) => `${why}. Fix: ${fix}`).join();
  });
}

const deleteSaved = (sim: Simulator) =>
  sim.run("pve3", (cluster, ui) => deleteSavedData(cluster, { ...OPTIONS, id: "100" }, ui));

it("the histories change places once, and the saved one can be deleted without a trace", async (sim) => {
  const histories = await diverge(sim, { kind: "ct", replicas: ["pve2", "pve3"] });
  expect((await sim.run("pve3", undo)).outcome).toBe("undone");
  await expectUndone(sim, histories, undefined, 3);
  expect(await refusalOf(sim)).toBe("");
  await migrate(sim);
  await sim.runJob("100-0");
  await deleteSaved(sim);
  const snapshots = sim.nodes.flatMap(({ volumes }) => [...volumes.values()]).flatMap((one) => one.snapshots);
  expect(snapshots.filter(({ holds }) => holds.size > 0)).toEqual([]);
});

it("the settings come back, and a snapshot from after the failover leaves with its data", async (sim) => {
  const original = (await addEquipped(sim, VM)).slice(0, 1);
  await failOverFrom(sim);
  await bringBack(sim);
  const since = sim.write("100");
  takeSnapshot(sim.node("pve2"), `${FIRST}@late`);
  editConfig(sim, (text) => `${text}parent: late\n\n[late]\nscsi0: local-zfs:vm-100-disk-0,size=1G\n`);
  await sim.run("pve3", undo);
  expect(sim.output.join()).toContain("Snapshot late of guest 100 is from after");
  expect(configOf(sim)).toBe(VM);
  await expectUndone(sim, { original, since });
});

const writeFirstDisk = (sim: Simulator) => () => {
  const disk = volumeOn(sim.node("pve1"), FIRST);
  disk.data = [...disk.data, "only the first disk"];
  return disk.data.slice(-1);
};

it("a disk without unreplicated changes goes back as well", async (sim) => {
  const histories = await diverge(sim, TWO_DISKS, writeFirstDisk(sim));
  await sim.run("pve3", undo);
  await expectUndone(sim, histories);
});

it("a disk whose state an earlier release did not save is refused, until it is detached", async (sim) => {
  const { original, since } = await diverge(sim, TWO_DISKS, writeFirstDisk(sim));
  const pve1 = sim.node("pve1");
  const takeovers = records(sim);
  destroyVolume(pve1, takeovers[0]?.kept.pop()?.dataset ?? "");
  pve1.write(FAILOVERS_FILE, JSON.stringify({ schemaVersion: 1, takeovers, rehearsals: [] }));
  for (const name of ["pve1", "pve2"])
    for (const { holds } of volumeOn(sim.node(name), SECOND).snapshots) holds.clear();
  expect(await refusalOf(sim)).toMatch(/state of scsi1 .* is not saved.* detach it/);
  editConfig(sim, (text) => text.replace(/scsi1: (.*),.*/, "unused0: $1"));
  await sim.run("pve3", undo);
  await expectUndone(sim, { original, since: since.slice(0, 1) });
});

it("without saved changes it refuses, and does not take those of an earlier failover", async (sim) => {
  await diverge(sim);
  await sim.run("pve3", failback());
  expect(await refusalOf(sim)).toContain("it has failed back already");
  await sim.runJob("100-0");
  await failOverFrom(sim);
  await bringBack(sim);
  expect(await refusalOf(sim)).toMatch(/is not saved.* tailmox failback pve1 100/);
});

it("a thick disk whose space cannot be reserved again does not keep the guest off", async (sim) => {
  const histories = await diverge(sim);
  reservations.set(volumeOn(sim.node("pve1"), FIRST), 2 ** 30);
  failing(sim, /refreservation=auto/);
  await sim.run("pve3", undo);
  expect(sim.warned).toContain("guest 100");
  await expectUndone(sim, histories);
});

it("a disk on shared storage is refused", async (sim) => {
  await diverge(sim, { disks: ["local-zfs", "shared"], ha: true });
  expect(await refusalOf(sim)).toContain("shared storage");
});

it("after two failovers all three histories survive", async (sim) => {
  const { original, since } = await diverge(sim, { replicas: ["pve2", "pve3"] });
  const [second] = sim.runningOn("100");
  await sim.runJob("100-1");
  const stopover = sim.write("100");
  sim.node("pve1").write("/proc/meminfo", "MemAvailable: 1 kB\n");
  await failOverFrom(sim, second, "pve1");
  await bringBack(sim, second);
  const last = sim.write("100");
  expect((await sim.run("pve3", failback({ undo: true, overcommit: true, limitMbit: 100 }))).left).toEqual(
    [],
  );
  await expectUndone(sim, { original, since: [...since, ...stopover, ...last] }, undefined, 3);
  await migrate(sim);
  await sim.runJob("100-0");
});

it("a guest that HA recovered fails back after its saved changes were deleted", async (sim) => {
  await diverge(sim, { ha: true });
  await deleteSaved(sim);
  await sim.run("pve3", failback());
  expect([stateOf(sim), hasRecords(sim)]).toEqual(["running on pve1", false]);
});

it("a guest with half of its disks exchanged does not start, and everything points to --undo", async (sim) => {
  const histories = await diverge(sim, TWO_DISKS);
  const repair = failing(sim, /zfs promote .*disk-1/);
  const advice = { fix: expect.stringContaining("tailmox failback pve1 100 --undo") };
  expect(await errorOf(sim.run("pve3", undo))).toMatchObject(advice);
  await sim.crash("pve1");
  await bringBack(sim);
  expect(sim.runningOn("100")).toEqual([]);
  expect(await errorOf(migrate(sim, { target: "pve1" }))).toMatchObject(advice);
  expect((await sim.run("pve3", failback())).left).toMatchObject([advice]);
  const { findings } = await sim.run("pve3", (cluster) => diagnoseCluster(cluster, 8_000));
  expect(findings.filter(({ fix }) => /--undo|unlock|pvesr enable|migrate/.test(fix))).toMatchObject([
    advice,
  ]);
  repair();
  await sim.run("pve3", failback({ undo: true, node: "pve1", guests: ["100"] }));
  await expectUndone(sim, histories);
});

for (const ha of [true, false]) {
  test(`--undo of ${ha ? "an HA" : "a stopped"} guest is finished after a kill at any change`, async () => {
    await killAtEachChange({}, async (sim, interrupted) => {
      const histories = await diverge(sim, { ha });
      if (!ha) sim.node("pve2").running.delete("100");
      await interrupted("pve3", undo);
      await sim.wait(20_000);
      expect((await sim.run("pve2", undo)).left).toEqual([]);
      await expectUndone(sim, histories, ha ? "running on pve1" : "off on pve1");
      if (ha) expect(sim.node("pve3").read(HA_RESOURCES)).toContain("state started");
    });
  });
}

test("--undo is finished by a second run if any command fails", () =>
  failEachCommand({}, async (sim, disturbed) => {
    const histories = await diverge(sim);
    const run = async () => {
      const [left] = (await sim.run("pve3", undo)).left;
      if (left) throw new UserError("E_MOVE", left.why, { likely: "", fix: left.fix });
    };
    if (!(await disturbed(run))) await run();
    await expectUndone(sim, histories);
  }));
