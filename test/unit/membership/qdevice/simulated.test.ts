import { expect, test } from "bun:test";
import type { Cluster } from "../../../../src/cluster/cluster.ts";
import type { Ui } from "../../../../src/host/ui.ts";
import { removeQdeviceHere } from "../../../../src/membership/qdevice/qdevice.ts";
import { MASTER_CONF } from "../../../sim/database.ts";
import { failEachCommand } from "../../../sim/fail-each.ts";
import { killAtEachChange, simulate } from "../../../sim/simulator.ts";
import { confirmsAfter, expectInOrder, expectRefusal, when } from "../simulated.ts";

const PAIR = { nodes: 2, qdevice: true };
const remove =
  (yes = true) =>
  (cluster: Cluster, ui: Ui) =>
    removeQdeviceHere(cluster, { yes, dryRun: false }, ui);

test("the QDevice leaves corosync.conf before its daemons stop, while HA is disarmed", () =>
  simulate(PAIR, async (sim) => {
    await sim.addGuest("100", { ha: true, disks: ["shared"] });
    await sim.run("pve2", remove());
    expectInOrder(sim.log, [
      /^pve1: systemd-run .*join-lock/,
      /^pve2: tar /,
      /disarm-ha/,
      /write \/etc\/pve\/corosync\.conf/,
      /^pve1: sync/,
      /^pve1: systemctl disable --now corosync-qdevice/,
      / arm-ha/,
    ]);
  }));

test("a removal that is killed after any change is finished by a second run", async () => {
  const kills = await killAtEachChange(PAIR, async (sim, interrupted) => {
    for (const node of sim.nodes) node.write("/etc/corosync/qdevice/net/key", "");
    await interrupted("pve1", remove());
    await sim.run("pve1", remove());
    expect(sim.node("pve1").read(MASTER_CONF)).not.toContain("device");
    expect(sim.nodes.flatMap((node) => node.find("/etc/corosync/qdevice"))).toEqual([]);
  });
  expect(kills).toBeGreaterThan(15);
});

test("the QDevice stays while a node is offline, because its vote then keeps the quorum", () =>
  simulate(PAIR, async (sim) => {
    await sim.crash("pve2");
    await expectRefusal(sim, () => sim.run("pve1", remove()), /pve2 is offline/);
  }));

test("the QDevice stays if a node has failed while the plan waited for consent", () =>
  simulate(PAIR, async (sim) => {
    const ask = confirmsAfter(() => sim.crash("pve2"));
    await expectRefusal(sim, () => sim.run("pve1", remove(false), { ask }), /pve2 is offline/);
    expect(sim.node("pve1").isQuorate).toBe(true);
  }));

test("the QDevice stays if a node fails while HA is being disarmed", () =>
  simulate(PAIR, async (sim) => {
    await sim.addGuest("100", { ha: true, disks: ["shared"] });
    when(sim, /disarm-ha/, () => sim.node("pve2").crash());
    expect(await sim.run("pve1", remove()).catch((error) => error.message)).toMatch(/pve2 is offline/);
    expect(sim.node("pve1").isQuorate).toBe(true);
  }));

test("whichever command fails, a removal keeps the quorum and finishes", () =>
  failEachCommand(PAIR, async (sim, disturbed) => {
    for (const node of sim.nodes) node.write("/etc/corosync/qdevice/net/key", "");
    const run = () => sim.run("pve1", remove());
    const isDone = await disturbed(run);
    expect(sim.node("pve2").canWrite).toBe(true);
    if (!isDone) await run();
    expect(sim.node("pve1").read(MASTER_CONF)).not.toContain("device");
    expect(sim.nodes.flatMap((node) => node.find("/etc/corosync/qdevice"))).toEqual([]);
  }));
