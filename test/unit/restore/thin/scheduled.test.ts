import { expect, test } from "bun:test";
import { testFailoverPart } from "../../../../src/failover/index.ts";
import { parseState } from "../../../../src/host/state-file.ts";
import { applySettings } from "../../../../src/settings/apply.ts";
import { readFacts } from "../../../../src/setup/stage.ts";
import { TESTS_STATE } from "../../../../src/state/records/scheduled-tests.ts";
import { KEEP_DELETED, RESTORE_POINTS, TEST_FAILOVER } from "../../../../src/state/settings/keys.ts";
import { readStatus } from "../../../../src/status/overview.ts";
import { typeCommand } from "../../../released/command-line.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { fillThinPool, lvOn } from "../../../sim/thin-pools.ts";
import { failing } from "../../failover/on-simulator.ts";
import { DAY_MS, days, set, skip, timer } from "../scheduled/on-simulator.ts";
import { byHand, dataOf, restoring } from "../with-points.ts";
import { addHistory, expectAt, GUEST, it, JOB, named, nameOfKind, replicaData } from "./history.ts";

/** Plays the test failover of the next day, and returns its result. */
async function nextTest(sim: Simulator) {
  const apply = (node: string) =>
    sim.run(node, (cluster) => applySettings(cluster, {}, [testFailoverPart]), { isService: true });
  await set(sim, TEST_FAILOVER, "3:00 UTC");
  await apply("pve1");
  skip(sim, DAY_MS);
  for (const node of ["pve1", "pve2"]) {
    await apply(node);
    await sim.wait(90_000);
  }
  return parseState(TESTS_STATE, sim.node("pve3").read(TESTS_STATE.path))?.testResults[0];
}

it("a guest without a job gets no point, and the timer starts no LVM program for it", async (sim) => {
  await sim.addGuest("100");
  await set(sim, RESTORE_POINTS, "keep-daily=2");
  sim.log.length = 0;
  expect(await timer(sim)).toMatchObject([
    { id: "restore-point-unfit", fix: expect.stringContaining("tailmox replicate 100") },
  ]);
  expect(await nextTest(sim)).toMatchObject({ outcome: "skipped" });
  expect(sim.logged(/: (lvs|lvm.pl) /)).toEqual([]);
});

it("the clone of a test failover by hand does not count as an unprotected guest", async (sim) => {
  await sim.addGuest("100");
  const clone = "tags: tailmox-rehearsal\nscsi0: local-lvm:vm-999999000-rehearsal-0\n";
  await sim.addGuest("999999000", { disks: [], config: clone, running: false });
  const guests = await sim.run("pve1", async (cluster) => (await readFacts(cluster)).guests());
  expect(guests.map(({ guest }) => guest)).toEqual(["100"]);
});

test("a guest on ZFS is restored while LVM is broken", () =>
  simulate({ storage: "both" }, async (sim) => {
    await sim.addGuest("100", { disks: ["local-zfs"], replicas: ["pve2"] });
    failing(sim, /: lvs /, 5);
    expect(await sim.run("pve1", restoring("replica"))).toMatchObject({ outcome: "restored" });
  }));

it("points are pruned on both nodes, survive Proxmox's rollback, and give way in a pool that fills up", async (sim) => {
  const { point } = await addHistory(sim);
  await days(sim, 2);
  await byHand(sim, "rollback", "100", "one");
  await sim.runJob(JOB);
  const kept = named(sim, "pve1", /auto/);
  expect([kept.length, kept.join().includes(point), named(sim, "pve2", /auto/)]).toEqual([4, false, kept]);
  fillThinPool(sim.node("pve1"), { metadata: 0.899 });
  await sim.wait(300_000);
  fillThinPool(sim.node("pve1"), { metadata: 0.901 });
  skip(sim, DAY_MS);
  const problems = await timer(sim);
  sim.output.push(JSON.stringify(problems));
  expect([problems, named(sim, "pve1", /auto/)]).toMatchObject([[{ id: "restore-point-space" }], []]);
});

