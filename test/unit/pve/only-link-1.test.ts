import { expect, test } from "bun:test";
import { diagnose } from "../../../src/health/diagnose.ts";
import { applyTune, planTune, readNodeRoster } from "../../../src/links/tune/plan.ts";
import { recoverCluster } from "../../../src/membership/recover/recover.ts";
import { knetStats, parseCmap } from "../../../src/pve/corosync/cmap.ts";
import { nodeSection, withNode, withoutNode } from "../../../src/pve/corosync/conf.ts";
import { MASTER_CONF } from "../../../src/pve/corosync/files.ts";
import { setLinks, simulateLinks } from "../../sim/programs/links.ts";
import { type Layout, type Simulator, simulate } from "../../sim/simulator.ts";
import { expectCluster, prepareHosts, runUp, skipForecast } from "../membership/up/simulated.ts";
import { BOTH_GUESTS, prepare, reboots, running, upgrade } from "../upgrade/simulated.ts";

// A cluster that has changed its network while running may be left with link 1 as its only link.

const YES = { yes: true, dryRun: false };

const on = (layout: Layout, body: (sim: Simulator) => Promise<void>) => () =>
  simulate(layout, (sim) => {
    setLinks(sim, { 1: ({ address }) => address });
    return body(sim);
  });
const confOf = (sim: Simulator) => sim.node("pve1").read(MASTER_CONF) ?? "";

test("status and doctor reach every node, and report what they report with link 0", async () => {
  const seen: unknown[] = [];
  for (const link of [0, 1]) {
    await simulate({}, async (sim) => {
      setLinks(sim, { [link]: ({ address }) => address });
      const facts = (await sim.run("pve1", (cluster) => cluster.inspect({ withinMs: 8_000 })))?.facts;
      const nodes = facts?.members.map(({ address, links }) => [address, links?.size]);
      expect(nodes).toEqual(sim.nodes.map(({ address }) => [address, 2]));
      seen.push(facts && diagnose(facts));
    });
  }
  expect(seen[1]).toEqual(seen[0]);
});

test(
  "a host joins on link 1",
  on({ nodes: 2, standalone: 1 }, async (sim) => {
    skipForecast(sim);
    prepareHosts(sim);
    expect((await runUp(sim, "pve3")).outcome).toBe("joined");
    expectCluster(sim, "pve1", "pve2", "pve3");
    expect(
      confOf(sim)
        .match(/ring\d_addr: .*/g)
        ?.slice(),
    ).toEqual(sim.nodes.map((one) => `ring1_addr: ${one.address}`));
  }),
);

test(
  "tune sets the timeouts of link 1",
  on({ isProtected: false }, async (sim) => {
    simulateLinks(sim);
    const flags = {
      ...YES,
      to: "tuned",
      undo: false,
      ha: false,
      acceptRisk: [],
      seed: 1,
      confirmWithin: 90_000,
    };
    const outcome = await sim.run("pve2", async (cluster, ui) =>
      applyTune(
        cluster,
        await planTune(cluster, await readNodeRoster(cluster.here), flags, ui.progress),
        flags,
        ui,
      ),
    );
    expect(outcome).toBe("tuned");
    expect(confOf(sim).match(/interface \{[^}]*\}/g)).toEqual([
      expect.stringMatching(/linknumber: 1\s+knet_ping_interval: 500/),
    ]);
  }),
);

test(
  "upgrade reboots another node",
  on({}, async (sim) => {
    await prepare(sim);
    await upgrade(sim);
    expect([reboots(sim), running(sim)]).toEqual([["pve2"], BOTH_GUESTS]);
  }),
);

test(
  "recover restores quorum",
  on({ nodes: 2 }, async (sim) => {
    await sim.crash("pve2");
    const options = { ...YES, keep: undefined, acceptRisks: ["alone" as const] };
    await sim.run("pve1", (cluster, ui) => recoverCluster(cluster, options, ui));
    expect(sim.node("pve1").isQuorate).toBe(true);
  }),
);

test(
  "a node gets its new address on link 1",
  on({}, async (sim) => {
    const text = withNode(
      withoutNode(confOf(sim), "pve2"),
      nodeSection(confOf(sim), "pve2") ?? "",
      "100.64.0.22",
    );
    expect(nodeSection(text, "pve2")).toContain("ring1_addr: 100.64.0.22");
  }),
);

test("the statistics skip the loopback link, which is link 0 even then", () => {
  const stats = parseCmap(
    "stats.knet.node1.link0.connected (u8) = 1\nstats.knet.node1.link0.mtu (u32) = 65535\n" +
      "stats.knet.node2.link1.connected (u8) = 0\nstats.knet.node2.link1.mtu (u32) = 1100\n",
  );
  expect([...knetStats(stats)]).toMatchObject([[2, { connected: false, dataMtu: 1100 }]]);
});
