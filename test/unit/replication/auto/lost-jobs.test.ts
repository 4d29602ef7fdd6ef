import { expect, test } from "bun:test";
import { failOver } from "../../../../src/failover/failover.ts";
import { diagnose } from "../../../../src/health/diagnose.ts";
import { diagnoseCluster } from "../../../../src/health/doctor.ts";
import { leaveCluster } from "../../../../src/membership/leave/leave.ts";
import { removeFromCluster } from "../../../../src/membership/remove/remove.ts";
import { watchFindings } from "../../../../src/monitor/alerts.ts";
import { REPLICAS_STATE } from "../../../../src/state/records/replicas.ts";
import { SITE } from "../../../../src/state/settings/keys.ts";
import { forNode } from "../../../../src/state/settings/settings.ts";
import { authorize } from "../../../sim/programs/join.ts";
import { JOBS } from "../../../sim/programs/replication.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { prepareHosts, runUp, skipForecast } from "../../membership/up/simulated.ts";
import { DISK, diskOn, queueText, remove, replicate } from "../simulated.ts";
import {
  AUTO,
  CONSENT,
  editGuest,
  jobs,
  SETTINGS,
  set,
  settle,
  shell,
  TWO_SITES,
  TWO_TARGETS,
  tagged,
  tick,
  withAuto,
} from "./simulated.ts";

/** Guest 100 has the owner's own job between pve1 and pve3, which no timer run has seen. pve4 can join. */
function withOwnJob(body: (sim: Simulator) => Promise<void>, on = "pve1"): Promise<void> {
  return simulate({ ...TWO_SITES, standalone: 1 }, async (sim) => {
    prepareHosts(sim);
    skipForecast(sim);
    await sim.addGuest("100", { on, replicas: [on === "pve1" ? "pve3" : "pve1"], schedule: "2:30" });
    await shell(sim, on, "pvesr update 100-0 --rate 3");
    await body(sim);
  });
}

async function removeNode(sim: Simulator, node = "pve3"): Promise<void> {
  if (sim.node(node).isOn) await sim.crash(node);
  await sim.run("pve1", (cluster, ui) =>
    removeFromCluster(cluster, { ...CONSENT, node, acceptRisks: [], plane: undefined }, ui),
  );
}

async function join(sim: Simulator, name: string, site: string): Promise<void> {
  for (const node of sim.nodes.filter(({ isOn }) => isOn)) authorize(node, sim.node(name));
  await runUp(sim, name, { join: "pve1", site });
  await set(sim, [forNode(SITE, name), site]);
}

/** What `status` and the monitor show on another node than the guest's. */
async function shown(sim: Simulator) {
  const inspection = await sim.run("pve2", (cluster) => cluster.inspect({ withinMs: 8_000 }));
  return (inspection ? diagnose(inspection.facts) : []).filter(({ id }) => id === "protection-lost");
}

test("a cluster that never replicated gets no finding and no record", () =>
  simulate(TWO_SITES, async (sim) => {
    await sim.addGuest("100");
    await removeNode(sim);
    expect(await tick(sim)).toEqual([]);
    expect(sim.node("pve1").read(REPLICAS_STATE.path)).toBeUndefined();
  }));

test("a job that ends with its node is reported at once, and returns on a new node at that site", () =>
  withOwnJob(async (sim) => {
    await sim.addGuest("101");
    await removeNode(sim);
    const what = "replication of guest 100 from pve1 to pve3 ended when a node left the cluster";
    expect(await shown(sim)).toMatchObject([{ level: "danger", what }]);
    expect(watchFindings([], await shown(sim), 0, 0).watched).toMatchObject([{ what }]);
    const { findings } = await sim.run("pve2", (cluster) =>
      diagnoseCluster(cluster, 8_000, { comparesSettings: true }),
    );
    expect(findings.map((one) => one.what)).toContain(what);
    await join(sim, "pve4", "parents");
    expect(await settle(sim)).toEqual([]);
    expect(jobs(sim, SETTINGS)).toEqual(["100-0 pve4 2:30 3"]);
  }));

test("it returns on a node that leaves and joins again, and so do the jobs of that node's guests", () =>
  withOwnJob(async (sim) => {
    await sim.addGuest("300", { on: "pve3", replicas: ["pve2"], schedule: "hourly" });
    await shell(sim, "pve3", "pvesr update 300-0 --rate 2");
    await sim.run("pve3", (cluster, ui) => leaveCluster(cluster, { ...CONSENT, acceptRisks: [] }, ui));
    expect(await shown(sim)).toHaveLength(1);
    // Proxmox deletes the replica with the job.
    sim.node("pve3").volumes.delete(DISK);
    sim.node("pve2").volumes.clear();
    await join(sim, "pve3", "elsewhere");
    expect(await settle(sim)).toEqual([]);
    expect(jobs(sim, SETTINGS)).toEqual(["100-0 pve3 2:30 3", "300-0 pve2 hourly 2"]);
  }));

