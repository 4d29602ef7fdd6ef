/** A failover starts the guests that were running. All of this begins with the defaults of `setup`. */

import { expect, test } from "bun:test";
import { diagnoseCluster } from "../../../src/health/doctor.ts";
import { RUNNING_STATE } from "../../../src/state/records/running.ts";
import { TESTS_STATE } from "../../../src/state/records/scheduled-tests.ts";
import { runAdvice } from "../../sim/advice.ts";
import { untilIdle } from "../../sim/days.ts";
import { DEFAULT_STORAGES } from "../../sim/homes.ts";
import { configOn, recordTask, setOption } from "../../sim/programs/guests.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { afterSetup, passNight } from "../setup/home-story.ts";
import { failback } from "./failback/simulated.ts";
import { failover } from "./on-simulator.ts";

const ZFS =
  "dir: local\n\tpath /var/lib/vz\n\tcontent iso,vztmpl,backup\n\nzfspool: local-zfs\n\tpool rpool/data\n\tcontent images,rootdir\n\n";
const DIRECTORY = `${DEFAULT_STORAGES}dir: hdd\n\tpath /mnt/hdd\n\tcontent images,rootdir\n\tnodes pve1\n\n`;
const IDS = ["100", "101", "102"];
const NO_TESTS = { firstTest: undefined, testQueue: [], testResults: [] };
const ALONE = { acceptRisks: ["alone"] };

const runningOn = (sim: Simulator, node: string) => IDS.filter((id) => sim.node(node).running.has(id));

async function reboot(sim: Simulator, node: string): Promise<void> {
  await sim.crash(node);
  await sim.boot(node);
  await sim.wait(300_000);
}

test.each([
  ["replicas on LVM-thin", DEFAULT_STORAGES, "local-lvm:vm-ID-disk-0"],
  ["replicas on ZFS", ZFS, "local-zfs:subvol-ID-disk-0"],
  ["only backups", DIRECTORY, "hdd:ID/vm-ID-disk-0.raw"],
])("with %s, a running guest is tested, fails over, outlasts a reboot and returns", (_, storages, disk) => {
  const config = (id: string) =>
    `hostname: ct${id}\n${id === "100" ? "onboot: 1\n" : ""}rootfs: ${disk.replaceAll("ID", id)},size=4G\n`;
  const sizes = { hdd: [500], "local-lvm": [794], "local-zfs": [794] } as const;
  return afterSetup(
    { storages, sizes, guests: Object.fromEntries(IDS.map((id) => [id, config(id)])) },
    async ({ sim }) => {
      await runAdvice(sim, "pct stop 102", "pve1");
      await passNight(sim);
      const tests = (node: string) => sim.run(node, (cluster) => cluster.state(TESTS_STATE).read());
      await sim.run("pve1", (cluster) =>
        cluster
          .state(TESTS_STATE)
          .update({ what: "make the test due", undo: "nothing" }, (now) =>
            now ? { ...now, ...NO_TESTS, nextTests: { ...now.nextTests, afterMs: 0 } } : now,
          ),
      );
      for (const _round of [1, 2]) {
        await sim.applySettings();
        await untilIdle(sim);
      }
      expect((await tests("pve2"))?.testResults.map(({ guest }) => guest).sort()).toEqual(["100", "101"]);

      await sim.crash("pve1");
      await reboot(sim, "pve2");
      await sim.run("pve2", failover(ALONE));
      expect(runningOn(sim, "pve2")).toEqual(["100", "101"]);
      expect(sim.output.join(" ")).toContain("not running and not set to start at boot: guest 102");
      await reboot(sim, "pve2");
      expect(runningOn(sim, "pve2")).toEqual(["100", "101"]);

      await sim.boot("pve1");
      await sim.wait(600_000);
      await sim.run("pve2", failback());
      expect(runningOn(sim, "pve1")).toEqual(["100", "101"]);
      expect(configOn(sim.node("pve1"), "101").text).not.toContain("onboot");
      expect(sim.node("pve2").read(RUNNING_STATE.path)).toMatch(/"101",\s*"isRunning":\s*true/);
    },
    { storages: storages === ZFS ? ZFS : DEFAULT_STORAGES, sizes },
  );
});

/** Guest 100 starts at boot, and 101 and 102 are on record as running. Returns what a failover starts after `event`. */
function startedAfter(event: (sim: Simulator) => Promise<unknown>): Promise<string[]> {
  return simulate({}, async (sim) => {
    for (const id of IDS) await sim.addGuest(id, { replicas: ["pve2"] });
    for (const id of IDS.slice(1)) setOption(sim.node("pve1"), id, "onboot", null);
    await sim.applySettings();
    await event(sim);
    await sim.applySettings("pve1");
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    return runningOn(sim, "pve2");
  });
}

const stop = (sim: Simulator, id: string) => runAdvice(sim, `qm shutdown ${id}`, "pve1");

test("a guest that the owner has shut down stays off", async () => {
  expect(await startedAfter((sim) => stop(sim, "101"))).toEqual(["100", "102"]);
});

test("a guest that the shutdown of its node has stopped fails over", async () => {
  const started = await startedAfter((sim) => {
    sim.interceptors.push((line) =>
      line === "pve1: systemctl is-system-running" ? { exitCode: 1, stdout: "stopping\n" } : undefined,
    );
    return stop(sim, "101");
  });
  expect(started).toEqual(IDS);
});

test("so does one that the script of a UPS has stopped, in bulk or one by one", async () => {
  const inBulk = (sim: Simulator) => {
    recordTask(sim.node("pve1"), "stopall", "", sim.seconds);
    return stop(sim, "101");
  };
  expect(await startedAfter(inBulk)).toEqual(IDS);
  expect(await startedAfter((sim) => Promise.all(IDS.map((id) => stop(sim, id))))).toEqual(IDS);
});

test("guests that stay off after such a shutdown are the owner's choice", async () => {
  const started = await startedAfter(async (sim) => {
    for (const id of IDS) await stop(sim, id);
    await sim.wait(16 * 60_000);
  });
  expect(started).toEqual(["100"]);
});

test("a guest that a backup has stopped fails over", async () => {
  const started = await startedAfter(async (sim) => {
    await stop(sim, "101");
    setOption(sim.node("pve1"), "101", "lock", "backup");
  });
  expect(started).toEqual(IDS);
});

test("without a record, the plan says that it does not know what was running", () =>
  simulate({}, async (sim) => {
    for (const id of ["100", "101"]) await sim.addGuest(id, { replicas: ["pve2"] });
    setOption(sim.node("pve1"), "101", "onboot", null);
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    expect(runningOn(sim, "pve2")).toEqual(["100"]);
    expect(sim.output.join(" ")).toContain("it is not known what was running: guest 101");
  }));

test.each([false, true])("the failback with undo %p returns a VM running, and with its own setting", (undo) =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    setOption(sim.node("pve1"), "100", "onboot", "0");
    await sim.applySettings();
    sim.write("100");
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    await sim.boot("pve1");
    await sim.wait(600_000);
    const { findings } = await sim.run("pve2", (cluster) => diagnoseCluster(cluster, 20_000));
    expect(findings.map(({ id }) => id)).not.toContain("left-out");
    await sim.run("pve2", failback({ undo, guests: ["100"] }));
    expect(sim.runningOn("100")).toEqual(["pve1"]);
    expect(configOn(sim.node("pve1"), "100").text).toContain("onboot: 0");
  }),
);
