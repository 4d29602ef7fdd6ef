import { expect, test } from "bun:test";
import { migrateGuest, moveConfig, startGuest } from "../../../sim/programs/guests.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { failing, failover, records } from "./on-simulator.ts";

const FROM_PVE2 = failover({ node: "pve2", acceptRisks: ["alone"] });

/** pve1 and pve2 lose power before the migration between them has reached their disks. */
async function failOverAfterMigration(sim: Simulator): Promise<void> {
  await sim.addGuest("100", { disks: ["shared"] });
  await sim.wait(30_000);
  const [source, target] = [sim.node("pve1"), sim.node("pve2")];
  const { durable } = source;
  await migrateGuest(source, "100", target, true);
  for (const node of [source, target]) Object.assign(node, { durable: durable.clone() }).crash();
  await sim.partition("pve1", "pve2");
  await sim.run("pve3", FROM_PVE2);
}

test("a second instance is stopped on a node that the failover record does not name", () =>
  simulate({}, async (sim) => {
    await failOverAfterMigration(sim);
    await Promise.all([sim.boot("pve1"), sim.boot("pve2")]);
    expect(sim.runningOn("100")).toEqual(["pve1", "pve3"]);
    await sim.partition();
    await sim.wait(60_000);
    expect(sim.runningOn("100")).toEqual(["pve3"]);
    expect(records(sim)).toMatchObject([{ lost: "pve1", ranTwice: true }]);
  }));

test("the search for a second instance is repeated after it has failed", () =>
  simulate({}, async (sim) => {
    await failOverAfterMigration(sim);
    await Promise.all([sim.boot("pve1"), sim.boot("pve2")]);
    const repair = failing(sim, /list-guest-processes/);
    await sim.partition();
    await sim.wait(60_000);
    expect(sim.runningOn("100")).toEqual(["pve1", "pve3"]);
    repair();
    await sim.wait(90_000);
    expect(sim.runningOn("100")).toEqual(["pve3"]);
  }));

test("a guest that was never failed over is not stopped, because the owner has chosen no instance", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("101", { on: "pve3", disks: ["shared"] });
    await failOverAfterMigration(sim);
    await sim.partition();
    await Promise.all([sim.boot("pve1"), sim.boot("pve2")]);
    await sim.wait(60_000);
    moveConfig(sim.node("pve3"), "101", "pve2");
    startGuest(sim.node("pve2"), "101");
    await sim.wait(60_000);
    expect(sim.runningOn("101")).toEqual(["pve2", "pve3"]);
  }));

test("the only instance is not stopped when the owner moves its configuration away", () =>
  simulate({}, async (sim) => {
    await failOverAfterMigration(sim);
    await sim.partition();
    await Promise.all([sim.boot("pve1"), sim.boot("pve2")]);
    await sim.wait(60_000);
    moveConfig(sim.node("pve3"), "100", "pve2");
    await sim.wait(60_000);
    expect(sim.runningOn("100")).toEqual(["pve3"]);
  }));
