import { expect, test } from "bun:test";
import { snapshotNames } from "../../../src/pve/guests/config.ts";
import { killAtSomeChanges } from "../../sim/simulator.ts";
import { failback } from "../failover/failback/simulated.ts";
import { before, failover, OPTIONS, records } from "../failover/on-simulator.ts";
import { testFailover } from "../failover/test-one-node.ts";
import {
  addHistory,
  byHand,
  configOf,
  dataOf,
  expectAt,
  expectKept,
  it,
  namesOf,
  pointsOf,
  restoring,
} from "./with-points.ts";

it("a guest fails over to an older point, can go forward there, and fails back", async (sim) => {
  const states = await addHistory(sim);
  await sim.crash("pve1");
  const { guests } = await sim.run("pve2", failover({ from: "one" }));
  expect(guests).toMatchObject([{ guest: "100", on: "pve2", point: "one" }]);
  expect([sim.runningOn("100"), dataOf(sim), configOf(sim).settings.get("cores")]).toEqual([
    ["pve2"],
    states.one,
    "1",
  ]);
  expect(await namesOf(sim)).toEqual(["saved", "three", "two", "one"]);
  await sim.run("pve2", restoring("two"));
  await sim.boot("pve1");
  await sim.run("pve2", failback());
  await expectAt(sim, states.two);
  expectKept(sim, states.now);
});

it("what the failed node had comes back with its own configuration and snapshots", async (sim) => {
  const states = await addHistory(sim);
  await sim.crash("pve1");
  await sim.run("pve2", failover({ from: "one" }));
  await sim.boot("pve1");
  await sim.wait(200_000);
  await sim.runJob("100-0");
  expect((await namesOf(sim)).sort()).toEqual(["one", "replica", "saved", "saved", "three", "two"]);
  await sim.run("pve2", restoring((await pointsOf(sim)).find(({ kind }) => kind === "unreplicated")?.name));
  await expectAt(sim, states.now, "pve1");
  expect(configOf(sim).settings.get("cores")).toBe("4");
  expect(snapshotNames(configOf(sim))).toEqual(["one", "two", "three"]);
});

it("a guest without that point stays off, and does not start from its damaged replica", async (sim) => {
  await addHistory(sim);
  await sim.addGuest("101", { replicas: ["pve2"] });
  await sim.crash("pve1");
  const { left } = await sim.run("pve2", failover({ from: "two" }));
  expect(left).toMatchObject([{ guest: "101", why: expect.stringContaining('no restore point "two"') }]);
  expect([sim.runningOn("100"), sim.runningOn("101")]).toEqual([["pve2"], []]);
});

it("several guests go back together", async (sim) => {
  const ids = ["100", "101", "102"];
  for (const id of ids) await sim.addGuest(id, { replicas: ["pve2"] });
  for (const id of ids) await byHand(sim, "snapshot", id, "early");
  for (const id of ids) sim.write(id);
  for (const id of ids) await sim.runJob(`${id}-0`);
  await sim.crash("pve1");
  await sim.run("pve2", failover({ from: "early" }));
  expect(ids.map((id) => [sim.runningOn(id), dataOf(sim, id)])).toEqual(
    ids.map(() => [["pve2"], [["empty"]]]),
  );
  expect(records(sim).filter(({ reason }) => reason === "restore")).toHaveLength(3);
});

it("a guest of HA is taken from HA, which would start it from its last sync", async (sim) => {
  const states = await addHistory(sim, { ha: true });
  await sim.crash("pve1");
  await sim.run("pve2", failover({ from: "two" }));
  await sim.wait(300_000);
  expect([sim.runningOn("100"), dataOf(sim)]).toEqual([["pve2"], states.two]);
});

it("a test failover boots that point, and changes no replica", async (sim) => {
  const states = await addHistory(sim);
  let booted: unknown;
  before(sim, /qm stop 999/, () => {
    booted = [dataOf(sim, "999999000"), configOf(sim, "999999000").settings.get("cores")];
  });
  await sim.run("pve2", (cluster, ui) =>
    testFailover(cluster, { ...OPTIONS, from: "two", waitMs: 60_000 }, ui),
  );
  expect(booted).toEqual([states.two, "2"]);
  await expectAt(sim, states.now);
});

test("the service finishes a killed failover from the same point", async () => {
  const kills = await killAtSomeChanges({}, async (sim, interrupted) => {
    const states = await addHistory(sim);
    await sim.crash("pve1");
    await interrupted("pve2", failover({ from: "one" }));
    if (records(sim).length === 0) await sim.run("pve2", failover({ from: "one" }));
    await sim.wait(400_000);
    expect([sim.runningOn("100"), dataOf(sim)]).toEqual([["pve2"], states.one]);
    await sim.boot("pve1");
    await sim.wait(200_000);
    await expectAt(sim, states.one, "pve1");
    expectKept(sim, states.now);
    // A repeated switch would save the point as one more former state.
    expect(records(sim).filter(({ reason }) => reason === "restore")).toHaveLength(1);
  });
  expect(kills).toBeGreaterThan(8);
});
