import { describe, expect, test } from "bun:test";
import type { Cluster } from "../../../src/cluster/cluster.ts";
import { deleteSavedData, showSavedData } from "../../../src/failover/unreplicated/saved-data.ts";
import type { Ui } from "../../../src/host/ui.ts";
import { moveConfig, startGuest } from "../../sim/programs/guests.ts";
import { type GuestSpec, type Simulator, simulate } from "../../sim/simulator.ts";
import {
  before,
  disabledJobs,
  expectOrder,
  expectRefusal,
  failing,
  failover,
  OPTIONS,
  records,
} from "./on-simulator.ts";

const SAVED = [expect.stringMatching(/^pve2:kept-100-/)];

/** Fails VM 100 over from pve1 to pve2, and returns a write that only pve1 has. */
async function failedOver(sim: Simulator, spec: GuestSpec = {}): Promise<string | undefined> {
  await sim.addGuest("100", { replicas: ["pve2"], ...spec });
  const [write] = sim.write("100");
  await sim.crash("pve1");
  await sim.run("pve2", failover());
  sim.log.length = 0;
  return write;
}

async function returned(sim: Simulator): Promise<void> {
  await sim.boot("pve1");
  await sim.wait(90_000);
}

describe("when the failed node returns", () => {
  test("its changes are saved before it is rolled back, and only then does replication resume", () =>
    simulate({ isProtected: false }, async (sim) => {
      const write = await failedOver(sim);
      await returned(sim);

      expectOrder(
        sim,
        /pve1: zfs hold/,
        /pve2: zfs recv -s -u -o origin=.* -o readonly=on/,
        /pve2: sync/,
        /pve2: zfs hold .*__replicate/,
        /pve1: zfs rollback/,
        /pve2: pvesr set-state/,
        /remove .*tailmox-takeover.service/,
      );
      expect([records(sim).map(({ stage }) => stage), disabledJobs(sim)]).toEqual([["kept"], []]);
      const [later] = sim.write("100");
      await sim.runJob("100-0");
      expect(sim.whereIs(write)).toEqual(SAVED);
      expect(sim.whereIs(later)).toEqual(["pve1:vm-100-disk-0", "pve2:vm-100-disk-0"]);
    }));

  test("it is not rolled back, and its job stays disabled, for as long as saving fails", () =>
    simulate({}, async (sim) => {
      const write = await failedOver(sim);
      const repair = failing(sim, /zfs send -nP/);
      await returned(sim);
      expect(records(sim)).toMatchObject([{ stage: "saving", trouble: expect.stringContaining("it broke") }]);
      expect([sim.whereIs(write), disabledJobs(sim)]).toEqual([["pve1:vm-100-disk-0"], ["100-0"]]);

      repair();
      await sim.wait(90_000);
      expect([sim.whereIs(write), disabledJobs(sim)]).toEqual([SAVED, []]);
    }));

  test("an instance that kept running during a partition is stopped, and all its writes are saved", () =>
    simulate({ isProtected: false }, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2"] });
      await sim.partition("pve1");
      await sim.run("pve2", failover());
      const [write] = sim.write("100");
      await sim.partition();
      await sim.wait(60_000);
      expect([sim.runningOn("100"), sim.whereIs(write)]).toEqual([["pve2"], SAVED]);
      expect(records(sim)).toMatchObject([{ stage: "kept", ranTwice: true }]);
    }));

  test("a job that the user had disabled stays disabled", () =>
    simulate({}, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2"] });
      await sim.run("pve1", ({ replication }) => replication.setEnabled(["100-0"], false));
      await sim.crash("pve1");
      await sim.run("pve2", failover());
      await returned(sim);
      expect([records(sim), disabledJobs(sim)]).toEqual([[], ["100-0"]]);
    }));

  test.each(
    ["pve1", "pve2"].flatMap((node) =>
      ["zfs recv", "zfs destroy", "zfs release", "zfs rollback", "pvesr set-state"].map((command) => [
        node,
        command,
      ]),
    ),
  )("the changes survive a power failure of %s just before %s", (node, command) =>
    simulate({}, async (sim) => {
      const write = await failedOver(sim);
      before(sim, new RegExp(command), () => sim.node(node).crash());
      await returned(sim);
      expect(sim.node(node).isOn).toBe(false);
      await sim.boot(node);
      await sim.wait(180_000);
      await sim.runJob("100-0");
      // A node that boots between the release and the rollback pins its volume again, and saves it in place too.
      expect([sim.whereIs(write).slice(-1), disabledJobs(sim)]).toEqual([SAVED, []]);
    }),
  );

  test("the changes are saved without any command if the guest was moved by hand", () =>
    simulate({}, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2"], schedule: "*/1" });
      const [write] = sim.write("100");
      await sim.crash("pve1");
      moveConfig(sim.node("pve2"), "100", "pve2");
      startGuest(sim.node("pve2"), "100");
      await returned(sim);
      expect(sim.whereIs(write)).toEqual(SAVED);
    }));
});

