import { expect, test } from "bun:test";
import { failOver } from "../../../../src/failover/failover.ts";
import { testFailoverPart } from "../../../../src/failover/index.ts";
import { deleteLeftovers } from "../../../../src/failover/scheduled-tests/leftovers.ts";
import { describeTestFailover } from "../../../../src/health/test-failovers.ts";
import { formatState, parseState } from "../../../../src/host/state-file.ts";
import { removeFromCluster } from "../../../../src/membership/remove/remove.ts";
import { metricsOf } from "../../../../src/monitor/metrics.ts";
import { viewOf } from "../../../../src/monitor/sampler.ts";
import { nextRunMs } from "../../../../src/pve/replication/schedule.ts";
import { applySettings } from "../../../../src/settings/apply.ts";
import { TEST_UNIT, TESTS_STATE } from "../../../../src/state/records/scheduled-tests.ts";
import { TEST_FAILOVER, TEST_HOOKSCRIPTS } from "../../../../src/state/settings/keys.ts";
import { type SettingChange, writeSettings } from "../../../../src/state/settings/settings.ts";
import { readStatus } from "../../../../src/status/overview.ts";
import { fillPool } from "../../../sim/pool-space.ts";
import { startGuest } from "../../../sim/programs/guests.ts";
import { stopUnit } from "../../../sim/programs/systemd.ts";
import { ownTasks } from "../../../sim/programs/task.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { eventsOf, journalOf } from "../../../sim/unattended.ts";
import { before, failing, OPTIONS } from "../on-simulator.ts";
import { testFailover } from "../test-one-node.ts";

const DAY_MS = 86_400_000;
const CONFIG = "/etc/pve/nodes/pve1/qemu-server/100.conf";

/** Runs the part on each node in turn, and gives its unit some time. */
async function timer(sim: Simulator): Promise<void> {
  for (const { name } of sim.nodes.filter(({ isOn }) => isOn)) {
    const { parts } = await sim.run(name, (cluster) => applySettings(cluster, {}, [testFailoverPart]), {
      isService: true,
    });
    expect(parts[0]?.error).toBeUndefined();
    await sim.wait(20_000);
  }
}

const set = (sim: Simulator, ...change: SettingChange) =>
  sim.run("pve1", ({ here }) => writeSettings(here, [change]));
const stateOf = (sim: Simulator) => parseState(TESTS_STATE, sim.node("pve3").read(TESTS_STATE.path));
const outcomes = (sim: Simulator) => stateOf(sim)?.testResults.map(({ outcome }) => outcome);
const starts = (sim: Simulator) => sim.logged(/(qm|pct) start 9999/).length;
const addLine = (sim: Simulator, line: string) =>
  sim.node("pve1").write(CONFIG, `${line}\n${sim.node("pve1").read(CONFIG)}`);

function backdate(sim: Simulator, days: number): void {
  const tests = stateOf(sim);
  if (!tests) throw new Error("nothing is scheduled");
  tests.nextTests.afterMs -= days * DAY_MS;
  sim.node("pve3").write(TESTS_STATE.path, formatState(TESTS_STATE, tests));
}

/** Guest 100 has a replica on pve2, and its daily test has been missed five times. */
function whenDue(body: (sim: Simulator) => Promise<void>): Promise<void> {
  return simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"], config: "agent: 1\n" });
    await set(sim, TEST_FAILOVER, "3:00 UTC");
    await timer(sim);
    expect(starts(sim)).toBe(0);
    backdate(sim, 5);
    await body(sim);
  });
}

/** The clone is running, and its guest agent stays silent until `answer` is called. */
function whileBooting(body: (sim: Simulator, answer: () => void) => Promise<void>): Promise<void> {
  return whenDue(async (sim) => {
    await sim.addGuest("200", { on: "pve2", running: false, config: "tags: tailmox-no-test\n" });
    const answer = failing(sim, /qm guest cmd/);
    await timer(sim);
    expect(tracesOfClones(sim)).toHaveLength(3);
    await body(sim, answer);
  });
}

