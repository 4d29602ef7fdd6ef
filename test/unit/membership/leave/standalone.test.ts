import { describe, expect, test } from "bun:test";
import type { Cluster } from "../../../../src/cluster/cluster.ts";
import { DATABASE } from "../../../../src/host/pve-database.ts";
import type { Ui } from "../../../../src/host/ui.ts";
import { leaveCluster } from "../../../../src/membership/leave/leave.ts";
import { HA_NOTE } from "../../../../src/pve/ha/disarm.ts";
import { LEAVE_STATE } from "../../../../src/state/records/leave.ts";
import { failEachCommand } from "../../../sim/fail-each.ts";
import { killAtEachChange, type Simulator, simulate } from "../../../sim/simulator.ts";
import { addKeysAndNames, expectInOrder, expectRefusal, KEYS, when } from "../simulated.ts";

// In these tests the last node leaves. It has guest 300, and pve1 has guest 100.

const leave =
  (...acceptRisks: readonly "alone"[]) =>
  (cluster: Cluster, ui: Ui) =>
    leaveCluster(cluster, { yes: true, dryRun: false, acceptRisks }, ui);

const AUTHORITY = "/etc/pve/pve-root-ca.pem";
const SWAP = /: mv .*config\.db\.own/;
const lastOf = (sim: Simulator) => sim.node(`pve${sim.nodes.length}`);

async function prepare(sim: Simulator, ha = false): Promise<void> {
  const { name } = lastOf(sim);
  addKeysAndNames(sim);
  sim.node("pve1").write(AUTHORITY, "the cluster's");
  if (name !== "pve1") await sim.addGuest("100", { ha, disks: ["shared"] });
  await sim.addGuest("300", { on: name, ha, replicas: name === "pve1" ? [] : ["pve1"] });
  sim.log.length = 0;
}

function expectStandalone(sim: Simulator): void {
  const host = lastOf(sim);
  expect([host.isStandalone, host.canWrite, [...host.stopped]]).toEqual([true, true, ["corosync"]]);
  expect([...host.db.guests.keys()]).toEqual(["300"]);
  expect(sim.runningOn("300")).toEqual([host.name]);
  expect(host.find("/etc/corosync")).toEqual([]);
  expect(host.find("/etc/pve/ha")).toEqual([]);
  expect(host.read(AUTHORITY)).toStartWith("key ");
  expect(host.read(KEYS)).toBe(`${host.read("/root/.ssh/id_rsa.pub")}`);
  expect(host.read("/etc/hosts")?.match(/pve\d$/gm)).toEqual([host.name]);
  expect(host.read(LEAVE_STATE.path)).toBeUndefined();
}

function expectForgotten(sim: Simulator): void {
  const remaining = sim.nodes.slice(0, -1);
  for (const node of remaining) {
    expect([node.canWrite, node.db.nodeNames]).toEqual([true, remaining.map(({ name }) => name)]);
    expect([...node.db.guests.keys()]).toEqual(["100"]);
    expect(sim.runningOn("100")).toEqual(["pve1"]);
    expect([node.read(KEYS), node.read("/etc/hosts")].join()).not.toContain(lastOf(sim).name);
    expect(node.read(HA_NOTE)).toBeUndefined();
  }
  expect(sim.logged(/watchdog|HA recovers/)).toEqual([]);
}

test("a node leaves in an order that keeps both sides working", () =>
  simulate({}, async (sim) => {
    await prepare(sim, true);
    expect(await sim.run("pve3", leave())).toMatchObject({ outcome: "left", forgottenBy: "pve1" });
    expectInOrder(sim.log, [
      /^pve1: systemd-run .*join-lock/,
      /^pve3: write .*digests/,
      /^pve3: write .*leaving\.json/,
      /^pve1: write \/etc\/pve\/ha\/resources\.cfg/,
      /^pve1: .*pvesr delete/,
      /^pve1: .*disarm-ha/,
      /^pve3: systemctl stop --no-block pve-ha-lrm/,
      /^pve3: systemctl stop pve-cluster corosync/,
      /^pve3: sync .*config\.db\.own/,
      SWAP,
      /^pve3: rm .*authkey/,
      /^pve3: sync --file-system \/etc\/corosync/,
      /^pve3: systemctl start pve-cluster/,
      /^pve1: pvecm delnode pve3/,
      /^pve2: sync/,
      /^pve1: .* arm-ha/,
      /^pve3: pvecm updatecerts/,
      /^pve1: rm .*\/etc\/pve\/nodes\/pve3/,
      /^pve1: .*authorized_keys$/,
      /^pve3: remove .*leaving\.json/,
    ]);
    expectStandalone(sim);
    expectForgotten(sim);
    await expectRefusal(sim, () => sim.run("pve3", leave()), /pve3 is not in a cluster/);
  }));

