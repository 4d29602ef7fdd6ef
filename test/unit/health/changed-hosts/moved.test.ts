/** A node that returns behind another router and under another public address may have been stolen. */

import { expect } from "bun:test";
import type { Cluster } from "../../../../src/cluster/cluster.ts";
import { obstacleOf } from "../../../../src/errors.ts";
import { NODE_LOCATIONS_STATE } from "../../../../src/state/records/node-locations.ts";
import { readStatus } from "../../../../src/status/overview.ts";
import { driver } from "../../../../src/storage/disks.ts";
import { connectTo } from "../../../sim/programs/host-networks.ts";
import { pathsOf } from "../../../sim/programs/paths.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { type Site, siteOf } from "../../../sim/world.ts";
import { failover } from "../../failover/on-simulator.ts";
import { migration } from "../../migrate/simulated.ts";
import { alerts, idsOf, mark, only, PAIR, settle, story, timer } from "./homes.ts";

const NEW_ROUTER = { gatewayMac: "3c:a6:2f:00:00:01" };
const NEW_ADDRESS = { publicAddress: "198.51.100.7" };

/** The thief has the same subnet, so that the host needs no change. */
const elsewhere = (sim: Simulator, name: string) => siteOf(7, sim.node(name).site.prefix);

async function prepare(sim: Simulator): Promise<void> {
  await sim.addGuest("100", { replicas: ["pve2"], schedule: "*/15" });
  await settle(sim);
}

function change(sim: Simulator, name: string, changes: Partial<Site>): void {
  connectTo(sim.node(name), { ...sim.node(name).site, ...changes });
}

/** The other node's timer runs during the journey, unless `minutes` is 0. */
async function carry(sim: Simulator, name: string, changes: Partial<Site>, minutes = 10): Promise<void> {
  sim.node(name).sync();
  await sim.crash(name);
  await pass(sim, minutes);
  change(sim, name, changes);
  await sim.boot(name);
}

async function pass(sim: Simulator, minutes: number, ...timers: readonly string[]): Promise<void> {
  for (let left = minutes; left > 0; left -= 5) {
    sim.clock.leap(4);
    await sim.wait(70_000);
    await sim.applySettings(...timers);
    await sim.wait(5_000);
  }
}

/** Whether a write of now is on the node after the next syncs. */
async function receives(sim: Simulator, name: string, ...timers: readonly string[]): Promise<boolean> {
  const [write] = sim.write("100");
  await pass(sim, 45, ...timers);
  return sim.whereIs(write).some((place) => place.startsWith(`${name}:`));
}

async function stateOfGuest(sim: Simulator) {
  const status = await sim.run("pve1", (cluster) => readStatus(cluster, 8_000));
  return JSON.stringify(status).match(/"guest":"100".*?"level":"(\w+)"/)?.[1];
}