function tracesOfClones(sim: Simulator): string[] {
  const { db, volumes, running } = sim.node("pve2");
  return [...db.guests.keys(), ...volumes.keys(), ...running.keys()].filter((name) => name.includes("99999"));
}

async function status(sim: Simulator) {
  const { cluster } = await sim.run("pve3", (one) => readStatus(one, 2_000), { isService: true });
  return {
    line: cluster?.testFailover && describeTestFailover(cluster.testFailover),
    findings: cluster?.findings.map(({ id }) => id).filter((id) => id.startsWith("test-")),
  };
}

test("missed times give one round, in which a guest without a replica is skipped", () =>
  whenDue(async (sim) => {
    await sim.addGuest("101");
    await sim.addGuest("102", { on: "pve3", kind: "ct", replicas: ["pve1"] });
    expect((await status(sim)).findings).toEqual(["test-failover-overdue"]);
    await timer(sim);
    expect(await status(sim)).toEqual({
      line: expect.stringContaining("ago, 2 of 3 guests started, 1 skipped."),
      findings: [],
    });
    expect([starts(sim), tracesOfClones(sim)]).toEqual([2, []]);
    expect(sim.node("pve2").remember(ownTasks)).toEqual([
      {
        type: "tailmox-test-failover",
        id: "guest-100",
        log: expect.stringContaining("999999500"),
        status: "OK",
      },
    ]);
    sim.log.length = 0;
    await timer(sim);
    expect(sim.log).toEqual([]);
    await set(sim, TEST_FAILOVER, undefined);
    await timer(sim);
    expect(stateOf(sim)).toBeUndefined();
  }));

test.each([
  ["passes if it boots", 1, "passed"],
  ["fails if it does not boot", 0, "failed"],
] as const)("a VM with agent: 1 that never had an agent %s", (_, wr_bytes, outcome) =>
  whenDue(async (sim) => {
    sim.interceptors.push((line) => {
      if (line.includes("qm guest cmd")) return { exitCode: 255, stderr: "QEMU guest agent is not running" };
      const stdout = JSON.stringify({ status: "running", blockstat: { scsi0: { wr_bytes } } });
      return /9999\d+\/status\/current/.test(line) ? { exitCode: 0, stdout } : undefined;
    });
    await timer(sim);
    await sim.wait(240_000);
    expect(outcomes(sim)).toEqual([outcome]);
    expect((await status(sim)).findings).toHaveLength(1 - wr_bytes);
  }),
);

test("the metrics do not count a skipped guest as passed", () =>
  whenDue(async (sim) => {
    await sim.addGuest("101");
    await timer(sim);
    const facts = (await sim.run("pve3", (cluster) => cluster.inspect({ withinMs: 8_000 })))?.facts;
    if (!facts) throw new Error("there is no cluster");
    const view = { ...viewOf(facts, [], new Map()), time: 0, heartbeat: null, events: [], protection: null };
    expect(
      metricsOf(facts, { ...view, verdict: { ...view.verdict, since: 0 } }).match(
        /(?<=^tailmox_test_failover_).*/gm,
      ),
    ).toEqual([
      'passed{guest="101",outcome="skipped"} 0',
      'passed{guest="100",outcome="passed"} 1',
      expect.stringMatching(/^timestamp_seconds\{guest="100"\} \d{10}$/),
    ]);
  }));

test("a wrong clock causes at most one round, and does not stop the later ones", () =>
  whenDue(async (sim) => {
    sim.node("pve1").clockErrorMs = 400 * DAY_MS;
    sim.node("pve3").clockErrorMs = 800 * DAY_MS;
    await timer(sim);
    await timer(sim);
    sim.node("pve1").clockErrorMs = 0;
    await timer(sim);
    expect(starts(sim)).toBe(1);
    sim.node("pve1").clockErrorMs = DAY_MS;
    await timer(sim);
    expect(starts(sim)).toBe(2);
  }));

