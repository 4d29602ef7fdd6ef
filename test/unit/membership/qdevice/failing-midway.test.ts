import { describe, expect, test } from "bun:test";
import type { Cluster } from "../../../../src/cluster/cluster.ts";
import { diagnoseCluster } from "../../../../src/health/doctor.ts";
import type { Ui } from "../../../../src/host/ui.ts";
import { leaveCluster } from "../../../../src/membership/leave/leave.ts";
import { removeQdeviceHere } from "../../../../src/membership/qdevice/qdevice.ts";
import { recoverCluster } from "../../../../src/membership/recover/recover.ts";
import { HA_NOTE } from "../../../../src/pve/ha/disarm.ts";
import { LEAVE_STATE } from "../../../../src/state/records/leave.ts";
import { certifyQdevice } from "../../../sim/programs/qdevice.ts";
import { killAtEachChange, type Simulator, simulate } from "../../../sim/simulator.ts";
import { when } from "../simulated.ts";
import { codeOf, expectRefusal, prepareHosts, runUp, skipForecast, upWork } from "../up/simulated.ts";

// The QDevice or its daemon fails while a host joins or leaves.

const YES = { yes: true, dryRun: false, acceptRisks: [] };
const leave = (cluster: Cluster, ui: Ui) => leaveCluster(cluster, YES, ui);
const layout = (nodes: number, standalone = 0) => ({ nodes, standalone, qdevice: true, isProtected: false });

function prepare(sim: Simulator) {
  skipForecast(sim);
  const joins = prepareHosts(sim);
  certifyQdevice(sim);
  return joins;
}

function failQdeviceAt(sim: Simulator, command: RegExp): void {
  when(sim, command, () => Object.assign(sim, { qdeviceIsland: undefined }));
}

describe("a join", () => {
  test("that fails together with the QDevice is rolled back, and the two nodes have quorum again", () =>
    simulate(layout(2, 1), async (sim) => {
      prepare(sim).isCorosyncBlocked = true;
      failQdeviceAt(sim, /pvecm add/);
      expect(await codeOf(runUp(sim, "pve3", { joinTimeoutMs: 10_000 }))).toBe("E_JOIN_TIMEOUT");
      expect(sim.node("pve1").db.nodeNames).toEqual(["pve1", "pve2"]);
      expect(sim.node("pve1").isQuorate).toBe(true);
    }));

  test("fences no node if two nodes lose both the QDevice and the new host, and arms HA again", () =>
    simulate(layout(2, 1), async (sim) => {
      prepare(sim).isCorosyncBlocked = true;
      await sim.addGuest("100", { ha: true, disks: ["shared"] });
      await sim.wait(30_000);
      failQdeviceAt(sim, /pvecm add/);
      expect(await codeOf(runUp(sim, "pve3", { joinTimeoutMs: 120_000 }))).toBe("E_JOIN_TIMEOUT");
      expect(sim.logged(/the watchdog resets/)).toEqual([]);
      expect(sim.runningOn("100")).toEqual(["pve1"]);
      expect(sim.node("pve1").read(HA_NOTE)).toBeUndefined();
    }));

  test.each(["pve1", "pve2"])("is refused while %s alone lacks the QDevice's vote", (name) =>
    simulate(layout(2, 1), async (sim) => {
      prepare(sim);
      sim.node(name).stopService("corosync-qdevice");
      await expectRefusal(sim, "E_CLUSTER_NOT_WHOLE", () => runUp(sim, "pve3"));
    }),
  );

  test.each([
    [2, "9.2.11", ["HA is disarmed"]],
    [2, "8.4.21", ["!! HA may stay armed"]],
    [4, "8.4.21", []],
  ])("to %d nodes of version %s says in its plan what HA will do", (nodes, version, expected) =>
    simulate(layout(nodes, 1), async (sim) => {
      prepare(sim);
      sim.interceptors.push((line) =>
        line.includes("/nodes/pve2/version") ? { stdout: JSON.stringify({ version }) } : undefined,
      );
      await sim.addGuest("100", { ha: true, disks: ["shared"] });
      await runUp(sim, `pve${nodes + 1}`, { dryRun: true });
      const said = sim.output.flatMap((line) => /HA is disarmed|!! HA may stay armed/.exec(line)?.[0] ?? []);
      expect(said).toEqual(expected);
    }),
  );

  test("of two hosts at once ends with the QDevice voting for all four nodes", () =>
    simulate(layout(2, 2), async (sim) => {
      prepare(sim);
      await sim.addGuest("100", { ha: true, disks: ["shared"] });
      await Promise.all([runUp(sim, "pve3"), runUp(sim, "pve4")]);
      for (const node of sim.nodes) expect(node.votes).toEqual({ present: 5, expected: 5, device: true });
      expect(sim.node("pve1").read(HA_NOTE)).toBeUndefined();
    }));
});

