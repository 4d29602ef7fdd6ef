import { expect } from "bun:test";
import { moveConfig } from "../../../sim/programs/guests.ts";
import { removeLv } from "../../../sim/thin-pools.ts";
import { remove } from "../../replication/simulated.ts";
import { restoring } from "../../restore/with-points.ts";
import { add, it, liveData, namesOn, replicaData } from "./syncing.ts";

it("a removal leaves the versions of a guest that has been moved to them", async (sim) => {
  await add(sim, { running: false });
  const data = liveData(sim);
  for (const path of namesOn(sim, "pve1", /./)) removeLv(sim.node("pve1"), path);
  moveConfig(sim.node("pve2"), "100", "pve2");
  await sim.wait(70_000);
  await sim.run("pve2", remove({ target: "pve1" }));
  await sim.wait(70_000);
  expect(replicaData(sim)).toEqual(data);
  await sim.run("pve2", restoring("replica"));
  expect(liveData(sim, "pve2")).toEqual(data);
});
