import { expect, test } from "bun:test";
import { HA_MEMORY } from "../../../src/pve/ha/memory.ts";
import { freeHa } from "../../../src/pve/ha/stuck.ts";
import { moveConfig } from "../../sim/programs/guests.ts";
import { HA_RESOURCES } from "../../sim/programs/ha.ts";
import { slowLinks } from "../../sim/programs/zfs-streams.ts";
import { simulate } from "../../sim/simulator.ts";
import { failback } from "../failover/failback/simulated.ts";
import { disabledJobs, failing, failover } from "../failover/on-simulator.ts";
import { bringBack } from "../migrate/failed-over.ts";
import { shell } from "../replication/auto/simulated.ts";
import { DISK, replicate, until, untilSynced } from "../replication/simulated.ts";

test.each(["a failover", "a failover and a failback", "a move by hand"])(
  "the job that an initial sync has paused resumes after %s",
  (move) =>
    simulate({}, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2", "pve3"] });
      sim.node("pve3").volumes.delete(DISK);
      slowLinks.add(sim);
      await sim.run("pve1", replicate({ target: "pve3" }));
      await until(() => sim.node("pve3").volumes.has(DISK));
      expect(disabledJobs(sim)).toEqual(["100-1"]);
      const [write] = sim.write("100");
      await sim.crash("pve1");
      slowLinks.delete(sim);
      if (move === "a move by hand") moveConfig(sim.node("pve2"), "100", "pve2");
      else await sim.run("pve2", failover());
      const repair = failing(sim, /^pve1: zfs rollback/);
      await bringBack(sim);
      expect(disabledJobs(sim)).toContain("100-1");
      repair();
      await until(() => !disabledJobs(sim).includes("100-0"));
      if (move.endsWith("failback")) expect((await sim.run("pve2", failback())).left).toEqual([]);
      await untilSynced(sim);
      expect(disabledJobs(sim)).toEqual([]);
      for (const job of ["100-0", "100-1"]) await sim.runJob(job);
      expect(sim.node("pve3").volumes.has(DISK)).toBe(true);
      expect(sim.whereIs(write).join()).toContain("kept-100");
    }),
);

test.each(["started", "stopped"])(
  "after a killed repair of a stuck HA, the guest is %s as its owner wants",
  (state) =>
    simulate({}, async (sim) => {
      await sim.addGuest("100", { ha: true });
      const node = sim.node("pve1");
      const resources = node.read(HA_RESOURCES);
      const memory = { node_status: {}, service_status: { "vm:100": { node: "pve9", state: "started" } } };
      node.write(HA_MEMORY, JSON.stringify(memory));
      sim.clock.after(500, () => sim.node("pve2").crash());
      await sim.runUntilKilled("pve2", Number.POSITIVE_INFINITY, ({ here }) =>
        here.change({ what: "free HA", undo: "nothing" }, (writer) => freeHa(writer, () => undefined)),
      );
      await sim.wait(30_000);
      expect(node.read(HA_RESOURCES)).toContain("state ignored");
      if (state === "stopped") await shell(sim, "pve1", "ha-manager set vm:100 --state stopped");
      await sim.applySettings("pve1");
      expect(node.read(HA_RESOURCES)).toBe(resources?.replace("started", state));
    }),
);
