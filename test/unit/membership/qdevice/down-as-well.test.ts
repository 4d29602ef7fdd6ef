import { expect, test } from "bun:test";
import type { Cluster } from "../../../../src/cluster/cluster.ts";
import type { Ui } from "../../../../src/host/ui.ts";
import { recoverCluster } from "../../../../src/membership/recover/recover.ts";
import { removeFromCluster } from "../../../../src/membership/remove/remove.ts";
import { killAtEachChange, type Simulator, simulate } from "../../../sim/simulator.ts";
import { failover } from "../../failover/on-simulator.ts";

const PAIR = { nodes: 2, qdevice: true };
const CONFIRMED = { yes: true, dryRun: false, acceptRisks: ["alone"] } as const;
const recover = (cluster: Cluster, ui: Ui) => recoverCluster(cluster, { ...CONFIRMED, keep: undefined }, ui);
const remove = (cluster: Cluster, ui: Ui) =>
  removeFromCluster(cluster, { ...CONFIRMED, node: "pve1", plane: undefined }, ui);

async function loseBoth(sim: Simulator): Promise<void> {
  sim.qdeviceIsland = undefined;
  await sim.crash("pve1");
}

test("a failover works while the QDevice is down, and its vote counts again when the other node returns", () =>
  simulate(PAIR, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    await loseBoth(sim);
    await sim.run("pve2", failover({ acceptRisks: ["alone"] }));
    expect(sim.runningOn("100")).toEqual(["pve2"]);
    expect(sim.output.join("\n")).toContain("If only this site has lost its internet connection");
    await sim.boot("pve1");
    expect(sim.node("pve2").votes).toEqual({ present: 2, expected: 3, device: true });
    sim.qdeviceIsland = 0;
    expect(sim.node("pve2").votes.present).toBe(3);
  }));

test("after any kill, a second recover restores quorum, and the vote counts again when the QDevice returns", async () => {
  const kills = await killAtEachChange(PAIR, async (sim, interrupted) => {
    const pve2 = sim.node("pve2");
    await loseBoth(sim);
    await interrupted("pve2", recover);
    if (!pve2.isQuorate) await sim.run("pve2", recover);
    expect(pve2.isQuorate).toBe(true);
    sim.qdeviceIsland = 0;
    await sim.wait(10_000);
    expect(pve2.votes).toEqual({ present: 2, expected: 3, device: true });
  });
  expect(kills).toBeGreaterThan(4);
});

test("a QDevice that responds is never ignored, because it may be voting for the other node", () =>
  simulate(PAIR, async (sim) => {
    await sim.partition("pve2");
    sim.interceptors.push((line) => (line.includes("try-connect.pl") ? {} : undefined));
    await expect(sim.run("pve2", recover)).rejects.toThrow(/responds, but gives pve2 no vote/);
    expect(sim.nodes.map(({ isQuorate }) => isQuorate)).toEqual([true, false]);
  }));

test("a node whose corosync-qdevice has stopped gets quorum from the QDevice", () =>
  simulate(PAIR, async (sim) => {
    sim.node("pve2").stopService("corosync-qdevice");
    await sim.crash("pve1");
    await sim.run("pve2", recover);
    expect(sim.node("pve2").votes).toEqual({ present: 2, expected: 3, device: true });
  }));

test("remove points to recover, and then ends with a quorate single node, whichever change it is killed at", async () => {
  const kills = await killAtEachChange(PAIR, async (sim, interrupted) => {
    const pve2 = sim.node("pve2");
    await loseBoth(sim);
    await expect(sim.run("pve2", remove)).rejects.toMatchObject({
      fix: expect.stringContaining("tailmox recover"),
    });
    await sim.run("pve2", recover);
    await interrupted("pve2", remove);
    if (pve2.list("/etc/pve/nodes").includes("pve1")) await sim.run("pve2", remove);
    await sim.wait(10_000);
    expect(pve2.votes).toEqual({ present: 1, expected: 1, device: false });
    expect(pve2.db.files.get("/etc/pve/corosync.conf")).not.toContain("device");
  });
  expect(kills).toBeGreaterThan(15);
});
