import { expect, test } from "bun:test";
import { type Cluster, openCluster } from "../../../src/cluster/cluster.ts";
import { repairCluster } from "../../../src/health/doctor.ts";
import { clock, useClock } from "../../../src/host/clock.ts";
import { openGate } from "../../../src/host/gate.ts";
import { openHost } from "../../../src/host/host.ts";
import { noJournal } from "../../../src/host/log.ts";
import { HA_RESOURCES } from "../../../src/pve/ha/resources.ts";
import { type Answers, fakeHost } from "../fake-host.ts";
import { clusterOf } from "./cluster-of.ts";

const step = { update() {}, ok() {}, warn() {}, absent() {}, pause() {} };
const progress = { step: () => step, phase: () => step, note() {}, visit() {}, plan() {} };
const ui = { progress, journal: noJournal, ask: undefined };
const CONSENT = { withinMs: 1_000, yes: true, dryRun: false };

/** A cluster in which corosync on pve2 is in this state until something is changed there. */
function withCorosync(state: string, files: Record<string, string> = {}, answers: Answers = {}) {
  const here = fakeHost(files, answers);
  const pve2 = fakeHost({}, { "uname -r": "6.17.2-1-pve", "corosync-quorumtool": "" });
  const host = openHost(here.transport, openGate(noJournal), noJournal);
  const shells = new Map([
    ["pve1", host],
    ["pve2", host.other({ ...pve2.transport, name: "pve2" })],
  ]);
  const units = new Map([["corosync", state]]);
  const cluster: Cluster = {
    ...openCluster(host),
    inspect: async () => ({ facts: clusterOf(pve2.changes.length > 0 ? {} : { pve2: { units } }), shells }),
  };
  return { cluster, changes: pve2.changes };
}

test("--fix repairs the affected node, and reports a new diagnosis", async () => {
  const { cluster, changes } = withCorosync("failed");
  expect(await repairCluster(cluster, CONSENT, ui)).toMatchObject({
    outcome: "fixed",
    fixed: ["pve2: start corosync"],
    diagnosis: { findings: [] },
    isHealthy: true,
  });
  expect(changes).toEqual(["run systemctl reset-failed corosync", "run systemctl restart corosync"]);
});

test("--fix changes nothing in a dry run, or without consent", async () => {
  const { cluster, changes } = withCorosync("failed");
  expect((await repairCluster(cluster, { ...CONSENT, dryRun: true }, ui)).outcome).toBe("dry run");
  const unasked = repairCluster(cluster, { ...CONSENT, yes: false }, ui);
  await expect(unasked).rejects.toMatchObject({ code: "E_NOT_AGREED" });
  expect(changes).toEqual([]);
});

test("--fix does not start a corosync that recover has masked", async () => {
  const { cluster, changes } = withCorosync("masked");
  expect(await repairCluster(cluster, CONSENT, ui)).toMatchObject({
    outcome: "nothing to do",
    isHealthy: false,
  });
  expect(changes).toEqual([]);
});

test("--fix leaves corosync alone if HA is in use and cannot be disarmed", async () => {
  const answers = { "ha-manager status": { exitCode: null, stderr: "", timedOut: true } };
  const { cluster, changes } = withCorosync("failed", { [HA_RESOURCES]: "vm: 100\n" }, answers);
  await expect(repairCluster(cluster, CONSENT, ui)).rejects.toMatchObject({ code: "E_COMMAND_TIMEOUT" });
  expect(changes).toEqual([]);
});

type Differences = Parameters<typeof clusterOf>[0];
const DOWN = { pve2: { units: new Map([["corosync", "failed"]]) } };
const EXPIRED = { pve3: { certificateDays: -1 } };
const ADVICE = { pve3: { packages: new Map([["pve-manager", "8.4.1"]]) } };

test.each<[string, boolean, Differences[]]>([
  ["only advice remains", true, [{ ...DOWN, ...ADVICE }, ADVICE]],
  ["the repair takes a moment to show", true, [DOWN, DOWN, {}]],
  ["the repair has no effect", false, [DOWN]],
  ["a finding without a repair remains", false, [{ ...DOWN, ...EXPIRED }, EXPIRED]],
  ["the repaired node no longer answers in time", false, [DOWN, { pve2: { silent: "late" } }]],
])("if %s, --fix reports success: %p", async (_, isHealthy, states) => {
  const { cluster } = withCorosync("failed");
  const inspect: Cluster["inspect"] = async (options) => ({
    shells: (await cluster.inspect(options))?.shells ?? new Map(),
    facts: clusterOf((states.length > 1 ? states.shift() : states[0]) ?? {}),
  });
  let nowMs = 0;
  const sleep = async (ms: number) => {
    nowMs += ms;
  };
  const restore = useClock({ ...clock, monotonic: () => nowMs, sleep });
  const repaired = await repairCluster({ ...cluster, inspect }, CONSENT, ui).finally(restore);
  expect(repaired).toMatchObject({ outcome: "fixed", isHealthy });
});

test("a dry run reports success only if its plan covers every problem", async () => {
  const { cluster } = withCorosync("failed");
  const dryRun = async (different: Differences) => {
    const inspect = async () => ({ facts: clusterOf(different), shells: new Map() });
    return (await repairCluster({ ...cluster, inspect }, { ...CONSENT, dryRun: true }, ui)).isHealthy;
  };
  expect([await dryRun(DOWN), await dryRun({ ...DOWN, ...EXPIRED })]).toEqual([true, false]);
});
