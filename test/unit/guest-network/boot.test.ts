import { expect, test } from "bun:test";
import { NETWORK_FILE } from "../../../src/state/records/network.ts";
import { startGuest } from "../../sim/programs/guests.ts";
import type { Simulator } from "../../sim/simulator.ts";
import { editConfig, migrate, migration } from "../migrate/simulated.ts";
import { configOf, expectAtHome, expectOffsite, killMoves, scenario } from "./moving.ts";

/** `pve-guests` may act at the very moment at which the node has quorum. */
async function reboot(sim: Simulator, name: string): Promise<void> {
  await sim.crash(name);
  await sim.wait(2_000 - (sim.clock.monotonic() % 2_000) - 1);
  await sim.boot(name);
  await sim.wait(10_000);
}

for (const [way, limitMbit] of [
  ["live", 100],
  ["restart", undefined],
] as const)
  for (const target of ["pve2", "pve1"])
    test(`a guest starts on the right bridge if its node boots after a killed ${way} migration to ${target}`, async () => {
      await killMoves({}, async (sim, original, interrupted) => {
        if (target === "pve1") await migrate(sim).then(() => sim.wait(90_000));
        await interrupted((cluster) => migration(cluster, { target, limitMbit }));
        const owner = sim.node("pve3").db.guests.get("100")?.node ?? "";
        await reboot(sim, owner);
        await (owner === "pve1" ? expectAtHome : expectOffsite)(sim, original);
      });
    });

scenario(
  "a guest that a power failure has left locked is isolated before the user starts it",
  {},
  async (sim, original) => {
    await migrate(sim).then(() => sim.wait(90_000));
    for (let changes = 1; changes < 20 && configOf(sim) !== original; changes++)
      await sim.runUntilKilled("pve3", changes, (cluster) =>
        migration(cluster, { target: "pve1", limitMbit: 100 }),
      );
    editConfig(sim, (text) => `lock: migrate\n${text}`);
    await reboot(sim, "pve2");
    editConfig(sim, (text) => text.replace("lock: migrate\n", ""));
    startGuest(sim.node("pve2"), "100");
    await expectOffsite(sim, original);
  },
);

scenario("a damaged table keeps no guest from starting at boot", {}, async (sim) => {
  sim.node("pve3").write(NETWORK_FILE, "{");
  await reboot(sim, "pve1");
  expect(sim.runningOn("100")).toEqual(["pve1"]);
});
