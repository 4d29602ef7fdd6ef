import { expect } from "bun:test";
import { RESTORE_POINTS } from "../../../../src/state/settings/keys.ts";
import { slowLinks } from "../../../sim/programs/zfs-streams.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { fillThinPool } from "../../../sim/thin-pools.ts";
import { DAY_MS, days, set, skip, timer } from "../scheduled/on-simulator.ts";
import { byHand, dataOf, restoring } from "../with-points.ts";
import { addHistory, expectAt, GUEST, it, JOB, named, nameOfKind } from "./history.ts";

const nodesWith = (sim: Simulator, point: string) =>
  sim.nodes.flatMap(({ name }) => (named(sim, name, new RegExp(point)).length > 0 ? name : []));

async function giveUpPoint(sim: Simulator) {
  const history = await addHistory(sim);
  fillThinPool(sim.node("pve1"), { data: 0.97 });
  await sim.wait(70_000);
  fillThinPool(sim.node("pve1"), {});
  await sim.runJob(JOB);
  expect(nodesWith(sim, history.point)).toEqual(["pve2"]);
  return history;
}

it("a point that a full pool has given up can be restored from the replica, and deleted", async (sim) => {
  const { point, atPoint } = await giveUpPoint(sim);
  await sim.run("pve1", restoring(point));
  await expectAt(sim, atPoint);
  await sim.run("pve1", restoring(point, { action: "delete" }));
  await sim.runJob(JOB);
  expect(nodesWith(sim, point)).toEqual([]);
});

it("a new point of the same day does not displace such a point", async (sim) => {
  const { point } = await giveUpPoint(sim);
  await timer(sim);
  await timer(sim);
  expect(named(sim, "pve1", /auto-/)).not.toEqual([]);
  for (const nodes of [["pve2"], ["pve2"], []]) {
    await sim.runJob(JOB);
    expect(nodesWith(sim, point)).toEqual(nodes);
    await days(sim, 1);
  }
});

it("the retention deletes such a point in its turn", async (sim) => {
  const { point } = await giveUpPoint(sim);
  for (const nodes of [["pve2"], []]) {
    await days(sim, 1);
    await sim.runJob(JOB);
    expect(nodesWith(sim, point)).toEqual(nodes);
  }
});

for (const home of ["pve2", "pve3"])
  it(`a point for which no other node has room outlasts a migration to ${home}`, async (sim) => {
    const fill = (data: number) => {
      for (const name of ["pve2", "pve3"]) fillThinPool(sim.node(name), { data });
    };
    await sim.addGuest("100", GUEST);
    await set(sim, RESTORE_POINTS, "keep-daily=3");
    await timer(sim);
    const [then, point] = [dataOf(sim), await nameOfKind(sim, "scheduled")];
    fill(0.89);
    sim.write("100");
    await sim.runJob(JOB);
    await byHand(sim, "migrate", "100", home, "--online", "--with-local-disks");
    skip(sim, DAY_MS);
    await timer(sim, home);
    await sim.runJob(JOB);
    expect(nodesWith(sim, point)).toEqual(["pve1"]);
    fill(0);
    await sim.runJob(JOB);
    if (home === "pve3") expect(named(sim, "pve1", /tmx/)).toEqual([]);
    await sim.run(home, restoring(point));
    expect(dataOf(sim)).toEqual(then);
  });

for (const home of ["pve2", "pve3"])
  it(`a live migration to ${home} causes no second point on the same day`, async (sim) => {
    await sim.addGuest("100", GUEST);
    await set(sim, RESTORE_POINTS, "keep-daily=3");
    await timer(sim);
    await sim.runJob(JOB);
    const point = await nameOfKind(sim, "scheduled");
    await sim.wait(120_000);
    slowLinks.add(sim);
    await byHand(sim, "migrate", "100", home, "--online", "--with-local-disks");
    await timer(sim, home);
    slowLinks.delete(sim);
    await sim.runJob(JOB);
    await timer(sim, home);
    expect(named(sim, home, /auto-/).map((name) => name.split("_").at(-1))).toEqual([point, point]);
  });
