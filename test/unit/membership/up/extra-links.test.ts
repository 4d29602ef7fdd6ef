import { expect, test } from "bun:test";
import { MASTER_CONF } from "../../../../src/pve/corosync/files.ts";
import { HA_NOTE } from "../../../../src/pve/ha/disarm.ts";
import { secondLanAddress, setLinks, simulateLinks } from "../../../sim/programs/links.ts";
import { killAtEachChange, type Simulator, simulate } from "../../../sim/simulator.ts";
import { expectInOrder } from "../simulated.ts";
import {
  codeOf,
  expectCluster,
  expectRefusal,
  prepareHosts,
  runUp,
  skipForecast,
  upWork,
} from "./simulated.ts";

// pve3 joins a cluster on the tailnet whose administrator has added a LAN as link 1.

const LAYOUT = { nodes: 2, standalone: 1 };

async function prepare(sim: Simulator) {
  setLinks(sim, { 0: ({ address }) => address, 1: secondLanAddress });
  await sim.addGuest("100", { ha: true });
  skipForecast(sim);
  prepareHosts(sim);
  return simulateLinks(sim, { only: /^corosync-c/ });
}

const linksOf = (sim: Simulator) =>
  sim
    .node("pve1")
    .read(MASTER_CONF)
    ?.match(/ring\d_addr/g)
    ?.join();

function expectJoined(sim: Simulator): void {
  expectCluster(sim, "pve1", "pve2", "pve3");
  expect(linksOf(sim)).toBe("ring0_addr,ring0_addr,ring0_addr");
  expect(sim.node("pve1").read(HA_NOTE)).toBeUndefined();
}

test.each([false, true])(
  "the join removes the link first, under the lock and with HA disarmed (link down: %p)",
  (isDown) =>
    simulate(LAYOUT, async (sim) => {
      (await prepare(sim)).isBlocked = (_, link) => isDown && link === 1;
      await runUp(sim, "pve3");
      expectInOrder(sim.log, [
        /join-lock/,
        /disarm-ha/,
        /write \/etc\/pve\/corosync\.conf$/,
        /: ha-manager crm-command arm-ha/,
        /pvecm add/,
      ]);
      expectJoined(sim);
    }),
);

test("the second link stays if the cluster depends on it", () =>
  simulate(LAYOUT, async (sim) => {
    (await prepare(sim)).isBlocked = (_, link) => link === 0;
    expect(await codeOf(runUp(sim, "pve3"))).toBe("E_LAN_MOVE");
    expect(linksOf(sim)).toBe("ring0_addr,ring1_addr,ring0_addr,ring1_addr");
  }));

test("a dry run changes nothing", () =>
  simulate(LAYOUT, async (sim) => {
    await prepare(sim);
    expect((await runUp(sim, "pve3", { dryRun: true })).outcome).toBe("dry run");
    expect(linksOf(sim)).toContain("ring1_addr");
  }));

test("the join is refused if a node cannot be watched", () =>
  simulate(LAYOUT, async (sim) => {
    await prepare(sim);
    sim.interceptors.unshift((line) =>
      /^(pve2: |pve1: ssh )/.test(line) ? { exitCode: 255, stderr: "Permission denied" } : undefined,
    );
    await expectRefusal(sim, "E_COROSYNC_LINKS", () => runUp(sim, "pve3"));
  }));

test("a second run joins after a kill at any change", async () => {
  await killAtEachChange(LAYOUT, async (sim, interrupted) => {
    await prepare(sim);
    await interrupted("pve3", upWork(sim, { yes: true }));
    await sim.wait(700_000);
    await runUp(sim, "pve3");
    expectJoined(sim);
  });
});