describe("replication to a third node while the failed node is away", () => {
  test("resumes if that replica has nothing that the guest lacks", () =>
    simulate({}, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve3", "pve2"] });
      await sim.crash("pve1");
      await sim.run("pve2", failover());
      await sim.wait(90_000);
      expect(disabledJobs(sim)).toEqual(["100-1"]);
    }));

  test("stays paused if that replica is newer, which is saved in the end", () =>
    simulate({ isProtected: false }, async (sim) => {
      // The protection would notice the newer replica by itself.
      failing(sim, /systemctl restart tailmox-protect/);
      await sim.addGuest("100", { replicas: ["pve2", "pve3"] });
      const [write] = sim.write("100");
      await sim.runJob("100-1");
      sim.node("pve3").files.set("/proc/meminfo", "MemAvailable: 1 kB\n");
      await sim.crash("pve1");
      await sim.run("pve2", failover());
      await sim.wait(90_000);
      expect([sim.runningOn("100"), disabledJobs(sim)]).toEqual([["pve2"], ["100-0", "100-1"]]);

      await returned(sim);
      expect(disabledJobs(sim)).toEqual([]);
      for (const job of ["100-0", "100-1"]) await sim.runJob(job);
      expect(sim.whereIs(write)).toContainEqual(SAVED[0]);
    }));
});

describe("saved data", () => {
  const on =
    <T>(action: (...args: Parameters<typeof showSavedData>) => Promise<T>, options: object = {}) =>
    (cluster: Cluster, ui: Ui) =>
      action(cluster, { ...OPTIONS, id: "100", ...options }, ui);

  test("cannot be deleted before it has been saved, in a dry run, or without consent", () =>
    simulate({}, async (sim) => {
      const write = await failedOver(sim);
      await expectRefusal(sim, "E_NOT_KEPT", "pve2", on(deleteSavedData));
      await returned(sim);
      await expectRefusal(sim, "E_NOT_AGREED", "pve2", on(deleteSavedData, { yes: false }));
      expect(await sim.run("pve2", on(deleteSavedData, { dryRun: true }))).toBeUndefined();
      expect(sim.whereIs(write)).toEqual(SAVED);
    }));

  test("is shown and deleted from any node, which releases its holds and leaves the guest alone", () =>
    simulate({}, async (sim) => {
      const write = await failedOver(sim);
      await returned(sim);
      const [later] = sim.write("100");
      expect((await sim.run("pve3", on(showSavedData)))?.volumes).toMatchObject([{ node: "pve2" }]);
      expect(records(sim)).toMatchObject([{ stage: "shown" }]);

      await sim.run("pve3", on(deleteSavedData));
      expectOrder(sim, /unmount-saved.sh/, /zfs destroy -r .*kept-100/);
      expect([sim.whereIs(write), sim.whereIs(later), records(sim)]).toEqual([
        [],
        ["pve2:vm-100-disk-0"],
        [],
      ]);
      const snapshots = sim.nodes.flatMap(({ volumes }) =>
        [...volumes.values()].flatMap((one) => one.snapshots),
      );
      expect(snapshots.filter(({ holds }) => holds.size > 0)).toEqual([]);
    }));
});
