import { expect, test } from "bun:test";
import type { Cluster } from "../../../../src/cluster/cluster.ts";
import type { Ui } from "../../../../src/host/ui.ts";
import { leaveCluster } from "../../../../src/membership/leave/leave.ts";
import { typeCommand } from "../../../released/command-line.ts";
import { byHand, MINUTE, TWO_SITES } from "../../../released/pool-stories.ts";
import { plugsOf } from "../../../sim/guest-network.ts";
import { type Layout, type Simulator, simulate } from "../../../sim/simulator.ts";
import { addKeysAndNames } from "../simulated.ts";

const LAYOUT: Layout = { ...TWO_SITES, qdevice: false, namedSites: { home: ["pve1"], parents: ["pve2"] } };

const leave = (cluster: Cluster, ui: Ui) =>
  leaveCluster(cluster, { yes: true, dryRun: false, acceptRisks: [] }, ui);

const configOf = (sim: Simulator) => sim.node("pve2").read("/etc/pve/nodes/pve2/qemu-server/100.conf") ?? "";

async function succeed(sim: Simulator, line: string): Promise<void> {
  expect(await typeCommand(sim, "pve2", `${line} --yes`)).toMatchObject({ json: { ok: true }, exitCode: 0 });
}

/** Home is gone for good, and its guest runs on pve2 with a snapshot from there. */
async function loseHome(sim: Simulator): Promise<void> {
  addKeysAndNames(sim);
  await sim.addGuest("100", { replicas: ["pve2"], address: "192.168.1.50" });
  await sim.enableNetwork();
  await sim.crash("pve1");
  await sim.wait(3 * MINUTE);
  await succeed(sim, "failover pve1 --accept-risk node-is-off");
  await byHand(sim, "pve2", "qm snapshot 100 offsite");
  expect(configOf(sim).match(/bridge=tmx1/g)).toHaveLength(2);
}

async function becomeLastNode(sim: Simulator): Promise<void> {
  await loseHome(sim);
  await succeed(sim, "remove pve1 --accept-risk node-is-off");
  await sim.wait(2 * MINUTE);
}

async function expectStarts(sim: Simulator): Promise<void> {
  expect(configOf(sim)).not.toContain("tmx");
  for (const line of ["qm stop 100", "qm start 100"]) await byHand(sim, "pve2", line);
  expect(plugsOf(sim, "100")).toEqual(["pve2:vmbr0"]);
}

test("an offsite guest starts on the LAN of the last node after that has left", () =>
  simulate(LAYOUT, async (sim) => {
    await becomeLastNode(sim);
    await sim.run("pve2", leave);
    expect(sim.output.join("\n")).toContain("It has no network until you run: qm reboot 100");
    expect(configOf(sim)).not.toContain("link_down");
    await expectStarts(sim);
  }));

test("it starts disconnected if that LAN has the subnet of its home", () =>
  simulate({ ...LAYOUT, equalSubnets: true }, async (sim) => {
    await becomeLastNode(sim);
    await sim.run("pve2", leave);
    expect(sim.output.join("\n")).toContain("net0 of guest 100 stays disconnected");
    expect(configOf(sim).match(/bridge=vmbr0,link_down=1/g)).toHaveLength(2);
    await expectStarts(sim);
  }));

test("it also starts after a leave that was interrupted while /etc/pve was not mounted", () =>
  simulate(LAYOUT, async (sim) => {
    await becomeLastNode(sim);
    for (let changes = 1; sim.node("pve2").isMounted; changes++)
      await sim.runUntilKilled("pve2", changes, leave);
    await sim.run("pve2", leave);
    await expectStarts(sim);
  }));

test("undo gives a bridge to a guest that a standalone host still has on an isolated one", () =>
  simulate({ nodes: 0, standalone: 2, storage: "thin" }, async (sim) => {
    await sim.addGuest("100", {
      on: "pve2",
      running: false,
      config: "net0: virtio=BC:24:11:00:01:00,bridge=tmx2\n",
    });
    await succeed(sim, "undo");
    expect(configOf(sim)).toContain("bridge=vmbr0,link_down=1");
    await byHand(sim, "pve2", "qm start 100");
    expect(sim.runningOn("100")).toEqual(["pve2"]);
  }));
