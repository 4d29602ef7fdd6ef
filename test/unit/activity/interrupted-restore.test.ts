import { expect, test } from "bun:test";
import { endSwitch, resumeJobs } from "../../../src/activity/pauses.ts";
import { diagnoseCluster } from "../../../src/health/doctor.ts";
import { FAILOVERS_FILE } from "../../../src/state/records/failover-format.ts";
import { RESTORING_STATE } from "../../../src/state/records/switches.ts";
import { isSaved } from "../../../src/storage-tools/volume-names.ts";
import { editConfig } from "../../sim/programs/guest-tasks.ts";
import { moveConfig } from "../../sim/programs/guests.ts";
import { HA_RESOURCES } from "../../sim/programs/ha.ts";
import { killAtSomeChanges } from "../../sim/simulator.ts";
import { failback } from "../failover/failback/simulated.ts";
import { disabledJobs, expectRefusal, failover, failPve1, records, user } from "../failover/on-simulator.ts";
import { bringBack } from "../migrate/failed-over.ts";
import { failoverFrom } from "../migrate/simulated.ts";
import { shell } from "../replication/auto/simulated.ts";
import { replicate } from "../replication/simulated.ts";
import { addHistory, expectKept, it, restoring } from "../restore/with-points.ts";
import { BETWEEN_DISKS, killAt } from "./simulated.ts";

it("doctor reports only the restore that was killed between two disks", async (sim) => {
  await addHistory(sim);
  await killAt(sim, BETWEEN_DISKS, restoring("two"));
  await sim.wait(600_000);
  const { findings } = await sim.run("pve2", (cluster) => diagnoseCluster(cluster, 8_000));
  expect(findings.filter(({ guest }) => guest).map(({ id }) => id)).toEqual(["restore-unfinished"]);
  expect(findings.map(({ fix }) => fix).join()).not.toMatch(/unlock|pvesr/);
});

it("the disk that it has already saved is not taken for unreplicated data after a reboot", async (sim) => {
  await addHistory(sim);
  await killAt(sim, BETWEEN_DISKS, restoring("two"));
  await sim.crash("pve1");
  await bringBack(sim);
  expect(records(sim)).toEqual([]);
  await sim.run("pve1", restoring("two"));
  expect(records(sim).map(({ reason, kept }) => [reason, kept.length])).toEqual([["restore", 2]]);
});

it("replicate does not copy disks from two different times", async (sim) => {
  await addHistory(sim);
  await killAt(sim, BETWEEN_DISKS, restoring("two"));
  await expectRefusal(sim, "E_COPY_GUEST", "pve1", replicate({ target: "pve3" }));
});

test("a failover gives back what the restore has paused, wherever that was killed", async () => {
  await killAtSomeChanges({}, async (sim, interrupted) => {
    await addHistory(sim, { ha: true, replicas: ["pve2", "pve3"] });
    await interrupted("pve1", restoring("two"));
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    await sim.wait(240_000);
    expect(sim.runningOn("100")).toHaveLength(1);
    expect(sim.node("pve2").read(HA_RESOURCES)).toContain("state started");
    await sim.boot("pve1");
    await sim.wait(180_000);
    expect(disabledJobs(sim)).toEqual([]);
  });
});

it("a job that the owner has disabled since the plan stays disabled", async (sim) => {
  await addHistory(sim, { replicas: ["pve2", "pve3"] });
  const goOn = () => shell(sim, "pve1", "pvesr disable 100-1").then(() => true);
  await sim.run("pve2", restoring("two", { yes: false }), { ask: { ...user(true), goOn } });
  expect(disabledJobs(sim)).toEqual(["100-1"]);
});