it("a point outlasts a live migration that renames the disks, and is pruned in its turn", async (sim) => {
  await sim.addGuest("100", GUEST);
  await set(sim, RESTORE_POINTS, "keep-daily=1");
  await timer(sim);
  const [then, point] = [dataOf(sim), await nameOfKind(sim, "scheduled")];
  await sim.runJob(JOB);
  sim.write("100");
  await byHand(sim, "migrate", "100", "pve2", "--online", "--with-local-disks");
  await sim.runJob(JOB);
  expect(named(sim, "pve2", /\/vm-100/)).not.toContain("pve/vm-100-disk-0");
  await sim.run("pve2", restoring(point));
  await expectAt(sim, then, [], "pve2");
  skip(sim, DAY_MS);
  await timer(sim, "pve2");
  expect(named(sim, "pve2", new RegExp(point))).toEqual([]);
});

/** The pool of one node silently changes a block that the guest has written long ago, and the scheduled test finds that. */
async function findRot(sim: Simulator, node: string) {
  const states = await addHistory(sim);
  for (const name of named(sim, node, /disk-1/)) {
    const volume = lvOn(sim.node(node), name);
    volume.data = ["rot", ...volume.data.slice(1)];
  }
  expect(await nextTest(sim)).toMatchObject({
    outcome: "failed",
    message: "its replica on pve2 differed from its source",
  });
  await sim.wait(120_000);
  sim.write("100");
  await sim.runJob(JOB);
  expect(replicaData(sim)).toEqual(dataOf(sim));
  const [failed, differ] = [await finding(sim, "test-failover-failed"), await finding(sim, "copies-differ")];
  expect([failed?.fix, differ?.level]).toEqual([expect.stringContaining("S.M.A.R.T."), "danger"]);
  const [mountSaved = "", mountOwn = "", goBack = "", discard = ""] =
    differ?.fix?.match(/(?<=tailmox )restore [^.;]+/g) ?? [];
  for (const command of [mountSaved, mountOwn, "restore 100 --unmount"]) await follow(sim, command);
  return { ...states, goBack, discard };
}

async function finding(sim: Simulator, wanted: string) {
  const { cluster } = await sim.run("pve3", (one) => readStatus(one, 2_000), { isService: true });
  return cluster?.findings.find(({ id }) => id === wanted);
}

async function follow(sim: Simulator, command: string): Promise<void> {
  expect(await typeCommand(sim, "pve1", `${command} --yes`)).toMatchObject({ exitCode: 0 });
}

it("if home has changed a block, the other site's copies stay, and the owner goes back to its replica", async (sim) => {
  const { point, atPoint, replica, goBack } = await findRot(sim, "pve1");
  const onTarget = (pattern: RegExp) =>
    named(sim, "pve2", pattern).map((name) => lvOn(sim.node("pve2"), name).data);
  expect(onTarget(new RegExp(point))).toEqual(atPoint);
  await set(sim, KEEP_DELETED, "1d");
  await days(sim, 3);
  await timer(sim, "pve2");
  await sim.runJob(JOB);
  const kept = onTarget(/kept-100/);
  expect([named(sim, "pve2", new RegExp(point)), kept.map(([first]) => first)]).toEqual([
    [],
    replica.map(([first]) => first),
  ]);
  await follow(sim, goBack);
  await expectAt(sim, kept);
  expect(await finding(sim, "copies-differ")).toBeUndefined();
  expect(await nextTest(sim)).toMatchObject({ outcome: "passed" });
});

it("going back to the other site's copy does not claim that this site lacks room for it", async (sim) => {
  const { goBack } = await findRot(sim, "pve1");
  fillThinPool(sim.node("pve2"), { data: 0.96 });
  await sim.run("pve1", restoring(goBack.split(" ")[2] ?? "", { dryRun: true }));
  expect(sim.output.join()).toContain("bring its replicas up to date");
  expect(sim.output.join()).not.toContain("may lack");
});

it("if the other site has changed a block, the owner discards its copy", async (sim) => {
  const { discard } = await findRot(sim, "pve2");
  await follow(sim, discard);
  await sim.runJob(JOB);
  expect([await finding(sim, "copies-differ"), named(sim, "pve2", /kept/)]).toEqual([undefined, []]);
  expect(await nextTest(sim)).toMatchObject({
    outcome: "passed",
    message: expect.stringContaining("equals its source"),
  });
  expect(named(sim, "pve2", /rehearsal/)).toEqual([]);
});

it("a replica that cannot be read fails the scheduled test", async (sim) => {
  await sim.addGuest("100", GUEST);
  failing(sim, /pve2: volumes.pl digest/);
  expect(await nextTest(sim)).toMatchObject({
    outcome: "failed",
    message: expect.stringContaining("could not be compared"),
  });
});