describe.each([
  { nodes: 1, ha: false },
  { nodes: 2, ha: true },
  { nodes: 3, ha: true },
])("with $nodes nodes, a second run finishes a leave", ({ nodes, ha }) => {
  test.each(["a kill", "a power failure"])("after %s at any change", async (fault) => {
    const kills = await killAtEachChange({ nodes, isProtected: false }, async (sim, interrupted) => {
      const host = lastOf(sim);
      await prepare(sim, ha);
      await interrupted(host.name, leave());
      if (fault === "a power failure") {
        await sim.crash(host.name);
        await sim.boot(host.name);
      }
      if (!host.isStandalone || host.read(LEAVE_STATE.path) !== undefined) await sim.run(host.name, leave());
      await sim.wait(20_000);
      expectStandalone(sim);
      expectForgotten(sim);
    });
    expect(kills).toBeGreaterThan(40);
  });
});

test.each(["sqlite3 -bail", "mv .*config.db.own", "rm .*authkey", "systemctl start pve-cluster$"])(
  "a node on which %s fails stays in the cluster, and can leave later",
  (command) =>
    simulate({}, async (sim) => {
      await prepare(sim, true);
      let isBroken = true;
      sim.interceptors.push((line) =>
        isBroken && line.match(`^pve3: ${command}`) ? { exitCode: 1 } : undefined,
      );
      expect(await sim.run("pve3", leave()).catch((error) => error.message)).toMatch(/still a cluster node/);
      await sim.wait(20_000);
      const host = lastOf(sim);
      expect([host.ring.length, host.canWrite, [...host.stopped]]).toEqual([3, true, []]);
      expect(host.read(HA_NOTE)).toBeUndefined();
      isBroken = false;
      await sim.run("pve3", leave());
      expectStandalone(sim);
      expectForgotten(sim);
    }),
);

test.each([
  ["the backup fails", /^pve3: pve-database\.sh .* copy .*backups/, { exitCode: 1 }],
  ["HA cannot be disarmed", /disarm-ha/, { exitCode: 1 }],
  ["its HA services do not stop", /^pve3: systemctl stop --no-block pve-ha-lrm/, {}],
])("corosync is not stopped if %s", (_, command, result) =>
  simulate({}, async (sim) => {
    await prepare(sim, true);
    sim.interceptors.push((line) => (command.test(line) ? result : undefined));
    expect(await sim.run("pve3", leave()).catch((error) => error)).toBeInstanceOf(Error);
    expect(sim.logged(/systemctl (stop|kill) .*corosync/)).toEqual([]);
  }),
);

test("a new database that lacks a file is not used", () =>
  simulate({}, async (sim) => {
    await prepare(sim);
    const [host, path] = [lastOf(sim), `${DATABASE}.own`];
    const damage = () => host.write(path, host.read(path)?.replace(/,\["[^"]*300\.conf","[^"]*"\]/, ""));
    when(sim, /integrity_check/, damage);
    expect(await sim.run("pve3", leave()).catch((error) => error.likely)).toMatch(
      /checking the new database/,
    );
    expect(sim.logged(SWAP)).toEqual([]);
  }));

test("if the contact fails while the node becomes standalone, a second run finishes once it is back", () =>
  simulate({ nodes: 4 }, async (sim) => {
    await prepare(sim);
    when(sim, SWAP, () => sim.node("pve1").crash());
    expect(await sim.run("pve4", leave()).catch((error) => error)).toBeInstanceOf(Error);
    await sim.boot("pve1");
    await sim.run("pve4", leave());
    expectStandalone(sim);
    expectForgotten(sim);
  }));

test("without contact, the node becomes standalone and changes nothing on the others", () =>
  simulate({}, async (sim) => {
    await prepare(sim);
    await sim.partition("pve3");
    expect(await sim.run("pve3", leave("alone"))).toMatchObject({ outcome: "left", forgottenBy: null });
    await sim.partition();
    expectStandalone(sim);
    expect(sim.logged(/^pve[12]/)).toEqual([]);
    expect(sim.output.join("\n")).toContain("run tailmox remove pve3");
  }));

test("whichever command fails, a leave finishes and both sides keep their guests", () =>
  failEachCommand(
    { nodes: 2, isProtected: false },
    async (sim, disturbed) => {
      const host = lastOf(sim);
      await prepare(sim, true);
      const run = () => sim.run(host.name, leave());
      if (!(await disturbed(run))) {
        await sim.wait(20_000);
        if (!host.isStandalone || host.read(LEAVE_STATE.path) !== undefined) await run();
      }
      await sim.wait(20_000);
      expectStandalone(sim);
      // HA is armed by now, so a note that could not be deleted does no harm.
      expect(sim.logged(/arm-ha( freeze)?$/).at(-1)).toEndWith(" arm-ha");
      sim.node("pve1").write(HA_NOTE, undefined);
      if (!sim.warned.includes("hosts file")) expectForgotten(sim);
    },
    // The HA services may be masked.
    { except: /systemctl start pve-ha-lrm/ },
  ));