test("leave ends with a quorate single node if the QDevice fails meanwhile, also after any kill", async () => {
  const kills = await killAtEachChange(layout(2), async (sim, interrupted) => {
    prepare(sim);
    failQdeviceAt(sim, /^pve2: systemctl start pve-cluster/);
    await interrupted("pve2", leave);
    await sim.wait(25_000);
    const [pve1, pve2] = [sim.node("pve1"), sim.node("pve2")];
    if (!pve2.isStandalone || pve2.read(LEAVE_STATE.path) !== undefined) await sim.run("pve2", leave);
    await sim.wait(10_000);
    expect(pve1.votes).toEqual({ present: 1, expected: 1, device: false });
    expect(pve1.db.files.get("/etc/pve/corosync.conf")).not.toContain("device");
  });
  expect(kills).toBeGreaterThan(30);
});

test("leave sets the QDevice aside even if that fails just after the node was removed", () =>
  simulate(layout(2), async (sim) => {
    prepare(sim);
    when(sim, /^pve1: sync/, () => Object.assign(sim, { qdeviceIsland: undefined }), /pvecm delnode/);
    await sim.run("pve2", leave);
    await sim.wait(10_000);
    expect(sim.logged(/pvecm expected 1/)).toHaveLength(1);
    expect(sim.node("pve1").votes).toEqual({ present: 1, expected: 1, device: false });
  }));

test("recover gives a single node quorum without its QDevice, which can then be removed", () =>
  simulate(layout(1), async (sim) => {
    prepare(sim);
    sim.qdeviceIsland = undefined;
    await sim.run("pve1", (cluster, ui) => recoverCluster(cluster, { ...YES, keep: undefined }, ui));
    expect(sim.output.join("\n")).toMatch(/without the QDevice\n.*run tailmox qdevice remove/s);
    await sim.run("pve1", (cluster, ui) => removeQdeviceHere(cluster, YES, ui));
    expect(sim.node("pve1").votes).toEqual({ present: 1, expected: 1, device: false });
  }));

test("doctor --fix starts corosync-qdevice together with corosync", () =>
  simulate(layout(2), async (sim) => {
    for (const service of ["corosync", "corosync-qdevice"]) sim.node("pve2").stopService(service);
    await sim.wait(15_000);
    await sim.run("pve1", async (cluster) => {
      const { findings = [] } = (await diagnoseCluster(cluster, 8_000)) ?? {};
      const pve2 = await cluster.node("pve2");
      await findings.find(({ id }) => id === "corosync-down")?.repair?.do(() => pve2);
    });
    expect(sim.node("pve2").votes).toEqual({ present: 3, expected: 3, device: true });
  }));

describe("a QDevice that is to be put back", () => {
  test("gets the right advice from doctor if the run was killed before it started the daemons", () =>
    simulate(layout(2, 2), async (sim) => {
      prepare(sim);
      await runUp(sim, "pve3");
      when(sim, /systemctl enable corosync-qdevice/, () => sim.node("pve4").crash());
      await sim.runUntilKilled("pve4", Number.POSITIVE_INFINITY, upWork(sim, { yes: true }));
      await sim.boot("pve4");
      const diagnosis = await sim.run("pve1", (cluster) => diagnoseCluster(cluster, 8_000));
      expect(diagnosis?.findings.find(({ id }) => id === "vote-silent")?.fix).toContain("run tailmox up");
      await runUp(sim, "pve1");
      for (const node of sim.nodes) expect(node.votes).toEqual({ present: 5, expected: 5, device: true });
    }));

  test("and does not respond is reported by an up that has nothing else to do", () =>
    simulate(layout(2, 1), async (sim) => {
      prepare(sim);
      await runUp(sim, "pve3");
      sim.qdeviceIsland = undefined;
      await sim.run("pve3", leave);
      await runUp(sim, "pve1");
      sim.output.length = 0;
      expect(await runUp(sim, "pve1")).toMatchObject({ outcome: "nothing to do" });
      expect(sim.output.join("\n")).toContain("cannot be put back, because TCP 5403");
    }));
});
