/* The replica is the newest sync that has reached all disks, whichever command uses it. */

import { expect, test } from "bun:test";
import { fillPool } from "../../sim/pool-space.ts";
import { POOL, volumeOn } from "../../sim/programs/zfs.ts";
import { killAtSomeChanges, type Simulator } from "../../sim/simulator.ts";
import { failback } from "../failover/failback/simulated.ts";
import { before, errorOf, failing, failover, OPTIONS } from "../failover/on-simulator.ts";
import { testFailover } from "../failover/test-one-node.ts";
import { dataOf, expectAt, expectKept, it, namesOf, pointsOf, restoring } from "../restore/with-points.ts";

/** pve1 loses its link during a sync, after the first of two disks. */
async function breakSync(sim: Simulator) {
  await sim.addGuest("100", { replicas: ["pve2"], disks: ["local-zfs", "local-zfs"] });
  sim.write("100");
  await sim.runJob("100-0");
  const complete = dataOf(sim);
  sim.write("100");
  const last = dataOf(sim);
  const onReplica = () => [0, 1].map((n) => volumeOn(sim.node("pve2"), `${POOL}/vm-100-disk-${n}`).data);
  const run = sim.runJob("100-0").catch(() => undefined);
  await sim.wait(2_500);
  await sim.partition("pve1");
  await run;
  expect(onReplica()).toEqual([last[0] ?? [], complete[1] ?? []]);
  return { complete, last };
}

it("a test failover and a second guest boot the last complete sync", async (sim) => {
  const { complete } = await breakSync(sim);
  let booted: unknown;
  before(sim, /qm start 999999000/, () => {
    booted = dataOf(sim, "999999000");
  });
  await sim.run("pve2", (cluster, ui) => testFailover(cluster, { ...OPTIONS, waitMs: 60_000 }, ui));
  await sim.run("pve2", restoring("replica", { as: "200" }));
  expect([booted, dataOf(sim, "200")]).toEqual([complete, complete]);
});

for (const undo of [false, true])
  it(`a failover starts it, saves what came later, and can ${undo ? "be undone" : "fail back"}`, async (sim) => {
    const { complete, last } = await breakSync(sim);
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    expect([sim.runningOn("100"), dataOf(sim), await namesOf(sim)]).toEqual([["pve2"], complete, ["saved"]]);
    await sim.partition();
    await sim.boot("pve1");
    expect((await sim.run("pve2", failback({ undo }))).left).toEqual([]);
    await expectAt(sim, undo ? last : complete);
    expectKept(sim, last);
  });

test("such a failover is finished after a kill at any change", async () => {
  await killAtSomeChanges({}, async (sim, interrupted) => {
    const { complete } = await breakSync(sim);
    await sim.crash("pve1");
    await interrupted("pve2", failover());
    await sim.run("pve2", failover());
    expect([sim.runningOn("100"), dataOf(sim), await namesOf(sim)]).toEqual([["pve2"], complete, ["saved"]]);
  });
});

it("a guest starts although its pool has no space to go back", async (sim) => {
  await breakSync(sim);
  await sim.crash("pve1");
  fillPool(sim.node("pve2"), 1e9 + 1e6);
  await sim.run("pve2", failover());
  expect([sim.runningOn("100"), await namesOf(sim)]).toEqual([["pve2"], []]);
  expect(sim.warned).toContain("start");
});

it("a guest stays off while its disks are half exchanged, and a second run starts it", async (sim) => {
  const { complete } = await breakSync(sim);
  await sim.crash("pve1");
  const repair = failing(sim, /zfs promote .*disk-1/);
  await sim.run("pve2", failover()).catch(() => undefined);
  expect(sim.runningOn("100")).toEqual([]);
  repair();
  await sim.run("pve2", failover());
  expect([sim.runningOn("100"), dataOf(sim)]).toEqual([["pve2"], complete]);
});

it("what the partial sync has left is not chosen by a time, and its plan warns", async (sim) => {
  await breakSync(sim);
  await sim.crash("pve1");
  await sim.run("pve2", failover());
  await sim.wait(60_000);
  expect(await errorOf(sim.run("pve2", restoring("now")))).toMatchObject({ code: "E_NO_POINT" });
  await sim.run("pve2", restoring((await pointsOf(sim))[0]?.name, { dryRun: true }));
  expect(sim.output.join()).toContain("what an interrupted sync has left");
});

it("without any complete sync, the test boots what a failover would", async (sim) => {
  await breakSync(sim);
  const { snapshots } = volumeOn(sim.node("pve2"), `${POOL}/vm-100-disk-0`);
  snapshots.splice(0, snapshots.length - 1);
  const report = await sim.run("pve2", (cluster, ui) =>
    testFailover(cluster, { ...OPTIONS, waitMs: 60_000 }, ui),
  );
  expect(report?.guests).toMatchObject([{ ok: true }]);
});