test.each(["a test by hand", "the tag"])("a failure outlasts a skip, and ends with %s", (remedy) =>
  whileBooting(async (sim, answer) => {
    await sim.wait(180_000);
    const meminfo = sim.node("pve2").read("/proc/meminfo");
    sim.node("pve2").write("/proc/meminfo", "");
    backdate(sim, 1);
    await timer(sim);
    expect((await status(sim)).findings).toEqual(["test-failover-failed"]);
    sim.node("pve2").write("/proc/meminfo", meminfo);
    answer();
    if (remedy === "the tag") addLine(sim, "tags: web;tailmox-no-test");
    else await sim.run("pve1", (cluster, ui) => testFailover(cluster, { ...OPTIONS, waitMs: 10_000 }, ui));
    await timer(sim);
    expect((await status(sim)).findings).toEqual([]);
  }),
);

test.each([undefined, "on"])(
  "with test-failover-hookscripts %p, the clone has a hookscript or not",
  (value) =>
    whenDue(async (sim) => {
      for (const node of sim.nodes) node.write("/var/lib/vz/snippets/hook", "exit 0");
      addLine(sim, "hookscript: local:snippets/hook");
      await set(sim, TEST_HOOKSCRIPTS, value);
      let config: string | undefined;
      before(sim, /qm start/, () => {
        config = sim.node("pve2").read("/etc/pve/nodes/pve2/qemu-server/999999505.conf");
      });
      await timer(sim);
      expect(config?.includes("hookscript")).toBe(value === "on");
    }),
);

type Case = readonly [string, (sim: Simulator) => unknown];

const SHORTAGES: Case[] = [
  ["little free memory", (sim) => sim.node("pve2").write("/proc/meminfo", "MemAvailable: 400000 kB\n")],
  ["a pool that is nearly full", (sim) => fillPool(sim.node("pve2"), 5e9)],
];

test.each<Case>([
  ...SHORTAGES,
  [
    "memory that a running VM has yet to use",
    (sim) => sim.addGuest("200", { on: "pve2", config: "memory: 15000\n" }),
  ],
])("no clone starts with %s", (_, cause) =>
  whenDue(async (sim) => {
    await cause(sim);
    await timer(sim);
    expect([starts(sim), (await status(sim)).findings]).toEqual([0, ["test-failover-skipped"]]);
  }),
);

test.each(SHORTAGES)("a running test ends at %s", (_, cause) =>
  whileBooting(async (sim) => {
    cause(sim);
    await sim.wait(8_000);
    expect([tracesOfClones(sim), outcomes(sim)]).toEqual([[], ["skipped"]]);
  }),
);

test.each<Case>([
  ["an outage", (sim) => sim.crash("pve1")],
  ["a migration by Proxmox", (sim) => addLine(sim, "lock: migrate")],
  ["a guest that starts", (sim) => startGuest(sim.node("pve2"), "200")],
])("a test gives way to %s, and does not count as failed", (_, cause) =>
  whileBooting(async (sim) => {
    await cause(sim);
    await sim.wait(8_000);
    expect([tracesOfClones(sim), outcomes(sim)]).toEqual([[], []]);
  }),
);

test("a command on another node never sees the clone, and the test is repeated afterwards", () =>
  whileBooting(async (sim, answer) => {
    const beganMs = sim.clock.monotonic();
    expect(await sim.run("pve3", async () => tracesOfClones(sim))).toEqual([]);
    expect(sim.clock.monotonic() - beganMs).toBeLessThan(8_000);
    answer();
    await timer(sim);
    expect(outcomes(sim)).toEqual(["passed"]);
  }));

