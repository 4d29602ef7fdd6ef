import { expect, test } from "bun:test";
import { discoverLans } from "../../../src/guest-network/lans.ts";
import { tableOf } from "../../sim/guest-network.ts";
import { simulate } from "../../sim/simulator.ts";

test("sites with equal subnets are separate LANs, and a failed node keeps its entry", () =>
  simulate({ nodes: 3, sites: [["pve1"], ["pve2", "pve3"]], equalSubnets: true }, async (sim) => {
    const { lans } = await sim.run("pve2", (cluster) => discoverLans(cluster, undefined, []));
    expect(lans.map(({ bridges }) => Object.keys(bridges))).toEqual([["pve1"], ["pve2", "pve3"]]);
    await sim.crash("pve3");
    const again = await sim.run("pve2", (cluster) => discoverLans(cluster, { ...tableOf(sim), lans }, []));
    expect(again).toEqual({ lans, skipped: [], unreached: ["pve3"] });
  }));
