import { expect, test } from "bun:test";
import type { Cluster } from "../../../../src/cluster/cluster.ts";
import type { Ui } from "../../../../src/host/ui.ts";
import { type RemoveOptions, removeFromCluster } from "../../../../src/membership/remove/remove.ts";
import { AUTHKEY } from "../../../../src/pve/corosync/files.ts";
import type { ControlPlane } from "../../../../src/tailnet/api/server.ts";
import { killAtEachChange, type Simulator, simulate } from "../../../sim/simulator.ts";
import { failover } from "../../failover/on-simulator.ts";
import { addKeysAndNames, expectRefusal, KEYS } from "../simulated.ts";

const PAIR = {
  nodes: 2,
  primary: "pve1",
  storage: "thin",
  namedSites: { home: ["pve1"], parents: ["pve2"] },
} as const;
const SECRETS = [AUTHKEY, "/etc/pve/priv/authkey.key", "/etc/pve/pve-root-ca.pem"];

const lockOut =
  (node: string, options: Partial<RemoveOptions> = {}) =>
  (cluster: Cluster, ui: Ui) =>
    removeFromCluster(
      cluster,
      { node, stolen: true, yes: true, dryRun: false, acceptRisks: [], plane: undefined, ...options },
      ui,
    );

/** Returns what the thief gets. */
async function prepare(sim: Simulator): Promise<(string | undefined)[]> {
  addKeysAndNames(sim);
  for (const node of sim.nodes) await sim.exec(node, node.system, ["pvecm", "updatecerts"]);
  for (const node of sim.nodes) node.sync();
  return SECRETS.map((path) => sim.node("pve1").read(path));
}

/** It holds after a power failure at all sites, and while the stolen node runs. */
async function expectLockedOut(sim: Simulator, stolen: string, loot: readonly (string | undefined)[]) {
  const remaining = sim.nodes.filter(({ name }) => name !== stolen);
  for (const node of sim.nodes) node.crash();
  for (const node of sim.nodes) node.boot();
  await sim.wait(90_000);
  for (const node of remaining) {
    expect([node.canWrite, node.ring.length, node.db.nodeNames.includes(stolen)]).toEqual([
      true,
      remaining.length,
      false,
    ]);
    expect(SECRETS.map((path) => node.read(path)).filter((text) => !text || loot.includes(text))).toEqual([]);
    expect(node.read(KEYS)).toBe(remaining.map(({ id, name }) => `ssh-rsa KEY${id} root@${name}\n`).join(""));
  }
}

for (const [stolen, own] of [
  ["pve1", "pve2"],
  ["pve2", "pve1"],
] as const)
  for (const isOnline of [false, true])
    test(`${own} of two nodes locks ${stolen} out while that is ${isOnline ? "online" : "off"}`, () =>
      simulate(PAIR, async (sim) => {
        const loot = await prepare(sim);
        await sim.addGuest("100", { on: own, replicas: [stolen] });
        if (!isOnline) await sim.crash(stolen);
        expect(await sim.run(own, lockOut(stolen))).toMatchObject({ outcome: "removed" });
        expect(sim.runningOn("100")).toEqual([own]);
        await expectLockedOut(sim, stolen, loot);
      }));

test("the guests that were failed over from a stolen primary keep running", () =>
  simulate(PAIR, async (sim) => {
    const loot = await prepare(sim);
    await sim.addGuest("100", { replicas: ["pve2"] });
    await sim.crash("pve1");
    await sim.run("pve2", failover({ acceptRisks: ["alone"] }));
    await sim.run("pve2", lockOut("pve1"));
    expect(sim.runningOn("100")).toEqual(["pve2"]);
    await expectLockedOut(sim, "pve1", loot);
  }));

