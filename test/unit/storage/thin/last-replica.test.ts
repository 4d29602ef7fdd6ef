import { expect } from "bun:test";
import { removeFromCluster } from "../../../../src/membership/remove/remove.ts";
import { addBackupStorage, backUp } from "../../../sim/programs/backups.ts";
import { moveConfig } from "../../../sim/programs/guests.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { createLv, removeLv } from "../../../sim/thin-pools.ts";
import { failover, OPTIONS } from "../../failover/on-simulator.ts";
import { addWritten, DISKS, it, JOB } from "../../failover/on-thin.ts";
import { add, namesOn, owner, sync, THIN } from "./syncing.ts";

const isSaved = (sim: Simulator, write: string | undefined) => sim.whereIs(write).join().includes(":kept-");

for (const home of ["pve2", "pve3"])
  it(
    `the replica is saved if the guest is moved to ${home} by hand, and gets empty disks`,
    async (sim) => {
      const { synced } = await addWritten(sim);
      await owner(sim, "qm stop 100");
      for (const path of namesOn(sim, "pve1", /./)) removeLv(sim.node("pve1"), path);
      moveConfig(sim.node(home), "100", home);
      for (const name of DISKS) createLv(sim.node(home), `pve/${name}`);
      await sim.runJob(JOB);
      expect(isSaved(sim, synced[0])).toBe(true);
    },
    THIN,
  );

for (const [start, mustSave] of [
  ["an older backup", true],
  ["an older replica", true],
  ["a newer replica", false],
] as const)
  it(
    `a replica that was offline during a failover from ${start} and a removal is saved: ${mustSave}`,
    async (sim) => {
      addBackupStorage(sim);
      await add(sim, { replicas: start === "an older backup" ? ["pve3"] : ["pve3", "pve2"] });
      backUp(sim, "100");
      const [write] = sim.write("100");
      await sim.runJob(JOB);
      if (!mustSave) await sim.runJob("100-thin1");
      for (const name of ["pve3", "pve1"]) await sim.crash(name);
      await sim.run("pve2", failover());
      expect(sim.runningOn("100")).toEqual(["pve2"]);
      await sim.run("pve2", ({ replication }) => replication.setEnabled([JOB], false));
      for (const name of ["index", "active"]) sim.node("pve2").write(`/var/log/pve/tasks/${name}`, "");
      for (const path of namesOn(sim, "pve2")) removeLv(sim.node("pve2"), path);
      await sim.boot("pve3");
      await sim.run("pve2", (cluster, ui) =>
        removeFromCluster(cluster, { ...OPTIONS, acceptRisks: [], plane: undefined }, ui),
      );
      await sim.wait(60_000);
      await sim.run("pve2", sync("pve3"));
      expect(isSaved(sim, write)).toBe(mustSave);
    },
    { ...THIN, nodes: 5 },
  );
