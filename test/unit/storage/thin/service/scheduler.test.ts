import { expect, spyOn, test } from "bun:test";
import { mergeFile } from "../../../../../src/config-merge/merge-file.ts";
import { formatState } from "../../../../../src/host/state-file.ts";
import { leaveCluster } from "../../../../../src/membership/leave/leave.ts";
import { THIN_JOBS_FILE } from "../../../../../src/pve/files/job-files.ts";
import {
  THIN_STATES_DIR,
  type ThinState,
  updateThinState,
} from "../../../../../src/pve/replication/thin-state.ts";
import { listReplicas } from "../../../../../src/replication/index.ts";
import { QUEUE_STATE } from "../../../../../src/state/records/initial-syncs.ts";
import { SWITCHES_STATE } from "../../../../../src/state/records/switches.ts";
import { THIN_UNIT } from "../../../../../src/state/records/thin-pools.ts";
import { meters } from "../../../../sim/meter.ts";
import { splitCorosync } from "../../../../sim/programs/cluster-split.ts";
import { isActive, startUnit, stopUnit } from "../../../../sim/programs/systemd.ts";
import { offerKernel } from "../../../../sim/programs/upgrade.ts";
import { slowLinks } from "../../../../sim/programs/zfs-streams.ts";
import type { Simulator } from "../../../../sim/simulator.ts";
import { lvsOn } from "../../../../sim/thin-pools.ts";
import { before, failing } from "../../../failover/on-simulator.ts";
import { editGuest, shell } from "../../../replication/auto/simulated.ts";
import { remove, replicate, until } from "../../../replication/simulated.ts";
import { reboots, upgrade } from "../../../upgrade/simulated.ts";
import { findings, hasReached, jobsIn, MINUTE, ours, PAIR, withReplica } from "./simulated.ts";

const RUNS = /systemd-run.*tailmox-sync-100/;

test("a job runs as often as its schedule says, without writing to /etc/pve", () =>
  withReplica({ schedule: "*/2" }, async (sim) => {
    await sim.wait(3 * MINUTE);
    const [write] = sim.write("100");
    sim.log.length = 0;
    await sim.wait(6 * MINUTE);
    expect(sim.logged(RUNS)).toHaveLength(3);
    expect(hasReached(sim, write)).toBe(true);
    expect(sim.logged(/change-pve|touch .*\/etc\/pve/)).toEqual([]);
    expect(await findings(sim, /thin|replica|guest/)).toEqual([]);
    expect(await sim.run("pve2", listReplicas)).toMatchObject([
      { replicas: [{ job: "100-thin0", failed: false, time: expect.any(Number) }] },
    ]);
  }));

test("between runs, the service and the timer run no LVM program but dmsetup", () =>
  withReplica({}, async (sim) => {
    await sim.applySettings();
    await sim.wait(2 * MINUTE);
    const lines: string[] = [];
    meters.set(sim, (line) => void lines.push(line));
    await sim.wait(5 * MINUTE);
    expect(lines.filter((line) => !/: dmsetup (?:status|info)/.test(line))).toEqual([]);
    await sim.applySettings();
    expect(lines.filter((line) => /\blvs\b/.test(line))).toEqual([]);
  }));

test("between runs, the service reads a guest's configuration only after it has changed", () =>
  withReplica({ schedule: "sun 03:00", running: false, config: "name: old\n" }, async (sim) => {
    await sim.wait(2 * MINUTE);
    const read = spyOn(sim.node("pve1"), "read");
    await sim.wait(10 * MINUTE);
    expect(read.mock.calls.filter(([path]) => path.endsWith("/100.conf"))).toEqual([]);
    editGuest(sim, "100", (text) => text.replace("old", "new"));
    await sim.wait(10_000);
    expect(sim.node("pve1").read(THIN_JOBS_FILE)).toContain(";new\n");
  }));

test("a node with only replicas does not look for due jobs each minute", () =>
  withReplica({ schedule: "sun 03:00", running: false }, async (sim) => {
    await sim.wait(2 * MINUTE);
    const list = spyOn(sim.node("pve2"), "list");
    await sim.wait(30 * MINUTE);
    expect(list.mock.calls.filter(([path]) => path === THIN_STATES_DIR)).toHaveLength(1);
  }));

