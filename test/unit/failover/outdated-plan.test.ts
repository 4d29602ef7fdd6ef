import { expect, test } from "bun:test";
import { moveConfig } from "../../sim/programs/guests.ts";
import { freezeServices } from "../../sim/programs/ha.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { backedUp } from "./backed-up.ts";
import { before, errorOf, failing, failover } from "./on-simulator.ts";

/** Guest 100 has only a backup, 101 has a replica, and 102 has replicas and is managed by HA. */
function it(title: string, body: (sim: Simulator) => Promise<void>): void {
  const story = async (sim: Simulator) => {
    await backedUp(sim);
    await sim.addGuest("101", { replicas: ["pve2"] });
    await sim.addGuest("102", { replicas: ["pve2", "pve3"], ha: true });
    await sim.wait(20_000);
    freezeServices(sim.node("pve1"));
    await sim.crash("pve1");
    sim.log.length = 0;
    await body(sim);
  };
  test(title, () => simulate({}, story));
}

const running = (sim: Simulator) => ["100", "101", "102"].filter((id) => sim.runningOn(id).length > 0);

it("an outdated plan restores no backup before the replicated guests run", async (sim) => {
  before(sim, /systemctl start tailmox-takeover/, () => moveConfig(sim.node("pve2"), "102", "pve3"));
  let beforeRestore: string[] | undefined;
  before(sim, /qm create/, () => {
    beforeRestore = running(sim);
  });
  const error = await errorOf(sim.run("pve2", failover()));
  await sim.wait(600_000);
  expect([beforeRestore, running(sim)]).toEqual([
    ["101", "102"],
    ["100", "101", "102"],
  ]);
  expect(error).toMatchObject({ code: "E_PLAN_OUTDATED" });
});

it("a guest that HA does not let go of keeps no other guest down", async (sim) => {
  for (const node of sim.nodes) node.stopped.add("pve-ha-lrm");
  expect(await errorOf(sim.run("pve2", failover()))).toMatchObject({
    code: "E_GUEST_FAILED",
    likely: expect.stringMatching(/HA still manages guest 102.*systemctl restart pve-ha-crm/),
  });
  expect(running(sim)).toEqual(["100", "101"]);
});

it("a guest that does not start keeps no other from being restored", async (sim) => {
  failing(sim, /qm start 101/);
  expect(await errorOf(sim.run("pve2", failover()))).toMatchObject({ code: "E_GUEST_FAILED" });
  expect(running(sim)).toEqual(["100", "102"]);
});
