import { expect, test } from "bun:test";
import { factsOf } from "../../../src/cluster/inspection/node-facts.ts";
import { spaceChecks } from "../../../src/health/checks/space.ts";
import { diagnoseCluster } from "../../../src/health/doctor.ts";
import { readNames } from "../../../src/storage-tools/zfs/datasets.ts";
import { readSnapshotUses } from "../../../src/storage-tools/zfs/dependents.ts";
import { POOL, poolStates } from "../../sim/programs/zfs.ts";
import { simulate } from "../../sim/simulator.ts";
import { errorOf } from "../failover/on-simulator.ts";
import { clusterOf } from "./cluster-of.ts";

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

const THIN_JOB = "thin: 100-thin0\n\ttarget pve1\n";

test.each<[string, Record<string, string>, string[], string[]]>([
  ["fails on a node with datasets", { poolSpace: "rpool\t1\t9\n" }, [], ["danger"]],
  ["fails on the target of a job", { copyJobs: "local: 100-0\n\ttarget pve1\n" }, [], ["danger"]],
  ["fails on a node without ZFS", {}, [], []],
  ["fails on the target of a job on LVM-thin", { thinJobs: THIN_JOB }, [], []],
  ["is late like everything else", {}, ["poolHealth", "conf"], []],
])("the finding for a zpool list that %s", (_, texts, late, levels) => {
  const answers = new Map(Object.entries(texts).map(([name, stdout]) => [name, { exitCode: 0, stdout }]));
  if (late.length === 0) answers.set("poolHealth", { exitCode: 1, stdout: "" });
  const gathered = { answers, late: new Set(late), clockMs: 0, clock: { aheadMs: 0, accuracyMs: 0 } };
  const cluster = clusterOf();
  const members = cluster.members.slice(0, 1).map((one) => ({ ...one, ...factsOf(one, gathered) }));
  expect(spaceChecks.flatMap((check) => check({ ...cluster, members }))).toMatchObject(
    levels.map((level) => ({ id: "pool-unknown", level })),
  );
});
