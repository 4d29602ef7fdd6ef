import { expect, test } from "bun:test";
import { setPlannedAbsence } from "../../../../src/membership/planned-absence.ts";
import { MASTER_CONF } from "../../../sim/database.ts";
import { corosyncStart } from "../../../sim/node.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { before, codeOf, expectCluster, prepareHosts, runUp, skipForecast } from "./simulated.ts";

/* A join hangs behind a small router queue unless every corosync has started with `netmtu`. */

const RESTART = /systemctl restart corosync$/;

const withSmallMessages = ({ nodes }: Simulator) =>
  nodes.filter((node) => node.remember(corosyncStart).conf?.includes("netmtu: 1080")).map(({ name }) => name);

/** A cluster that Proxmox or an earlier release has created, and a host that is about to join it. */
const withOlderCluster = (nodes: number, body: (sim: Simulator) => Promise<void>) =>
  simulate({ nodes, standalone: 1 }, (sim) => {
    const conf = sim
      .node("pve1")
      .read(MASTER_CONF)
      ?.replace(/ *netmtu.*\n/, "");
    sim.node("pve1").write(MASTER_CONF, conf);
    for (const node of sim.nodes.slice(0, nodes)) node.remember(corosyncStart).conf = conf;
    prepareHosts(sim);
    skipForecast(sim);
    return body(sim);
  });

test("a new cluster sends small messages from the start, and a join restarts nothing", () =>
  simulate({ nodes: 0, standalone: 2 }, async (sim) => {
    prepareHosts(sim);
    skipForecast(sim);
    await runUp(sim, "pve1", { create: true });
    expect(withSmallMessages(sim)).toEqual(["pve1"]);
    sim.log.length = 0;
    await runUp(sim, "pve2", { join: "pve1" });
    expect(withSmallMessages(sim)).toEqual(["pve1", "pve2"]);
    expect(sim.logged(RESTART)).toEqual([]);
  }));

test.each([1, 2, 3])("an older cluster of %p nodes gets small messages before the host is added", (nodes) =>
  withOlderCluster(nodes, async (sim) => {
    const names = sim.nodes.map(({ name }) => name);
    let seen: string[] = [];
    before(sim, /pvecm add/, () => {
      seen = withSmallMessages(sim);
    });
    await runUp(sim, `pve${nodes + 1}`, { join: "pve1" });
    expect(seen).toEqual(names.slice(0, -1));
    expect(withSmallMessages(sim)).toEqual(names);
    expectCluster(sim, ...names);
  }),
);

test("if a node does not come back from its restart, no other is restarted and the join does not begin", () =>
  withOlderCluster(3, async (sim) => {
    sim.interceptors.push((line) => {
      if (line !== "pve1: systemctl restart corosync") return undefined;
      sim.node("pve1").stopService("corosync");
      return { exitCode: 1 };
    });
    expect(await codeOf(runUp(sim, "pve4"))).toBe("E_CLUSTER_NOT_WHOLE");
    expect(sim.logged(/^pve[23]: systemctl restart corosync|pvecm add/)).toEqual([]);
    expect(sim.node("pve2").canWrite).toBe(true);
  }));

test("a dry run plans the restart and changes nothing", () =>
  withOlderCluster(2, async (sim) => {
    expect(await runUp(sim, "pve3", { dryRun: true })).toMatchObject({ outcome: "dry run" });
    expect(sim.output.join("\n")).toContain("restart it on pve1, pve2");
    expect(sim.node("pve1").read(MASTER_CONF)).not.toContain("netmtu");
  }));

test.each([
  ["gets small messages before a node is carried elsewhere", undefined, ["pve1", "pve2", "pve3"]],
  ["is not restarted by away while a node is offline", "pve3", []],
])("an older cluster %s", (_, offline, expected) =>
  withOlderCluster(3, async (sim) => {
    if (offline) await sim.crash(offline);
    const options = { nodes: ["pve3"], undo: false, yes: true, dryRun: false };
    const result = await sim.run("pve1", (cluster, ui) => setPlannedAbsence(cluster, options, ui));
    expect([result.spare, withSmallMessages(sim)]).toEqual([["pve3"], expected]);
  }),
);
