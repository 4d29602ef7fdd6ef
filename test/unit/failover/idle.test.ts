/** ZFS counts a write for each disk that was in use at a power failure (docs/dev/facts/zfs.md#writes-that-change-nothing). */

import { expect, test } from "bun:test";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { bringBack, failOverFrom } from "../migrate/failed-over.ts";
import { failback } from "./failback/simulated.ts";
import { disabledJobs, records } from "./on-simulator.ts";

const isHeld = (sim: Simulator) =>
  [...sim.node("pve1").volumes.values()].some(({ snapshots }) =>
    snapshots.some(({ holds }) => holds.size > 0),
  );

async function expectNothingSaved(sim: Simulator): Promise<void> {
  const saved = sim.nodes
    .flatMap(({ volumes }) => [...volumes.keys()])
    .filter((name) => name.includes("kept"));
  expect([saved, records(sim), disabledJobs(sim), isHeld(sim)]).toEqual([[], [], [], false]);
  await sim.runJob("100-0");
}

test.each([
  ["VM", {}],
  ["container", { kind: "ct" }],
  ["VM that HA recovers", { ha: true }],
] as const)("an idle %s has no saved changes, and fails back", (_, spec) =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"], ...spec });
    await ("ha" in spec ? sim.crash("pve1").then(() => sim.wait(240_000)) : failOverFrom(sim));
    await bringBack(sim);
    await expectNothingSaved(sim);
    await sim.run("pve2", failback());
    expect(sim.runningOn("100")).toEqual(["pve1"]);
  }),
);
