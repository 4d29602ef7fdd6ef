import { expect, test } from "bun:test";
import { setStartMode } from "../../sim/isolated-boot.ts";
import { addRouter } from "../../sim/programs/routers.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { migrate, stateOf } from "./simulated.ts";

const TWO_SITES = [["pve1", "pve2"], ["pve3"]];

function behindRouter(sites: string[][], body: (sim: Simulator) => Promise<void>): Promise<void> {
  return simulate({ sites }, async (sim) => {
    await addRouter(sim, "100", { replicas: ["pve2", "pve3"] });
    await setStartMode(sim, "all");
    await body(sim);
  });
}

test("a router leaves its site only when that has another gateway", () =>
  behindRouter(TWO_SITES, async (sim) => {
    const error = await migrate(sim, { target: "pve3" }).catch((cause: unknown) => cause);
    expect(error).toMatchObject({ fix: expect.stringContaining("give pve1 and pve2 another gateway") });
    for (const node of sim.nodes) node.site = { ...node.site, gatewayMac: `02:00:00:00:00:0${node.site.id}` };
    await sim.applySettings();
    sim.routers.clear();
    await migrate(sim, { target: "pve3" });
    expect(stateOf(sim)).toBe("running on pve3");
  }));

test("within its site, a router migrates only live", () =>
  behindRouter(TWO_SITES, async (sim) => {
    const error = await migrate(sim, { restart: true }).catch((cause: unknown) => cause);
    expect(error).toMatchObject({ likely: expect.stringContaining("would have to restart") });
    await migrate(sim, { limitMbit: 100 });
    expect(stateOf(sim)).toBe("running on pve2");
  }));

test("a router may restart if the whole cluster is on its LAN", () =>
  behindRouter([], async (sim) => {
    await migrate(sim, { restart: true });
    expect(stateOf(sim)).toBe("running on pve2");
  }));