it("a guest that is moved by hand gets HA back at once, and its jobs after its old node's data is saved", async (sim) => {
  const { now } = await addHistory(sim, { ha: true, replicas: ["pve2", "pve3"] });
  await killAt(sim, BETWEEN_DISKS, restoring("two"));
  await sim.crash("pve1");
  moveConfig(sim.node("pve2"), "100", "pve2");
  editConfig(sim.node("pve2"), "100", { lock: undefined });
  await sim.wait(2_000);
  await sim.applySettings("pve2");
  await sim.wait(240_000);
  expect([sim.runningOn("100"), disabledJobs(sim)]).toEqual([["pve2"], ["100-0", "100-1"]]);
  await shell(sim, "pve2", "ha-manager set vm:100 --state ignored");
  await sim.applySettings("pve2");
  // A migration to a third node begins with this.
  await sim.run("pve2", (cluster) => endSwitch(cluster, "100"));
  await bringBack(sim);
  expect([disabledJobs(sim), sim.node("pve2").read(RESTORING_STATE.path)]).toEqual([[], undefined]);
  expect(sim.node("pve2").read(HA_RESOURCES)).toContain("state ignored");
  await sim.runJob("100-0");
  expectKept(sim, now);
});

it("a failover also gives back the HA state that an interrupted failback has taken", async (sim) => {
  await failPve1(sim, { ha: true, replicas: ["pve2"], config: "usb0: host=1234:5678\n" });
  await sim.run("pve2", failover());
  await bringBack(sim);
  await killAt(sim, /qm shutdown/, failback());
  expect(sim.node("pve3").read(HA_RESOURCES)).toContain("state ignored");
  await sim.crash("pve2");
  await sim.run("pve3", failover({ node: "pve2" }));
  expect(sim.node("pve3").read(HA_RESOURCES)).toContain("state started");
});

it("a job that cannot resume yet passes to the record that is in its way", async (sim) => {
  await addHistory(sim, { replicas: ["pve2", "pve3"] });
  await shell(sim, "pve1", "pvesr disable 100-0");
  await killAt(sim, BETWEEN_DISKS, restoring("two"));
  await sim.run("pve1", (cluster) => resumeJobs(cluster, ["100-0"]));
  expect(disabledJobs(sim)).toEqual(["100-0", "100-1"]);
  // 4a6c74f8 does not list a job that it finds disabled.
  sim.node("pve1").write(FAILOVERS_FILE, failoverFrom("pve3", { stage: "saving", detected: true }));
  await sim.run("pve1", restoring("two"));
  expect(disabledJobs(sim)).toEqual(["100-1"]);
  expect(records(sim)[0]?.jobs).toEqual(["100-1"]);
});

it("a second restore does not forget the jobs of one whose guest was moved by hand", async (sim) => {
  const { now } = await addHistory(sim, { replicas: ["pve2", "pve3"] });
  await killAt(sim, BETWEEN_DISKS, restoring("two"));
  await sim.crash("pve1");
  moveConfig(sim.node("pve2"), "100", "pve2");
  editConfig(sim.node("pve2"), "100", { lock: undefined });
  await sim.wait(2_000);
  expect(await sim.run("pve2", restoring("one"))).toMatchObject({ outcome: "restored" });
  expect(disabledJobs(sim)).toEqual(["100-0", "100-1"]);
  await bringBack(sim);
  expect([disabledJobs(sim), sim.node("pve2").read(RESTORING_STATE.path)]).toEqual([[], undefined]);
  await sim.runJob("100-0");
  expectKept(sim, now);
});

it("a failover to a point before that of an interrupted restore loses nothing, and replication resumes", async (sim) => {
  const { now } = await addHistory(sim);
  await killAt(sim, BETWEEN_DISKS, restoring("two"));
  await sim.crash("pve1");
  expect((await sim.run("pve2", failover({ from: "one" }))).left).toEqual([]);
  await bringBack(sim);
  expect(disabledJobs(sim)).toEqual([]);
  await sim.runJob("100-0");
  expectKept(sim, now);
  const listed = records(sim).flatMap(({ kept }) => kept.map(({ dataset }) => dataset));
  expect(
    [...sim.node("pve1").volumes.keys()].filter((name) => isSaved(name) && !listed.includes(name)),
  ).toEqual([]);
});
