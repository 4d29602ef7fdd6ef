import { expect, test } from "bun:test";
import { repairCluster } from "../../../src/health/doctor.ts";
import { openGate } from "../../../src/host/gate.ts";
import { openHost } from "../../../src/host/host.ts";
import { noJournal } from "../../../src/host/log.ts";
import { type Cluster, openCluster } from "../../../src/pve/cluster.ts";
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
  const pve2 = fakeHost({}, { "corosync-quorumtool": "" });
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
  expect((await repairCluster(cluster, CONSENT, ui)).outcome).toBe("nothing to do");
  expect(changes).toEqual([]);
});

test("--fix leaves corosync alone if HA is in use and cannot be disarmed", async () => {
  const answers = { "ha-manager status": { exitCode: null, stderr: "", timedOut: true } };
  const { cluster, changes } = withCorosync("failed", { [HA_RESOURCES]: "vm: 100\n" }, answers);
  await expect(repairCluster(cluster, CONSENT, ui)).rejects.toMatchObject({ code: "E_COMMAND_TIMEOUT" });
  expect(changes).toEqual([]);
});
