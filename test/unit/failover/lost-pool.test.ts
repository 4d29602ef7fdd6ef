/** Home's pool dies while its node runs. */

import { describe, expect, test } from "bun:test";
import { typeCommand } from "../../released/command-line.ts";
import { alertsOf, livedInPair, passDays } from "../../sim/churn.ts";
import { poolStates } from "../../sim/programs/zfs.ts";
import { killAtEachChange, type Simulator, simulate } from "../../sim/simulator.ts";
import { addThinPool, DEFAULT_POOL, thinPoolOn } from "../../sim/thin-pools.ts";
import { dataOf } from "../restore/with-points.ts";
import { failing, failover, records } from "./on-simulator.ts";

type Fault = "suspended" | "failed" | "inactive" | "missing";
const FAULTS = [
  ["zfs", "suspended"],
  ["thin", "failed"],
  ["thin", "inactive"],
  ["thin", "missing"],
] as const;
const MINUTE = 60_000;

function breakPool(sim: Simulator, fault: Fault): void {
  const node = sim.node("pve1");
  if (fault === "suspended") poolStates.set(node, "SUSPENDED");
  else if (fault !== "missing") thinPoolOn(node).fault = fault;
  else {
    node.thinPools.clear();
    node.volumes.clear();
  }
}

function repairPool(sim: Simulator): void {
  const node = sim.node("pve1");
  if (node.hasZfsPool) poolStates.delete(node);
  else thinPoolOn(node).fault = undefined;
}

function replacePool(sim: Simulator): void {
  const node = sim.node("pve1");
  node.running.clear();
  node.volumes.clear();
  if (node.hasZfsPool) poolStates.delete(node);
  else addThinPool(node, DEFAULT_POOL);
}

const ADVICE = /run on (pve\d): tailmox (failover pve1(?: \d+)+)/;
const textOf = async (sim: Simulator, node: string, line: string) =>
  JSON.stringify((await typeCommand(sim, node, line)).json);

async function follow(sim: Simulator, text: string): Promise<void> {
  const [, node = "", line] = ADVICE.exec(text) ?? [];
  expect(await typeCommand(sim, node, `${line} --yes`)).toMatchObject({ exitCode: 0 });
}

async function failBack(sim: Simulator): Promise<void> {
  const data = dataOf(sim);
  expect(await typeCommand(sim, "pve2", "failback --yes")).toMatchObject({ exitCode: 0 });
  expect([sim.runningOn("100"), dataOf(sim)]).toEqual([["pve1"], data]);
}

test.each(FAULTS)(
  "%s, %s: every report leads to the replicas, and the guests return to a new pool",
  (storage, fault) =>
    livedInPair({ storage, guests: [1e9, 1e9] }, async (sim) => {
      sim.write("100");
      await passDays(sim, 1);
      const synced = dataOf(sim);
      sim.write("100");
      breakPool(sim, fault);
      await passDays(sim, 0.5);
      const all = "run on pve2: tailmox failover pve1 100 101.";
      expect(alertsOf(sim).join("\n")).toContain(all);
      for (const node of ["pve1", "pve2"])
        for (const line of ["status", "doctor"]) expect(await textOf(sim, node, line)).toContain(all);
      expect(await textOf(sim, "pve1", "migrate 100 pve2 --yes")).toContain("tailmox failover pve1 100.");
      const refusal = await textOf(sim, "pve2", "failover pve1 --yes");
      expect([refusal.includes(all), records(sim)]).toEqual([true, []]);

      sim.log.length = 0;
      await follow(sim, refusal);
      expect([sim.runningOn("100"), sim.runningOn("101"), dataOf(sim)]).toEqual([["pve2"], ["pve2"], synced]);
      sim.write("100");
      const later = dataOf(sim);
      await passDays(sim, 0.5);
      expect(await textOf(sim, "pve2", "doctor")).toMatch(/cannot be saved.*tailmox help failures/);
      expect((await typeCommand(sim, "pve2", "failback --yes")).exitCode).not.toBe(0);
      expect([sim.runningOn("100"), dataOf(sim)]).toEqual([["pve2"], later]);

      replacePool(sim);
      await passDays(sim, 0.5);
      expect([records(sim), dataOf(sim)]).toEqual([[], later]);
      await failBack(sim);
      await passDays(sim, 0.5);
      expect(await typeCommand(sim, "pve1", "doctor")).toMatchObject({ exitCode: 0 });
    }),
);

