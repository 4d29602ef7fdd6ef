import { expect, test } from "bun:test";
import { swapTwins, takeTwin, twinName } from "../../../src/storage/zfs/twins.ts";
import { withGuestLock } from "../../sim/programs/replication.ts";
import { takeSnapshot, volumeOn } from "../../sim/programs/zfs.ts";
import { slowLinks } from "../../sim/programs/zfs-streams.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { replicate } from "../replication/simulated.ts";
import { DISK } from "./scheduled/on-simulator.ts";
import { byHand, it } from "./with-points.ts";

const CASES: Record<string, (sim: Simulator) => Promise<unknown>> = {
  "as a rule": (sim) => sim.runJob("100-1"),
  "unless one replica lacks it": async () => undefined,
  "unless one replica is offline": (sim) => sim.runJob("100-1").then(() => sim.crash("pve3")),
  async "unless a run is under way"(sim) {
    await sim.runJob("100-1");
    void withGuestLock(sim.node("pve1"), "100", () => sim.wait(600_000));
  },
  async "unless an initial sync is under way"(sim) {
    await sim.runJob("100-1");
    slowLinks.add(sim);
    await sim.run("pve1", replicate({ target: "pve4" }));
    await sim.wait(10_000);
  },
  async "unless a newer snapshot has it"(sim) {
    await sim.runJob("100-1");
    for (const verb of ["delsnapshot", "snapshot"]) await byHand(sim, verb, "100", "one");
  },
};

test.each(Object.entries(CASES))("a twin gets its name %s", (when, change) =>
  simulate({ nodes: 4 }, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2", "pve3"] });
    await byHand(sim, "snapshot", "100", "one");
    takeSnapshot(sim.node("pve1"), `${DISK}@${twinName("one")}`);
    await sim.runJob("100-0");
    await change(sim);
    await sim.run("pve1", (cluster) => swapTwins(cluster, "100"));
    expect(sim.logged(/zfs rename/)).toHaveLength(when === "as a rule" ? 6 : 0);
  }),
);

it("only the newest snapshot gets a twin", async (sim) => {
  await sim.addGuest("100");
  for (const name of ["one", "two"]) takeSnapshot(sim.node("pve1"), `${DISK}@${name}`);
  await sim.run("pve1", async ({ here }) => {
    const disk = (await here.zfs.datasets([DISK])).get(DISK);
    if (disk) for (const name of ["one", "two"]) await takeTwin(here, disk, name);
  });
  expect(volumeOn(sim.node("pve1"), DISK).snapshots.map(({ name }) => name)).toEqual([
    "one",
    "two",
    twinName("two"),
  ]);
});
