import { expect, test } from "bun:test";
import { SWITCHES_STATE } from "../../../../src/state/records/switches.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { bringBack, failOverFrom } from "../../migrate/failed-over.ts";
import { before, disabledJobs, errorOf, failover, killBefore } from "../on-simulator.ts";
import { failback, it } from "./simulated.ts";

/** pve1 loses power at a command of `failback --undo`. Returns a write of each history. */
async function crashDuringUndo(sim: Simulator, command: RegExp): Promise<string[]> {
  await sim.addGuest("100", { replicas: ["pve2"] });
  const writes = sim.write("100");
  await failOverFrom(sim);
  writes.push(...sim.write("100"));
  await bringBack(sim);
  before(sim, command, () => sim.node("pve1").crash());
  await errorOf(sim.run("pve1", failback({ undo: true })));
  await sim.wait(10_000);
  expect(disabledJobs(sim)).toEqual(["100-0"]);
  return writes;
}

test.each([/zfs promote/, /zfs rename/, /zfs rename \S+kept-/, /pvesr set-state/])(
  "replication resumes after a failover that overtakes --undo at %p",
  (command) =>
    simulate({}, async (sim) => {
      const [original, since] = await crashDuringUndo(sim, command);
      await sim.run("pve2", failover());
      await bringBack(sim);
      expect([disabledJobs(sim), sim.node("pve2").read(SWITCHES_STATE.path)]).toEqual([[], undefined]);
      await sim.runJob("100-0");
      expect(sim.whereIs(original).join()).toContain(":kept-");
      expect(sim.whereIs(since)).toContain("pve1:vm-100-disk-0");
    }),
);

it("the jobs stay paused for --undo if the node returns and keeps the guest", async (sim) => {
  await crashDuringUndo(sim, /zfs rename/);
  await killBefore(sim, /sync --file-system/);
  await bringBack(sim);
  expect(disabledJobs(sim)).toEqual(["100-0"]);
  await sim.run("pve2", failback({ undo: true }));
  expect([disabledJobs(sim), sim.runningOn("100")]).toEqual([[], ["pve1"]]);
});