test.each([true, false])(
  "a missed run follows soon after the target has returned (quorum meanwhile: %p)",
  (qdevice) =>
    withReplica(
      { schedule: "*/15" },
      async (sim) => {
        await sim.crash("pve2");
        const [write] = sim.write("100");
        sim.log.length = 0;
        await sim.wait(31 * MINUTE);
        expect(sim.logged(RUNS)).toHaveLength(Number(qdevice));
        expect(ours(sim, "pve1")).toHaveLength(1);
        await sim.boot("pve2");
        await sim.wait(2 * MINUTE);
        expect(hasReached(sim, write)).toBe(true);
      },
      { ...PAIR, qdevice },
    ),
);

test("a failing job is retried less and less often, and the advice runs it at once", () =>
  withReplica({ schedule: "*/1" }, async (sim) => {
    sim.interceptors.push((line) =>
      /^pve2: .*lvcreate/.test(line) ? { exitCode: 1, stderr: "broken" } : undefined,
    );
    const [write] = sim.write("100");
    sim.log.length = 0;
    await sim.wait(11 * MINUTE);
    expect(sim.logged(RUNS)).toHaveLength(4);
    expect(await findings(sim, /^replication/)).toMatchObject([
      {
        why: expect.stringContaining("broken"),
        fix: expect.stringMatching(/now: tailmox replicate 100 pve2$/),
      },
    ]);
    sim.interceptors.pop();
    await sim.run("pve2", replicate({ limitMbit: undefined }));
    await sim.wait(20_000);
    expect(hasReached(sim, write)).toBe(true);
    expect(await findings(sim, /^replication/)).toEqual([]);
  }));

test("a pause ends a transfer, and the advice enables the job again", () =>
  withReplica({ schedule: "*/1" }, async (sim) => {
    slowLinks.add(sim);
    const [write] = sim.write("100");
    await sim.wait(2 * MINUTE);
    await sim.run("pve1", async ({ here, replication }) => {
      expect(await replication.isIdle(here, "100", 0)).toBe(false);
      await replication.setEnabled(["100-thin0"], false);
      expect(await replication.isIdle(here, "100", 30)).toBe(true);
    });
    slowLinks.delete(sim);
    await sim.wait(2 * MINUTE);
    expect(hasReached(sim, write)).toBe(false);
    expect((await findings(sim, /^replication/))[0]?.fix).toContain("tailmox replicate 100 pve2");
    await sim.run("pve1", replicate({ limitMbit: undefined }));
    await until(() => hasReached(sim, write));
  }));

test.each([
  ["pve2", "pve1"],
  ["pve3", "pve2"],
])("after Proxmox has migrated the guest to %s, it is replicated to %s", (home, target) =>
  withReplica(
    {},
    async (sim) => {
      const [write] = sim.write("100");
      await sim.applySettings();
      await shell(sim, "pve1", `qm migrate 100 ${home} --online --with-local-disks`);
      await sim.wait(3 * MINUTE);
      expect(await jobsIn(sim)).toEqual([`100-thin0 ${home} ${target}`]);
      expect(hasReached(sim, write, target)).toBe(true);
      expect(ours(sim, "pve1")).toHaveLength(Number(target === "pve1"));
      expect(isActive(sim.node(home), THIN_UNIT)).toBe(true);
    },
    { storage: "thin" },
  ),
);

test.each([false, true])(
  "a job ends with its guest, whose replica survives (an identical new guest comes first: %p)",
  (isReused) =>
    withReplica({ schedule: "*/1" }, async (sim) => {
      const [write] = sim.write("100");
      await sim.runJob("100-thin0");
      if (isReused) stopUnit(sim.node("pve1"), THIN_UNIT);
      for (const verb of ["stop", "destroy"]) await shell(sim, "pve1", `qm ${verb} 100`);
      if (isReused) {
        await sim.addGuest("100");
        expect(await sim.runJob("100-thin0").catch((error) => error.likely)).toContain("an earlier guest");
      }
      startUnit(sim.node("pve1"), THIN_UNIT);
      await sim.wait(3 * MINUTE);
      expect(sim.node("pve1").read(THIN_JOBS_FILE)).toBeUndefined();
      expect(ours(sim, "pve1")).toEqual([]);
      expect(sim.whereIs(write)).toEqual([expect.stringMatching(/^pve2:/)]);
    }),
);