test("a node that is not clearly the replacement is only suggested, and that command restores the settings", () =>
  withOwnJob(async (sim) => {
    await removeNode(sim);
    await join(sim, "pve4", "office");
    expect((await settle(sim))[0]?.fix).toContain("tailmox replicate 100 pve4.");
    expect(jobs(sim)).toEqual([]);
    await sim.run("pve2", replicate({ target: "pve4", limitMbit: undefined }));
    expect(await shown(sim)).toEqual([]);
    expect(await settle(sim)).toEqual([]);
    expect(jobs(sim, SETTINGS)).toEqual(["100-0 pve4 2:30 3"]);
  }));

test("with --auto it returns at any other site, also after a failover, which it leaves alone", () =>
  withOwnJob(async (sim) => {
    await set(sim, ...AUTO);
    await sim.crash("pve3");
    await sim.run("pve1", (cluster, ui) =>
      failOver(cluster, { ...CONSENT, node: "pve3", guests: [], all: false, acceptRisks: [] }, ui),
    );
    expect(await settle(sim)).toEqual([]);
    expect(jobs(sim, ["disable"])).toEqual(["100-0 1"]);
    await removeNode(sim);
    await join(sim, "pve4", "office");
    await sim.wait(60_000);
    expect(await settle(sim)).toEqual([]);
    expect(jobs(sim, SETTINGS)).toEqual(["100-0 pve4 2:30 3"]);
  }, "pve3"));

test("a reinstalled node that kept its pool keeps the changes that exist only there", () =>
  withOwnJob(async (sim) => {
    const [write] = sim.write("100");
    await removeNode(sim);
    sim.node("pve4").volumes.set(DISK, diskOn(sim, "pve3"));
    await join(sim, "pve4", "parents");
    const [finding] = await settle(sim);
    expect(finding).toMatchObject({ id: "protection-lost", level: "danger" });
    expect(finding?.fix).toContain("wait while tailmox saves that data");
    await sim.wait(60_000);
    expect(await settle(sim)).toEqual([]);
    expect(jobs(sim, SETTINGS)).toEqual(["100-0 pve4 2:30 3"]);
    expect(sim.whereIs(write)).toEqual([expect.stringMatching(/^pve1:kept-100-/)]);
  }, "pve3"));

test("with --auto another node takes over at once, but not for a job that was deleted or disabled just before", () =>
  withAuto(async (sim) => {
    await sim.addGuest("100");
    await sim.run("pve1", replicate({ target: "pve3", limitMbit: 2 }));
    for (const id of ["101", "102"]) await sim.addGuest(id, { replicas: ["pve3"] });
    await settle(sim);
    await shell(sim, "pve1", "pvesr delete 101-0 --force 1");
    await shell(sim, "pve1", "pvesr disable 102-0");
    await removeNode(sim);
    // The job has Proxmox's minimum of 8 Mbit/s, which would saturate this link.
    expect(queueText(sim)).toContain('"limitMbit":2,');
    expect(await settle(sim)).toHaveLength(2);
    expect(jobs(sim)).toEqual(["100-0 pve2"]);
  }, TWO_TARGETS));

test("the owner accepts a loss with the advised command or the tag, but an earlier tag hides nothing", () =>
  withOwnJob(async (sim) => {
    await sim.addGuest("101", { replicas: ["pve3"] });
    await sim.addGuest("102", { replicas: ["pve3"], config: tagged("") });
    await removeNode(sim);
    expect((await shown(sim))[0]?.fix).toEndWith("tailmox replicate --remove --keep 100 101 pve3");
    editGuest(sim, "101", tagged);
    await sim.run("pve2", remove({ target: "pve3", keep: true }));
    expect(await shown(sim)).toMatchObject([{ what: expect.stringContaining("guest 102") }]);
    await join(sim, "pve4", "parents");
    await settle(sim);
    expect(jobs(sim)).toEqual([]);
  }));

test("a deleted job is reported without --auto too, unless another replica remains", () =>
  withOwnJob(async (sim) => {
    await sim.addGuest("101", { replicas: ["pve2", "pve3"] });
    await tick(sim);
    for (const id of ["100-0", "101-0"]) await shell(sim, "pve1", `pvesr delete ${id} --force 1`);
    expect(await tick(sim)).toMatchObject([{ id: "protection-lost", level: "danger", guest: "100" }]);
    await sim.run("pve2", remove({ target: "pve3", keep: true }));
    expect(await shown(sim)).toEqual([]);
    expect(sim.node("pve3").volumes.has(DISK)).toBe(true);
  }));

test("a job that a split discards together with its record is created again from the existing replica", () =>
  withAuto(async (sim) => {
    await sim.addGuest("100");
    await settle(sim);
    const replica = diskOn(sim, "pve3");
    for (const path of [JOBS, REPLICAS_STATE.path]) sim.node("pve1").write(path, undefined);
    expect(await settle(sim)).toEqual([]);
    expect(jobs(sim)).toEqual(["100-0 pve3"]);
    expect(diskOn(sim, "pve3")).toBe(replica);
  }));

test("a job that is put back after its record ends the finding", () =>
  withOwnJob(async (sim) => {
    await tick(sim);
    const text = sim.node("pve1").read(JOBS);
    sim.node("pve1").write(JOBS, undefined);
    expect(await tick(sim)).toHaveLength(1);
    sim.node("pve1").write(JOBS, text);
    expect(await tick(sim)).toEqual([]);
  }));