describe.each([
  ["zfs", "suspended"],
  ["thin", "failed"],
] as const)("on %s", (storage, fault) => {
  /** `unsynced` is what guest 100 has written after its last sync. */
  const withLostPool = (
    body: (sim: Simulator, unsynced: string | undefined) => Promise<void>,
    { nodes = 2, ha = false } = {},
  ) =>
    simulate({ nodes, ...(storage === "thin" && { storage }) }, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2"], ha });
      await sim.wait(4 * MINUTE);
      const [unsynced] = sim.write("100");
      breakPool(sim, fault);
      await body(sim, unsynced);
    });
  const COMMAND = "failover pve1 100 --yes";

  test("the last changes are saved if the pool returns after the failover", () =>
    withLostPool(async (sim, unsynced) => {
      await follow(sim, await textOf(sim, "pve2", "doctor"));
      sim.write("100");
      const data = dataOf(sim);
      await sim.wait(2 * MINUTE);
      repairPool(sim);
      await sim.wait(5 * MINUTE);
      expect(records(sim)).toMatchObject([{ stage: "kept" }]);
      expect([sim.runningOn("100"), dataOf(sim)]).toEqual([["pve2"], data]);
      await failBack(sim);
      expect(sim.whereIs(unsynced).join()).toContain(":kept-100-");
    }));

  test("the replica is found if the pool is replaced first", () =>
    withLostPool(async (sim, unsynced) => {
      const synced = dataOf(sim).map((disk) => disk?.filter((write) => write !== unsynced));
      replacePool(sim);
      await sim.runJob(storage === "thin" ? "100-thin0" : "100-0").catch(() => undefined);
      await sim.wait(10 * MINUTE);
      expect(await textOf(sim, "pve2", "migrate 100 pve2 --yes")).toContain("tailmox doctor");
      expect(await textOf(sim, "pve2", "doctor")).toMatch(
        storage === "thin" ? ADVICE : /its disks are on pve2/,
      );
      await follow(sim, await textOf(sim, "pve2", "failover pve1 --yes"));
      expect([sim.runningOn("100"), dataOf(sim)]).toEqual([["pve2"], synced]);
      await sim.wait(5 * MINUTE);
      await failBack(sim);
    }));

  test("a guest that does not stop is not started twice, and fails over once its node is off", () =>
    withLostPool(
      async (sim) => {
        const end = failing(sim, /^pve1: stop-instance.sh 100$|^pve1: sh -c .* tailmox 100$/s);
        expect(await textOf(sim, "pve2", COMMAND)).toContain("reset pve1 or power it off");
        await sim.wait(3 * MINUTE);
        expect(sim.runningOn("100")).toEqual(["pve1"]);
        end();
        await sim.crash("pve1");
        expect(await typeCommand(sim, "pve2", COMMAND)).toMatchObject({ exitCode: 0 });
        expect(sim.runningOn("100")).toEqual(["pve2"]);
      },
      { nodes: 3 },
    ));

  test("a guest of HA fails over", () =>
    withLostPool(
      async (sim) => {
        await follow(sim, await textOf(sim, "pve2", "doctor"));
        await sim.wait(3 * MINUTE);
        expect(sim.runningOn("100")).toEqual(["pve2"]);
      },
      { nodes: 3, ha: true },
    ));

  test("a guest whose pool works stays where it is, even if it is named", () =>
    withLostPool(async (sim) => {
      repairPool(sim);
      expect(await textOf(sim, "pve2", COMMAND)).toContain("pve1 has not failed");
      expect([sim.runningOn("100"), records(sim)]).toEqual([["pve1"], []]);
    }));

  test("a second run finishes a failover that was killed at any change", async () => {
    await killAtEachChange(storage === "thin" ? { storage } : {}, async (sim, interrupted) => {
      await sim.addGuest("100", { replicas: ["pve2"] });
      const synced = dataOf(sim);
      sim.write("100");
      breakPool(sim, fault);
      await interrupted("pve2", failover({ guests: ["100"] }));
      await sim.wait(2 * MINUTE);
      expect(sim.runningOn("100").length).toBeLessThan(2);
      await sim.run("pve2", failover({ guests: ["100"] }));
      expect([sim.runningOn("100"), dataOf(sim)]).toEqual([["pve2"], synced]);
    });
  });
});