test("a node that is online with guests is only cut off, so that they can be failed over first", () =>
  simulate(PAIR, async (sim) => {
    const loot = await prepare(sim);
    await sim.addGuest("100", { replicas: ["pve2"] });
    expect(await sim.run("pve2", lockOut("pve1"))).toMatchObject({ outcome: "cut off" });
    expect([sim.node("pve2").ring.length, sim.node("pve2").read(KEYS)]).toEqual([
      1,
      "ssh-rsa KEY2 root@pve2\n",
    ]);
    // The owner deletes its device.
    await sim.partition("pve1");
    await sim.run("pve2", failover({ acceptRisks: ["alone", "alive"] }));
    await sim.run("pve2", lockOut("pve1"));
    expect(sim.runningOn("100")).toContain("pve2");
    await expectLockedOut(sim, "pve1", loot);
  }));

test("it lists what only the owner can do, and a dry run changes nothing", () =>
  simulate(PAIR, async (sim) => {
    await prepare(sim);
    const pve1 = sim.node("pve1");
    pve1.write(KEYS, `${pve1.read(KEYS)}ssh-ed25519 AAAA laptop\n`);
    for (const name of ["token.cfg", "storage/pbs.pw", "future.cfg"])
      pve1.write(`/etc/pve/priv/${name}`, "secret");
    pve1.write("/etc/pve/priv/shadow.cfg", "");
    await sim.crash("pve2");
    const codes = async (plane?: ControlPlane) =>
      (await sim.run("pve1", lockOut("pve2", { dryRun: true, plane }))).ownerSteps.map(({ code }) => code);
    const rest = [
      "tailnet-credentials",
      "root-password",
      "ssh-keys",
      "priv/future.cfg",
      "priv/storage",
      "priv/token.cfg",
      "guests",
    ];
    expect(await codes()).toEqual(["device", ...rest]);
    const devices = async () => [{ id: "2", name: "pve2", addresses: [sim.node("pve2").address] }];
    expect(await codes({ devices } as unknown as ControlPlane)).toEqual(rest);
    expect(pve1.read(AUTHKEY)).toBe("key");
  }));

test("a node that was removed earlier can still be locked out, but a mistyped name is refused", () =>
  simulate(PAIR, async (sim) => {
    const loot = await prepare(sim);
    await sim.crash("pve2");
    await sim.run("pve1", lockOut("pve2", { stolen: false }));
    expect(sim.output.join()).toContain("tailmox remove pve2 --stolen");
    await expectRefusal(sim, () => sim.run("pve1", lockOut("pve22")), /no node named pve22/);
    await sim.run("pve1", lockOut("pve2"));
    await expectLockedOut(sim, "pve2", loot);
  }));

test("nothing changes while a remaining node is off, or the stolen one could keep the QDevice's vote", async () => {
  await simulate({ nodes: 5 }, async (sim) => {
    for (const name of ["pve4", "pve5"]) await sim.crash(name);
    await expectRefusal(
      sim,
      () => sim.run("pve1", lockOut("pve5", { acceptRisks: ["away"] })),
      /pve4 cannot be given/,
    );
  });
  await simulate({ nodes: 2, qdevice: true }, (sim) =>
    expectRefusal(sim, () => sim.run("pve2", lockOut("pve1")), /may have no quorum/),
  );
});

test("nodes that an interrupted run and a reboot have parted are joined again", () =>
  simulate({}, async (sim) => {
    const loot = await prepare(sim);
    await sim.crash("pve3");
    sim.node("pve2").write(AUTHKEY, "half of the change");
    await sim.partition();
    expect(sim.node("pve1").isQuorate).toBe(false);
    await sim.run("pve1", lockOut("pve3"));
    await expectLockedOut(sim, "pve3", loot);
  }));

test.each([
  ["two nodes, the stolen primary online", PAIR, "pve1", "pve2"],
  ["three nodes", {}, "pve3", "pve1"],
] as const)("a second run finishes one that was killed: %s", async (_, layout, stolen, own) => {
  const kills = await killAtEachChange(layout, async (sim, interrupted) => {
    const loot = await prepare(sim);
    if (stolen === "pve3") await sim.crash(stolen);
    await interrupted(own, lockOut(stolen));
    await sim.wait(150_000);
    await sim.run(own, lockOut(stolen));
    await expectLockedOut(sim, stolen, loot);
  });
  expect(kills).toBeGreaterThan(1);
});
