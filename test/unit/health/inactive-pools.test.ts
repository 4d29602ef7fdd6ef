/** A boot has given up on the check of a thin pool. */

import { expect } from "bun:test";
import { diagnoseCluster, repairCluster } from "../../../src/health/doctor.ts";
import { finishActivation } from "../../../src/storage-tools/lvm/inactive.ts";
import type { Simulator } from "../../sim/simulator.ts";
import { addThinPool, thinPoolOn } from "../../sim/thin-pools.ts";
import type { ThinPool } from "../../sim/world.ts";
import { addWritten, dataOn, it, JOB, on } from "../failover/on-thin.ts";

async function bootInactive(sim: Simulator, state: Partial<ThinPool>, node = "pve1") {
  const { unsynced } = await addWritten(sim);
  await on(sim, "pve1", "qm stop 100");
  await sim.wait(200_000);
  Object.assign(thinPoolOn(sim.node(node)), { fault: "inactive", ...state });
  sim.log.length = 0;
  return unsynced;
}

async function findingsOf(sim: Simulator, id = "thin-pool-inactive") {
  const { findings } = await sim.run("pve2", (cluster) => diagnoseCluster(cluster, 8_000));
  return findings.filter((one) => one.id === id);
}

const fix = (sim: Simulator, dryRun = false) =>
  sim.run("pve2", (cluster, ui) => repairCluster(cluster, { withinMs: 8_000, yes: true, dryRun }, ui));
const activations = (sim: Simulator) => sim.logged(/_tmeta|vgchange|lvconvert/);

it("doctor names the cause, and --fix brings the guest's present data back", async (sim) => {
  const unsynced = await bootInactive(sim, { parts: "closed" });
  expect(await findingsOf(sim)).toMatchObject([
    { what: "the thin pool pve/data on pve1 is not active, because its activation was broken off" },
  ]);
  expect((await findingsOf(sim, "disks-lost"))[0]?.fix).toStartWith("first see whether tailmox doctor --fix");
  await fix(sim, true);
  expect(activations(sim)).toEqual([]);
  expect((await fix(sim)).fixed).toContain("pve1: check and activate the thin pool pve/data");
  expect([await findingsOf(sim), await findingsOf(sim, "disks-lost")]).toEqual([[], []]);
  await on(sim, "pve1", "qm start 100");
  expect(dataOn(sim, "pve1")).toEqual(unsynced);
});

it("the commands in the advice cure a pool that has only replicas", async (sim) => {
  const unsynced = await bootInactive(sim, { parts: "closed" }, "pve2");
  const [, commands = ""] = (await findingsOf(sim))[0]?.fix.split("on pve2: ") ?? [];
  for (const command of commands.split(" && ")) await on(sim, "pve2", command);
  await sim.runJob(JOB);
  expect(await findingsOf(sim)).toEqual([]);
  for (const write of unsynced) expect(sim.whereIs(write).join()).toContain("pve2:");
});

const CHECK = /pgrep --exact thin_check/;
const answer = (pattern: RegExp, exitCode: number) => (sim: Simulator) =>
  sim.interceptors.push((line) => (pattern.test(line) ? { exitCode } : undefined));

for (const [title, state, prepare, text] of [
  ["thin_check has not opened the metadata yet", { parts: "closed" }, answer(CHECK, 0), "do not interrupt"],
  ["another program reads the metadata", { parts: "open" }, answer(CHECK, 1), "do not interrupt"],
  ["the pool has failed its check", { isDamaged: true }, () => undefined, "lvconvert --repair pve/data"],
  ["the devices cannot be read", { parts: "closed" }, answer(/name,open/, 1), "lvchange -ay pve/data"],
  ["the processes cannot be read", { parts: "closed" }, answer(CHECK, 3), "lvchange -ay pve/data"],
] as const)
  it(`doctor only advises if ${title}`, async (sim) => {
    await bootInactive(sim, state);
    prepare(sim);
    const [finding] = await findingsOf(sim);
    expect([finding?.repair, finding?.fix]).toEqual([undefined, expect.stringContaining(text)]);
    await fix(sim);
    expect(activations(sim)).toEqual([]);
  });

it("doctor only advises if LVM misses a disk of the pool", async (sim) => {
  await bootInactive(sim, { parts: "closed", isPartial: true });
  expect((await findingsOf(sim)).map(({ repair }) => repair)).toEqual([undefined]);
});

it("a pool that fails the repeated check stays inactive, and is not repaired", async (sim) => {
  await bootInactive(sim, { parts: "closed", isDamaged: true });
  expect(await fix(sim).catch((error: unknown) => error)).toMatchObject({
    likely: expect.stringContaining("Check of pool pve/data failed"),
    fix: expect.stringContaining("lvconvert --repair pve/data"),
  });
  expect([thinPoolOn(sim.node("pve1")).fault, sim.logged(/: lvconvert/)]).toEqual(["inactive", []]);
  expect((await findingsOf(sim)).map(({ repair }) => repair)).toEqual([undefined]);
});

const finish = (sim: Simulator) =>
  sim.run("pve1", ({ here }) => finishActivation(here, { vg: "pve", name: "data" }));

it("a check that has begun since the diagnosis is left alone", async (sim) => {
  await bootInactive(sim, { parts: "open" });
  expect(await finish(sim).catch((error: unknown) => error)).toMatchObject({ code: "E_COPY_FAILED" });
  expect(activations(sim)).toEqual([]);
});

it("another inactive pool of the volume group does not make the repair fail", async (sim) => {
  await bootInactive(sim, { parts: "closed" });
  addThinPool(sim.node("pve1"), "pve/other", { fault: "inactive", parts: "closed" });
  await finish(sim);
  expect(thinPoolOn(sim.node("pve1")).fault).toBeUndefined();
});
