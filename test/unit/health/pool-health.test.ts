import { expect, test } from "bun:test";
import { diagnoseCluster } from "../../../src/health/doctor.ts";
import { readNames } from "../../../src/pve/zfs/datasets.ts";
import { readSnapshotUses } from "../../../src/pve/zfs/dependents.ts";
import { POOL, poolStates } from "../../sim/programs/zfs.ts";
import { simulate } from "../../sim/simulator.ts";
import { errorOf } from "../guests/failover/on-simulator.ts";

test.each([
  ["DEGRADED", "pool-degraded", "zpool status rpool"],
  ["SUSPENDED", "pool-failed", "zpool clear rpool"],
] as const)("doctor reports a pool that is %s", (state, id, command) =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    poolStates.set(sim.node("pve2"), state);
    const { findings } = await sim.run("pve1", (cluster) => diagnoseCluster(cluster, 8_000));
    expect(findings.filter((one) => one.id.startsWith("pool-"))).toMatchObject([
      { id, level: "danger", members: ["pve2"], fix: expect.stringContaining(command) },
    ]);
  }),
);

test("a suspended pool is not taken for an empty one, even beside a pool that the node lacks", () =>
  simulate({}, async (sim) => {
    poolStates.set(sim.node("pve1"), "SUSPENDED");
    for (const read of [readNames, readSnapshotUses])
      expect(await sim.run("pve1", ({ here }) => errorOf(read(here, [POOL, "tank"])))).toMatchObject({
        likely: expect.stringContaining("suspended"),
      });
  }));
