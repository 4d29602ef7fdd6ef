/** A node that was removed while it was off boots again. */

import { expect, test } from "bun:test";
import { recordedSettingFindings } from "../../../../src/health/checks/settings.ts";
import { diagnoseCluster } from "../../../../src/health/doctor.ts";
import { leaveCluster } from "../../../../src/membership/leave/leave.ts";
import { removeFromCluster } from "../../../../src/membership/remove/remove.ts";
import { powerGuests } from "../../../../src/start-guests/power.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { failover } from "../../failover/on-simulator.ts";
import { addKeysAndNames } from "../simulated.ts";

const HOME = { nodes: 2, namedSites: { home: ["pve1"], parents: ["pve2"] }, primary: "pve1" };
const YES = { yes: true, dryRun: false };

async function removeHome(sim: Simulator): Promise<void> {
  addKeysAndNames(sim);
  for (const id of ["100", "101"]) await sim.addGuest(id, { replicas: ["pve2"], config: "onboot: 1\n" });
  await sim.applySettings();
  await sim.wait(60_000);
  await sim.crash("pve1");
  await sim.run("pve2", failover({ acceptRisks: ["alone"] }));
  await sim.run("pve2", (cluster, ui) =>
    removeFromCluster(cluster, { ...YES, node: "pve1", plane: undefined, acceptRisks: ["alone"] }, ui),
  );
  await sim.boot("pve1");
  await sim.wait(180_000);
}

/** What the timer has left for the monitor, which cannot log in to the other node. */
async function alertsOn(sim: Simulator, name: string) {
  await sim.applySettings(name);
  const inspection = await sim.run(name, (cluster) => cluster.inspect({ withinMs: 8_000 }));
  const members = (inspection?.facts.members ?? []).map((one) =>
    one.here ? one : { ...one, silent: "no monitor" as const },
  );
  return recordedSettingFindings({ name: "tailmox", members }).filter(({ id }) => id === "shut-out");
}

const doctor = async (sim: Simulator, on: string) =>
  (
    await sim.run(on, (cluster) => diagnoseCluster(cluster, 8_000, { comparesSettings: true }))
  ).findings.filter(({ id }) => ["shut-out", "removed"].includes(id));

test("a removed primary stops nothing by itself, says which guests run twice, and its advice ends that for good", () =>
  simulate(HOME, async (sim) => {
    await removeHome(sim);
    const advice = "tailmox guest shutdown 100 101; tailmox leave --accept-risk no-contact";
    const told = [{ guests: ["100", "101"], members: ["pve1"], fix: expect.stringContaining(advice) }];
    expect(await alertsOn(sim, "pve1")).toMatchObject(told);
    for (const on of ["pve1", "pve2"]) expect(await doctor(sim, on)).toMatchObject(told);
    expect(sim.runningOn("100")).toEqual(["pve1", "pve2"]);

    await sim.run("pve1", (cluster, ui) =>
      powerGuests(cluster, { ...YES, action: "shutdown", guests: ["100", "101"] }, ui),
    );
    await sim.run("pve1", (cluster, ui) => leaveCluster(cluster, { ...YES, acceptRisks: ["alone"] }, ui));
    expect(sim.output.join()).toContain('"Start at boot" is therefore turned off for guests 100, 101');
    await sim.wait(60_000);
    await sim.crash("pve1");
    await sim.boot("pve1");
    await sim.wait(180_000);
    expect(["100", "101"].map((id) => sim.runningOn(id))).toEqual([["pve2"], ["pve2"]]);
    expect(sim.node("pve1").read("/etc/pve/nodes/pve1/qemu-server/100.conf")).toContain("onboot: 0");
    expect(await doctor(sim, "pve2")).toEqual([]);
  }));

test("a primary whose other node is off, or has only lost corosync, does not think that it was removed", () =>
  simulate(HOME, async (sim) => {
    addKeysAndNames(sim);
    await sim.addGuest("100", { replicas: ["pve2"] });
    sim.node("pve2").stopService("corosync");
    await sim.wait(60_000);
    expect(await alertsOn(sim, "pve1")).toEqual([]);
    await sim.crash("pve2");
    expect(await alertsOn(sim, "pve1")).toEqual([]);
  }));