test("a guest that gets another name keeps its job, and a new guest on another node does not inherit it", () =>
  withReplica({ running: false, config: "name: old\n" }, async (sim) => {
    editGuest(sim, "100", (text) => text.replace("old", "new"));
    await sim.wait(2 * MINUTE);
    expect(await jobsIn(sim)).toHaveLength(1);
    stopUnit(sim.node("pve1"), THIN_UNIT);
    await shell(sim, "pve1", "qm destroy 100");
    await sim.addGuest("100", { on: "pve2", config: "name: other\n" });
    await sim.wait(2 * MINUTE);
    expect(await jobsIn(sim)).toEqual([]);
  }));

test("the service removes itself after the last job and snapshot", () =>
  withReplica({}, async (sim) => {
    await sim.run("pve1", remove());
    await sim.wait(65 * MINUTE);
    await sim.applySettings();
    expect(sim.nodes.filter((node) => isActive(node, THIN_UNIT))).toHaveLength(0);
  }));

test.each([false, true])(
  "a node that leaves keeps its disks, and no snapshot of them (cut off: %p)",
  (isCutOff) =>
    withReplica(
      { on: "pve3" },
      async (sim) => {
        if (isCutOff) await sim.partition("pve3");
        await sim.run("pve3", (cluster, ui) =>
          leaveCluster(cluster, { yes: true, dryRun: false, acceptRisks: ["alone"] }, ui),
        );
        await sim.applySettings("pve3");
        expect(lvsOn(sim.node("pve3"))).toEqual(["pve/vm-100-disk-0"]);
        expect(isActive(sim.node("pve3"), THIN_UNIT)).toBe(false);
        expect(lvsOn(sim.node("pve2"))).toHaveLength(Number(isCutOff));
        expect(await jobsIn(sim)).toHaveLength(Number(isCutOff));
      },
      { storage: "thin" },
    ),
);

test("after a split, the jobs that each side has created are merged", () => {
  const [one, other] = ["100", "101"].map((id) => `thin: ${id}-thin0\n\ttarget pve2\n`);
  expect(mergeFile("tailmox-replication.cfg", undefined, other, one)).toMatchObject({
    text: `${one}\n${other}`,
    hasConflict: false,
  });
});

test("an upgrade syncs the jobs of a node that it reboots", () =>
  withReplica(
    { on: "pve3" },
    async (sim) => {
      for (const name of ["pve2", "pve3"]) offerKernel(sim.node(name));
      const [write] = sim.write("100");
      await upgrade(sim);
      expect(reboots(sim).sort()).toEqual(["pve2", "pve3"]);
      expect(sim.runningOn("100")).toEqual(["pve3"]);
      expect(hasReached(sim, write)).toBe(true);
    },
    { storage: "thin" },
  ));

const ID = { guest: "100", target: "pve2" };

test.each<[string, number, Partial<ThinState>]>([
  ["the clock has been set back", -1_000, {}],
  ["it has failed for days", 31, { fail_count: 100 }],
  ["its target is back", 0, { fail_count: 100, wasOffline: true }],
])("a job is due at once if %s", (_, minutesAgo, state) =>
  withReplica({}, async (sim) => {
    const [write] = sim.write("100");
    const edit = () => ({ ...state, last_try: sim.seconds - 60 * minutesAgo });
    await sim.run("pve1", ({ here }) => updateThinState(here, ID, edit));
    await sim.wait(2 * MINUTE);
    expect(hasReached(sim, write)).toBe(true);
  }),
);

test.each<[string, (sim: Simulator) => unknown]>([
  [
    "it is paused",
    (sim) => sim.run("pve1", ({ replication }) => replication.setEnabled(["100-thin0"], false)),
  ],
  [
    "it is unknown whether its disks are being exchanged",
    (sim) => sim.node("pve1").write(SWITCHES_STATE.path, "{"),
  ],
  [
    "an initial sync has taken it over",
    (sim) => {
      const sizes = { datasets: [], sent: [], totalBytes: 0, leftBytes: 0, mbit: 1 };
      const copies = [{ ...ID, ...sizes, askedMs: 0, stage: "sending" as const }];
      sim
        .node("pve1")
        .write(
          QUEUE_STATE.path,
          formatState(QUEUE_STATE, { schemaVersion: 1, writtenMs: sim.clock.now(), copies }),
        );
    },
  ],
])("no run of a job is started while %s", (_, change) =>
  withReplica({ schedule: "*/1" }, async (sim) => {
    await change(sim);
    sim.log.length = 0;
    await sim.wait(3 * MINUTE);
    expect(sim.logged(RUNS)).toEqual([]);
  }),
);

