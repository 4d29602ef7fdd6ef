import { expect, test } from "bun:test";
import { leaveCluster } from "../../../src/membership/leave/leave.ts";
import { editConfig } from "../../sim/programs/guest-tasks.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { errorOf, expectRefusal } from "../failover/on-simulator.ts";
import { DISK, jobsText, remove } from "../replication/simulated.ts";
import { addHistory, it, restoring } from "../restore/with-points.ts";
import { BETWEEN_DISKS, killAt } from "./simulated.ts";

const hasReplica = (sim: Simulator, node = "pve2") => sim.node(node).volumes.has(DISK);

it("--remove waits for an interrupted restore, and works once its advice has been followed", async (sim) => {
  await addHistory(sim);
  await killAt(sim, BETWEEN_DISKS, restoring("two"));
  for (const options of [{}, { keep: true }, { guests: "all" as const }])
    await expectRefusal(sim, "E_COPY_GUEST", "pve2", remove(options));
  expect(await errorOf(sim.run("pve2", remove()))).toMatchObject({
    fix: expect.stringContaining("tailmox restore 100 two"),
  });
  await sim.run("pve2", restoring("two"));
  await sim.run("pve2", remove());
  expect(hasReplica(sim)).toBe(false);
});

it("neither the guest's node nor its replica's leaves in the middle of a restore", async (sim) => {
  await addHistory(sim);
  await killAt(sim, BETWEEN_DISKS, restoring("two"));
  const options = { command: "leave", yes: true, dryRun: false, acceptRisks: [] };
  for (const node of ["pve1", "pve2"]) {
    const error = await errorOf(sim.run(node, (cluster, ui) => leaveCluster(cluster, options, ui)));
    expect(JSON.stringify(error)).toContain("tailmox restore 100 two");
  }
});

test("the table is asked again after the plan has been shown", () =>
  simulate({ nodes: 3 }, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    const showPlan = () => editConfig(sim.node("pve1"), "100", { lock: "create" });
    const error = await errorOf(
      sim.run("pve1", (cluster, ui) =>
        remove()(cluster, { ...ui, progress: { ...ui.progress, plan: showPlan } }),
      ),
    );
    expect(error).toMatchObject({ code: "E_COPY_GUEST" });
    expect([hasReplica(sim), jobsText(sim).includes("100-0")]).toEqual([true, true]);
  }));
