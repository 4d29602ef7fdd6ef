import { expect, test } from "bun:test";
import { readSetup } from "../../../../src/pve/guests/guest.ts";
import { driver } from "../../../../src/storage/disks.ts";
import { DAMAGED_TAG } from "../../../../src/storage/thin/layout.ts";
import { withGuestLock } from "../../../sim/programs/replication.ts";
import { readTimes } from "../../../sim/programs/thin-streams.ts";
import { killAtSomeChanges, type Simulator } from "../../../sim/simulator.ts";
import { createLv, lvOn, removeLv } from "../../../sim/thin-pools.ts";
import { errorOf, failing, failover, records } from "../../failover/on-simulator.ts";
import { addWritten, bootAndSave, expectSaved, it, JOB } from "../../failover/on-thin.ts";
import { add, drop, expectCurrent, namesOn, owner, sync, THIN, tag } from "./syncing.ts";

const verify = (sim: Simulator) =>
  sim.run("pve2", async (cluster) =>
    driver.verify(cluster, await readSetup(await cluster.config(), "100"), "pve2", async () => false),
  );

async function damage(sim: Simulator): Promise<void> {
  for (const path of namesOn(sim, "pve2")) {
    const volume = lvOn(sim.node("pve2"), path);
    volume.data = ["rot", ...volume.data.slice(1)];
  }
  expect(await verify(sim)).toBe("different");
}

it("a transfer that has built on a damaged replica does not resume", async (sim) => {
  await add(sim, { disks: ["local-lvm"] });
  for (let count = 0; count < 4; count++) sim.write("100");
  const repair = failing(sim, /^pve2: lvm.pl lvchange -an/);
  await errorOf(sim.run("pve1", sync()));
  repair();
  await damage(sim);
  await sim.runJob(JOB);
  expectCurrent(sim);
});

test("the sync after a difference saves the replica once, wherever it is killed", () =>
  killAtSomeChanges(THIN, async (sim, interrupted) => {
    await add(sim, { disks: ["local-lvm"] });
    await damage(sim);
    await interrupted("pve1", sync());
    await sim.runJob(JOB);
    expectCurrent(sim);
    const kept = namesOn(sim, "pve2", /^kept/).map((path) => lvOn(sim.node("pve2"), path).data[0]);
    expect([kept, records(sim).length]).toEqual([["rot"], 1]);
  }));

it("a failover names the damage, the intact disks are saved, and the reverse sync is right", async (sim) => {
  const { unsynced } = await addWritten(sim);
  await owner(sim, "qm stop 100");
  await sim.runJob(JOB);
  await damage(sim);
  await sim.crash("pve1");
  await sim.run("pve2", failover());
  await bootAndSave(sim);
  await sim.runJob(JOB);
  expectCurrent(sim, "pve2", "pve1");
  expectSaved(sim, unsynced);
  expect(sim.output.join()).toContain("differed from its source");
});

it("a comparison may read for more than half an hour", async (sim) => {
  await add(sim, { disks: ["local-lvm"] });
  readTimes.set(sim, 35 * 60_000);
  expect(await verify(sim)).toBe("equal");
});

it("a comparison takes any number of steps, and repeats one that fails", async (sim) => {
  await add(sim, { disks: ["local-lvm"] });
  lvOn(sim.node("pve1"), "pve/vm-100-disk-0").size = 100 * 2 ** 30;
  await sim.runJob(JOB);
  let count = 0;
  sim.interceptors.push((line) =>
    /pve2: volumes.pl digest/.test(line) && count++ % 2 === 0 ? { exitCode: 1, stderr: "gone" } : undefined,
  );
  expect([await verify(sim), count]).toEqual(["equal", 14]);
});

it("a version that its source removes during the last attempt is no failure", async (sim) => {
  await add(sim, { disks: ["local-lvm"] });
  let count = 0;
  sim.interceptors.push((line) => {
    if (!/pve1: volumes.pl digest/.test(line)) return undefined;
    if (++count === 3) for (const path of namesOn(sim, "pve1")) removeLv(sim.node("pve1"), path);
    return { exitCode: 1, stderr: "gone" };
  });
  expect(await verify(sim)).toBe("unknown");
});

it("a replica that is known to be damaged is not read again", async (sim) => {
  await add(sim, { disks: ["local-lvm"] });
  await damage(sim);
  failing(sim, /volumes.pl digest/);
  expect(await verify(sim)).toBe("different");
});

it("the damage is recorded even if a sync gets in the way", async (sim) => {
  await add(sim, { disks: ["local-lvm"] });
  // The first record fails, as it does if the sync renames the volume.
  let isFirst = true;
  sim.interceptors.push((line) => {
    if (!isFirst || !line.includes(DAMAGED_TAG)) return undefined;
    isFirst = false;
    return { exitCode: 5, stderr: "Failed to find logical volume" };
  });
  await damage(sim);
  const tags = namesOn(sim, "pve2").map((path) => lvOn(sim.node("pve2"), path).lv.tags);
  expect(tags).toEqual([expect.arrayContaining([DAMAGED_TAG])]);
});

it("each disk is compared with its own copy, and with the version that the replica has", async (sim) => {
  await add(sim);
  const repair = failing(sim, /^pve1: lvm.pl lvremove/);
  sim.write("100");
  await errorOf(sim.runJob(JOB));
  repair();
  expect(await verify(sim)).toBe("equal");
  lvOn(sim.node("pve2"), namesOn(sim, "pve2", /disk-1/)[0] ?? "").data = ["rot"];
  expect(await verify(sim)).toBe("different");
});

it("a replica that lacks one of the version's disks is not equal", async (sim) => {
  await add(sim);
  drop(sim, "pve2", /disk-1/);
  tag(sim, "pve2", /^tmx/, "tmx.diskCount=1");
  expect(await verify(sim)).toBe("different");
});

it("a sync that is under way is marked too, once it has made its copy of the damaged base", async (sim) => {
  await add(sim, { disks: ["local-lvm"] });
  const [base = ""] = namesOn(sim, "pve2");
  const { tags } = lvOn(sim.node("pve2"), base).lv;
  const copy = base.replace("tmx_", "tmxpart_").replace(/sync-\d+/, "sync-1");
  const syncing = withGuestLock(sim.node("pve1"), "100", async () => {
    await sim.wait(20_000);
    createLv(sim.node("pve2"), copy, { tags: tags.map((one) => one.replace(/^tmx\.id=../, "tmx.id=00")) });
  });
  await Promise.all([damage(sim), syncing]);
  expect(lvOn(sim.node("pve2"), copy).lv.tags).toContain(DAMAGED_TAG);
});