test("of two jobs that are due together, the one with the shorter schedule has a head start", () =>
  withReplica({ schedule: "*/10" }, async (sim) => {
    await sim.addGuest("101", { replicas: ["pve2"], schedule: "*/5" });
    await sim.wait(10 * MINUTE - (sim.clock.now() % (10 * MINUTE)) - 1_000);
    slowLinks.add(sim);
    sim.write("101");
    sim.log.length = 0;
    const started = () => sim.logged(/systemd-run/).flatMap((line) => /sync-(\d+)/.exec(line)?.[1] ?? []);
    await sim.wait(10_000);
    expect(started()).toEqual(["101"]);
    await sim.wait(20_000);
    expect(started()).toEqual(["101", "100"]);
  }));

test("no more than eight runs hang at a time, and the next one begins when one has ended", () =>
  withReplica({ schedule: "*/1" }, async (sim) => {
    for (let id = 101; id < 110; id++)
      await sim.addGuest(String(id), { replicas: ["pve2"], schedule: "*/1" });
    const hanging = new Set<string>();
    let started = 0;
    sim.interceptors.push((line) => {
      const [, program, id = ""] =
        /^pve1: (systemd-run|systemctl is-active) .*?tailmox-sync-(\d+)/.exec(line) ?? [];
      if (program !== "systemd-run") return hanging.has(id) ? { stdout: "active\n" } : undefined;
      hanging.add(id);
      started += 1;
      return { exitCode: 0 };
    });
    await sim.wait(10 * MINUTE);
    expect(started).toBe(8);
    hanging.delete([...hanging][0] ?? "");
    await sim.wait(5 * MINUTE);
    expect(started).toBe(9);
  }));

test("a run that dies at once is not started more than twice a minute", () =>
  withReplica({ schedule: "*/1" }, async (sim) => {
    failing(sim, RUNS, 0);
    sim.log.length = 0;
    await sim.wait(5 * MINUTE);
    expect(sim.logged(RUNS).length).toBeWithin(5, 11);
  }));

/** Ends the job of guest 100 behind the service's back, as another node would. */
function dropJob(sim: Simulator): void {
  const node = sim.node("pve1");
  node.write(THIN_JOBS_FILE, node.read(THIN_JOBS_FILE)?.replace(/thin: 100-thin0\n(?:\t.*\n)*/, ""));
}

test.each([true, false])(
  "snapshots without a job hold no other guest up, and go once they can (the job has run here: %p)",
  (hasRun) =>
    withReplica({}, async (sim) => {
      await sim.addGuest("101", { replicas: ["pve2"], schedule: "*/1" });
      const repair = failing(sim, /^pve1: .*lvremove .*vm-100/);
      const state = `${THIN_STATES_DIR}/100.json`;
      if (!hasRun) sim.node("pve1").write(state, undefined);
      dropJob(sim);
      await sim.wait(MINUTE);
      const [write] = sim.write("101");
      await sim.wait(2 * MINUTE);
      expect(hasReached(sim, write)).toBe(true);
      repair();
      await sim.wait(2 * MINUTE);
      expect(ours(sim, "pve1").filter((name) => name.includes("vm-100"))).toEqual([]);
      expect(sim.node("pve1").read(state)).toBeUndefined();
    }),
);

test("nothing is deleted for a job that was missing before the membership changed", () =>
  withReplica(
    {},
    async (sim) => {
      await sim.wait(2 * MINUTE);
      dropJob(sim);
      before(sim, /^pve1: .*\blvs\b/, () => {
        splitCorosync(sim, ["pve1"], ["pve2"]);
        for (const node of sim.nodes) node.expectedVotes = undefined;
      });
      await sim.wait(2 * MINUTE);
      expect([sim.node("pve1").isQuorate, ours(sim, "pve1").length]).toEqual([false, 1]);
    },
    { ...PAIR, qdevice: false },
  ));
