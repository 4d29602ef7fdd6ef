import { expect, test } from "bun:test";
import { diagnose } from "../../../src/health/diagnose.ts";
import { migrateGuest, moveConfig, startGuest } from "../../sim/programs/guests.ts";
import { withGuestLock } from "../../sim/programs/replication.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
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

async function strayFindings(sim: Simulator) {
  const inspection = await sim.run("pve3", (cluster) => cluster.inspect({ withinMs: 20_000 }));
  return (inspection ? diagnose(inspection.facts) : []).filter(({ id }) => id === "guest-stray");
}

/** Guest 100 runs on pve1, which is cut off, and on pve3, where it has the lock of a migration. */
async function runTwiceWithLock(sim: Simulator, recorded: string): Promise<void> {
  if (recorded === "pve2") {
    await failOverAfterMigration(sim);
    await Promise.all([sim.boot("pve1"), sim.boot("pve2")]);
  } else {
    await sim.addGuest("100", { replicas: ["pve3"] });
    await sim.partition("pve1");
    await sim.run("pve3", failover());
  }
  const [node, path] = [sim.node("pve3"), "/etc/pve/nodes/pve3/qemu-server/100.conf"];
  node.write(path, `lock: migrate\n${node.read(path)}`);
}

test.each(["pve1", "pve2"])(
  "a stale migration lock spares no second instance after a failover from %s",
  (node) =>
    simulate({}, async (sim) => {
      await runTwiceWithLock(sim, node);
      await sim.partition();
      await sim.wait(60_000);
      expect(sim.runningOn("100")).toEqual(["pve3"]);
    }),
);

test("the target of a migration is spared, and is reported if the migration dies after the handover", () =>
  simulate({}, async (sim) => {
    await runTwiceWithLock(sim, "pve2");
    const migration = withGuestLock(sim.node("pve3"), "100", () => sim.wait(60_000));
    await sim.partition();
    await sim.wait(20_000);
    expect(await strayFindings(sim)).toEqual([]);
    sim.interceptors.push((line) =>
      /qm status/.test(line) ? { exitCode: 0, stdout: "status: postmigrate\n" } : undefined,
    );
    await migration;
    await sim.wait(70_000);
    expect(sim.runningOn("100")).toEqual(["pve1", "pve3"]);
    expect(await strayFindings(sim)).toMatchObject([
      { members: ["pve1"], why: expect.stringContaining("migration") },
    ]);
  }));