for (const storage of ["zfs", "thin"] as const) {
  const it = (title: string, body: (sim: Simulator) => Promise<void>) =>
    story(`${title} (${storage})`, { ...PAIR, storage }, (sim) => prepare(sim).then(() => body(sim)));

  it("a node at another location gets no data until the owner follows the alert", async (sim) => {
    expect(await stateOfGuest(sim)).toBe("good");
    await carry(sim, "pve2", elsewhere(sim, "pve2"));
    expect(await receives(sim, "pve2")).toBe(false);
    await pass(sim, 30);
    expect(await stateOfGuest(sim)).toBe("danger");
    const { why, fix } = only(await alerts(sim), "node-moved");
    expect(why).toMatch(
      /02:00:00:00:00:07 .*203\.0\.113\.7, instead of .*02:00:00:00:00:02 .*203\.0\.113\.2/,
    );
    expect(fix).toMatch(/tailmox back pve2\..*tailmox remove pve2 --stolen/);
    await expect(sim.run("pve1", (cluster) => migration(cluster, { target: "pve2" }))).rejects.toMatchObject({
      code: "E_NODE_MOVED",
    });
    const sync = async (cluster: Cluster) => {
      const [job] = await cluster.replication.jobs("100");
      await driver.sync(cluster, cluster.here, job?.id ?? "");
    };
    await expect(sim.run("pve1", sync)).rejects.toMatchObject({ code: "E_NODE_MOVED" });
    await sim.run("pve1", mark("away", "pve2"));
    expect(await receives(sim, "pve2")).toBe(false);
    await sim.run("pve1", mark("back", "pve2"));
    expect([await receives(sim, "pve2"), idsOf(await alerts(sim))]).toEqual([true, []]);
  });

  it("the sender decides, also if the node hides its address and runs no timer", async (sim) => {
    const former = JSON.stringify({ Addrs: ["203.0.113.2:41641"], TailscaleIPs: [sim.node("pve2").address] });
    await carry(sim, "pve2", elsewhere(sim, "pve2"));
    const stdout = `{"Version":"1.102.3","BackendState":"Running","Self":${former}}`;
    sim.interceptors.push((line) => (line === "pve2: tailscale status --json" ? { stdout } : undefined));
    expect(await receives(sim, "pve2", "pve1")).toBe(false);
    expect(idsOf(await alerts(sim))).toContain("node-moved");
  });

  it("no sync comes first, even if no timer has seen the node's absence", async (sim) => {
    const [write] = sim.write("100");
    await carry(sim, "pve2", elsewhere(sim, "pve2"), 0);
    pathsOf(sim).relayed.add("pve2");
    sim.clock.leap(30);
    await sim.wait(180_000);
    expect(sim.whereIs(write).join()).not.toContain("pve2:");
  });

  it("a stolen primary gets nothing of the guests that were failed over", async (sim) => {
    await sim.crash("pve1");
    await sim.run("pve2", failover({ node: "pve1", acceptRisks: ["alone"] }));
    change(sim, "pve1", elsewhere(sim, "pve1"));
    await sim.boot("pve1");
    await sim.wait(120_000);
    expect([await receives(sim, "pve1"), sim.runningOn("100")]).toEqual([false, ["pve2"]]);
    expect(only(await alerts(sim, "pve2"), "node-moved").members).toEqual(["pve1"]);
    await sim.run("pve2", mark("back", "pve1"));
    expect(await receives(sim, "pve1")).toBe(true);
  });

  it("a primary that has moved is reported, and the other node still gets its data", async (sim) => {
    await carry(sim, "pve1", elsewhere(sim, "pve1"));
    await sim.wait(120_000);
    expect(await receives(sim, "pve2")).toBe(true);
    expect(only(await alerts(sim), "node-moved").members).toEqual(["pve1"]);
  });

  it("a new router, a new address, and both while the node runs stop nothing", async (sim) => {
    await carry(sim, "pve2", NEW_ROUTER);
    expect(await receives(sim, "pve2")).toBe(true);
    await carry(sim, "pve2", NEW_ADDRESS);
    expect(await receives(sim, "pve2")).toBe(true);
    change(sim, "pve2", { gatewayMac: "3c:a6:2f:00:00:02", publicAddress: "198.51.100.8" });
    await timer(sim);
    await carry(sim, "pve2", { publicAddress: "198.51.100.9" });
    expect([await receives(sim, "pve2"), idsOf(await alerts(sim))]).toEqual([true, []]);
  });
}

for (const when of ["before its return", "at once", "later"])
  story(`moving house with away, and back ${when}, holds nothing`, PAIR, async (sim) => {
    await prepare(sim);
    await sim.run("pve1", mark("away", "pve2"));
    await sim.crash("pve2");
    if (when === "before its return") await sim.run("pve1", mark("back", "pve2"));
    change(sim, "pve2", elsewhere(sim, "pve2"));
    await sim.boot("pve2");
    if (when === "later") expect(await receives(sim, "pve2")).toBe(true);
    await sim.run("pve1", mark("back", "pve2"));
    expect([await receives(sim, "pve2"), idsOf(await alerts(sim))]).toEqual([true, []]);
  });

story("a node that is carried back gets data again", PAIR, async (sim) => {
  await prepare(sim);
  const { site } = sim.node("pve2");
  await carry(sim, "pve2", elsewhere(sim, "pve2"));
  await timer(sim);
  only(await alerts(sim), "node-moved");
  await carry(sim, "pve2", site);
  expect([await receives(sim, "pve2"), idsOf(await alerts(sim))]).toEqual([true, []]);
});

story("a node whose release has recorded no location is not held", PAIR, async (sim) => {
  await prepare(sim);
  sim.node("pve1").write(NODE_LOCATIONS_STATE.path, undefined);
  await sim.crash("pve2");
  change(sim, "pve2", elsewhere(sim, "pve2"));
  await sim.boot("pve2");
  expect(await receives(sim, "pve2", "pve1")).toBe(true);
});

const THREE = { namedSites: { home: ["pve1"], parents: ["pve2"], office: ["pve3"] } };

story(
  "a failover starts no guest on a node that has moved, until the owner confirms that",
  THREE,
  async (sim) => {
    await prepare(sim);
    await carry(sim, "pve2", elsewhere(sim, "pve2"));
    await timer(sim);
    await sim.crash("pve1");
    const outcome = await obstacleOf(() => sim.run("pve3", failover()));
    expect(`${outcome?.likely} ${sim.output}`).toContain("pve2 has returned at another location");
    expect(sim.runningOn("100")).toEqual([]);
    await sim.run("pve3", mark("back", "pve2"));
    await sim.run("pve3", failover());
    expect(sim.runningOn("100")).toEqual(["pve2"]);
  },
);
