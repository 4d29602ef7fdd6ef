import { expect } from "bun:test";
import { showSavedData } from "../../../src/failover/unreplicated/saved-data.ts";
import { readFailovers } from "../../../src/state/records/failover-file.ts";
import { nameOf } from "../../../src/state/records/failovers.ts";
import { MOUNT_WARNING } from "../../../src/versions/clone.ts";
import { expectRefusal, OPTIONS } from "../failover/on-simulator.ts";
import { addHistory, it, restoring } from "./with-points.ts";

it("a point is mounted and unmounted without confirmation, but not in a dry run", async (sim) => {
  await addHistory(sim);
  const outcomeOf = async (...args: Parameters<typeof restoring>) =>
    (await sim.run("pve1", restoring(...args))).outcome;
  expect(await outcomeOf("two", { action: "mount", yes: false, dryRun: true })).toBe("dry run");
  expect(await outcomeOf("two", { action: "mount", yes: false })).toBe("mounted");
  expect(sim.output).toContain(MOUNT_WARNING);
  expect(await outcomeOf(undefined, { action: "unmount", yes: false })).toBe("unmounted");
  await expectRefusal(sim, "E_NOT_AGREED", "pve1", restoring("two", { yes: false }));
});

it("so is saved data", async (sim) => {
  await addHistory(sim);
  await sim.run("pve1", restoring("three"));
  const shown = await sim.run("pve1", async (cluster, ui) => {
    const [id = ""] = (await readFailovers(cluster.here)).map(nameOf);
    return showSavedData(cluster, { ...OPTIONS, id, yes: false }, ui);
  });
  expect(shown?.volumes).toHaveLength(2);
});
