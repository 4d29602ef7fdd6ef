import { expect, test } from "bun:test";
import { comparePass } from "../../../src/failover/unreplicated/holds.ts";
import { FAILOVERS_FILE } from "../../../src/state/records/failover-format.ts";
import { failEachCommand } from "../../sim/fail-each.ts";
import { startUnit, stopUnit } from "../../sim/programs/systemd.ts";
import { killAtEachChange, type Simulator, simulate } from "../../sim/simulator.ts";
import { failing, records } from "../failover/on-simulator.ts";
import {
  addOldGuest,
  COMPARE,
  createAtOnce,
  destroy,
  expectSetAside,
  formerFiles,
  pinsOn,
} from "./deleted-guests.ts";

/** Reuses the VMID of a guest with two disks, and stops the comparison on pve2 before it has done anything. */
async function reuse(sim: Simulator) {
  const old = await addOldGuest(sim, { disks: ["local-zfs", "local-zfs"] });
  await destroy(sim);
  createAtOnce(sim);
  while (formerFiles(sim).length === 0) await sim.wait(100);
  stopUnit(sim.node("pve2"), COMPARE);
  return old;
}

async function resume(sim: Simulator): Promise<void> {
  startUnit(sim.node("pve2"), COMPARE);
  await sim.wait(70_000);
}

test.each(["a kill", "a power failure of all nodes", "a kill and a write by an earlier release"])(
  "setting aside continues after %s at each change",
  async (fault) => {
    const kills = await killAtEachChange({}, async (sim, interrupted) => {
      const old = await reuse(sim);
      for (const node of sim.nodes) node.sync();
      await interrupted("pve2", comparePass);
      const pve2 = sim.node("pve2");
      if (fault.includes("release") && records(sim)[0]?.kept.length === 0)
        pve2.write(FAILOVERS_FILE, pve2.read(FAILOVERS_FILE)?.replace(/"reason": *"deleted",/, ""));
      if (fault.includes("power")) {
        for (const node of sim.nodes) node.crash();
        await Promise.all(sim.nodes.map(({ name }) => sim.boot(name)));
      }
      await resume(sim);
      expectSetAside(sim, old);
    });
    expect(kills).toBeGreaterThan(12);
  },
);

test("no failing command loses the replica or its configuration", () =>
  failEachCommand(
    {},
    async (sim, disturbed) => {
      const old = await reuse(sim);
      await disturbed(() => sim.run("pve2", comparePass));
      await resume(sim);
      expectSetAside(sim, old);
    },
    { always: /zfs rename .*disk-1/ },
  ));

test("the pins stay until the script has noticed the deletion", () =>
  simulate({}, async (sim) => {
    const old = await addOldGuest(sim);
    const pve2 = sim.node("pve2");
    await sim.crash("pve2");
    await destroy(sim);
    pve2.boot();
    await sim.wait(1_000);
    stopUnit(pve2, "tailmox-protect.service");
    await sim.wait(30_000);
    expect(await sim.run("pve2", comparePass)).toMatchObject([{ guest: "100", state: "waiting" }]);
    expect(pinsOn(sim, "pve2").length).toBe(1);
    startUnit(pve2, "tailmox-protect.service");
    await sim.wait(20_000);
    expectSetAside(sim, old);
  }));

test("a pool that is not imported does not count as one without the guest's volumes", () =>
  simulate({}, async (sim) => {
    const old = await reuse(sim);
    const repair = failing(sim, /^pve2: zfs list/, 0);
    expect(await sim.run("pve2", comparePass)).toBeUndefined();
    repair();
    await resume(sim);
    expectSetAside(sim, old);
  }));