test("without quorum the clone is stopped, a failover works, and no test starts", () =>
  whileBooting(async (sim) => {
    await Promise.all([sim.crash("pve1"), sim.crash("pve3")]);
    await sim.run("pve2", (cluster, ui) => failOver(cluster, { ...OPTIONS, acceptRisks: ["alone"] }, ui));
    expect([...sim.node("pve2").running.keys()]).toEqual(["100"]);
    await timer(sim);
    expect([tracesOfClones(sim), starts(sim)]).toEqual([[], 1]);
  }));

test("a clone on a failed node is no guest to fail over, and does not hinder the node's removal", () =>
  whileBooting(async (sim) => {
    sim.node("pve2").write("/etc/pve/nodes/pve2/qemu-server/200.conf", undefined);
    await sim.crash("pve2");
    const options = { ...OPTIONS, node: "pve2", all: true, acceptRisks: [], plane: undefined };
    expect((await sim.run("pve1", (cluster, ui) => failOver(cluster, options, ui))).left).toEqual([]);
    await sim.run("pve1", (cluster, ui) => removeFromCluster(cluster, options, ui));
    await timer(sim);
    expect([[...sim.node("pve1").db.guests.keys()], outcomes(sim)]).toEqual([["100"], ["skipped"]]);
  }));

test("a test that costs the node its power is cleaned up, and is given up after three attempts", () =>
  whileBooting(async (sim) => {
    for (let boots = 0; boots < 4; boots++) {
      await sim.crash("pve2");
      await sim.boot("pve2");
      await timer(sim);
    }
    expect([tracesOfClones(sim), starts(sim), outcomes(sim)]).toEqual([[], 3, ["skipped"]]);
  }));

test.each([true, false])(
  "the unit's last command deletes the clone after a kill (configuration left: %p)",
  (isLeft) =>
    whileBooting(async (sim) => {
      const node = sim.node("pve2");
      const command = node.units.get(TEST_UNIT)?.transient?.properties.get("ExecStopPost") ?? "";
      stopUnit(node, TEST_UNIT);
      if (!isLeft) node.write(node.db.guests.get("999999505")?.path ?? "", undefined);
      await sim.exec(node, node.system, command.split(" "));
      expect(tracesOfClones(sim)).toEqual([]);
    }),
);

test.each([
  ["sun 03:00 UTC", "2026-01-11T03:00Z"],
  ["mon 12:00 UTC", "2026-01-12T12:00Z"],
  ["*/15 UTC", "2026-01-05T12:15Z"],
  ["sat *-1..7 4:30 UTC", "2026-02-07T04:30Z"],
  ["monthly", "2026-02-01T00:00"],
])("after Monday, January 5 at noon, %p is next due at %s", (schedule, next) => {
  expect(nextRunMs(schedule, Date.UTC(2026, 0, 5, 12))).toBe(Date.parse(next));
});

test.each(["", "on", "0 3 * * 0", "2020-01-01"])("%p is no schedule for tests", (text) => {
  expect(TEST_FAILOVER.schema.safeParse(text).error?.message).toMatch(/does not repeat"|sun 03:00/);
});

test("the owner's guest with the VMID of a clone is no leftover", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("999999500");
    await sim.run("pve1", deleteLeftovers, { isService: true });
    expect(sim.runningOn("999999500")).toEqual(["pve1"]);
  }));

test("a test is logged with its reason, but is no event", () =>
  whenDue(async (sim) => {
    await timer(sim);
    expect(journalOf(sim).join("\n")).toMatch(/Started guest \d+ on pve2, because the setting test-failover/);
    expect(eventsOf(sim)).toEqual([]);
  }));

test("a clone is deleted although a restored /etc/pve knows nothing of its test", () =>
  whileBooting(async (sim) => {
    const node = sim.node("pve2");
    stopUnit(node, TEST_UNIT);
    for (const [id, { path }] of node.db.guests) if (id.length === 9) node.write(path, undefined);
    const tests = stateOf(sim);
    node.write(TESTS_STATE.path, tests && formatState(TESTS_STATE, { ...tests, testQueue: [] }));
    await timer(sim);
    expect(tracesOfClones(sim)).toEqual([]);
  }));
