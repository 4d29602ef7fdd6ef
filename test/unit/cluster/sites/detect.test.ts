import { expect, test } from "bun:test";
import { detectSites } from "../../../../src/cluster/detect-sites.ts";
import { formatLayout } from "../../../../src/cluster/sites/layout.ts";
import { leaveCluster } from "../../../../src/membership/leave/leave.ts";
import { applySettings } from "../../../../src/settings/apply.ts";
import { changeSetting } from "../../../../src/settings/change.ts";
import { sitesPart } from "../../../../src/settings/parts/sites.ts";
import { SETTINGS_STATE } from "../../../../src/state/records/settings.ts";
import { SITE } from "../../../../src/state/settings/keys.ts";
import { forNode, writeSettings } from "../../../../src/state/settings/settings.ts";
import { pathsOf } from "../../../sim/programs/paths.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { addKeysAndNames } from "../../membership/simulated.ts";
import { prepareHosts, runUp, skipForecast } from "../../membership/up/simulated.ts";

const TWO_AND_ONE = { sites: [["pve1", "pve2"], ["pve3"]], equalSubnets: true };

const layoutOf = async (sim: Simulator) => formatLayout(await sim.run("pve1", (cluster) => cluster.sites()));

async function detect(sim: Simulator): Promise<string> {
  const { parts } = await sim.run("pve1", (cluster) => applySettings(cluster, {}, [sitesPart]), {
    isService: true,
  });
  expect(parts[0]?.error).toBeUndefined();
  return layoutOf(sim);
}

async function setSite(sim: Simulator, target: string, name: string | undefined): Promise<string> {
  const known = { setting: forNode(SITE, target), declared: SITE };
  await sim.run("pve1", (cluster, ui) =>
    changeSetting(cluster, known, name, { yes: true, dryRun: false }, ui),
  );
  return layoutOf(sim);
}

/** Collects the commands from now on. */
function watch(sim: Simulator): string[] {
  const commands: string[] = [];
  sim.interceptors.push((line) => void commands.push(line));
  return commands;
}

test("one node detects the sites of all despite equal subnets, and afterwards starts no program", () =>
  simulate(TWO_AND_ONE, async (sim) => {
    expect(await detect(sim)).toBe("site1 (pve1, pve2), site2 (pve3)");
    const commands = watch(sim);
    await detect(sim);
    expect(commands).toEqual([]);
  }));

test("two nodes that detect at once with different evidence do not give one name to two sites", () =>
  simulate({ sites: [["pve1"], ["pve2"], ["pve3"]] }, async (sim) => {
    await sim.run("pve1", ({ here }) => writeSettings(here, [[forNode(SITE, "pve1"), "site1"]]));
    // Just before pve1 writes site2 for pve2, a node that could not reach pve2 has given that name to pve3.
    let isFirst = true;
    sim.interceptors.push((line) => {
      if (!isFirst || !line.includes("change-pve.pl")) return undefined;
      isFirst = false;
      sim
        .node("pve3")
        .write(
          SETTINGS_STATE.path,
          JSON.stringify({ settings: { "site.pve1": "site1", "site.pve3": "site2" } }),
        );
      return undefined;
    });
    expect(formatLayout(await sim.run("pve1", detectSites))).toBe("site1 (pve1), site3 (pve2), site2 (pve3)");
  }));

test("an offline node stays unknown until it returns", () =>
  simulate(TWO_AND_ONE, async (sim) => {
    await sim.crash("pve2");
    expect(await detect(sim)).toBe("site1 (pve1), site2 (pve3), not known (pve2)");
    await sim.boot("pve2");
    expect(await detect(sim)).toBe("site1 (pve1, pve2), site2 (pve3)");
  }));

test("a node gets no site of its own while a site at which it could be is offline", () =>
  simulate(
    {
      ...TWO_AND_ONE,
      namedSites: { home: ["pve1"], parents: ["pve3"] },
      sites: [["pve1"], ["pve2", "pve3"]],
    },
    async (sim) => {
      await sim.crash("pve3");
      expect(await detect(sim)).toBe("home (pve1), parents (pve3), not known (pve2)");
    },
  ));

test("without evidence a node stays unknown, and is probed again only after a pause", () =>
  simulate(TWO_AND_ONE, async (sim) => {
    pathsOf(sim).relayed.add("pve3");
    expect(await detect(sim)).toBe("site1 (pve1, pve2), not known (pve3)");
    pathsOf(sim).relayed.clear();
    expect(await detect(sim)).toContain("not known");
    await sim.wait(300_000);
    expect(await detect(sim)).toBe("site1 (pve1, pve2), site2 (pve3)");
  }));

test.each([
  [0, "home (pve1), site2 (pve2), site3 (QDevice)"],
  [1, "home (pve1, QDevice), site2 (pve2)"],
])("the QDevice gets a site, and stays there when it is renamed: %d", (site, layout) =>
  simulate({ nodes: 2, qdevice: true, sites: [["pve1"], ["pve2"]] }, async (sim) => {
    pathsOf(sim).qdeviceSite = site;
    await detect(sim);
    expect(await setSite(sim, "pve1", "home")).toBe(layout);
  }),
);

test("the sites of hosts that were removed with other tools are forgotten", () =>
  simulate({ namedSites: { home: ["pve1", "pve2", "pve3", "qdevice"] } }, async (sim) => {
    await sim.run("pve1", ({ here }) => writeSettings(here, [[forNode(SITE, "old"), "attic"]]));
    await detect(sim);
    expect(sim.node("pve1").read(SETTINGS_STATE.path)).not.toMatch(/attic|qdevice/);
  }));

test("a node that leaves takes its settings along", () =>
  simulate({ namedSites: { home: ["pve1", "pve2"], parents: ["pve3"] } }, async (sim) => {
    addKeysAndNames(sim);
    await sim.run("pve3", (cluster, ui) =>
      leaveCluster(cluster, { yes: true, dryRun: false, acceptRisks: [] }, ui),
    );
    expect(sim.node("pve1").read(SETTINGS_STATE.path)).not.toContain("pve3");
    expect(await layoutOf(sim)).toBe("home (pve1, pve2)");
  }));

test("naming the nodes one by one never splits a site, and splitting a named one is announced", () =>
  simulate(TWO_AND_ONE, async (sim) => {
    await detect(sim);
    expect(await setSite(sim, "pve1", "Home")).toBe("home (pve1, pve2), site2 (pve3)");
    expect(await setSite(sim, "home", "flat")).toBe("flat (pve1, pve2), site2 (pve3)");
    expect(sim.output.join("\n")).not.toContain("!!");
    expect(await setSite(sim, "pve2", "barn")).toBe("flat (pve1), barn (pve2), site2 (pve3)");
    expect(sim.output.join("\n")).toContain("!! pve2 no longer shares a site with pve1");
    expect(await detect(sim)).toContain("barn (pve2)");
    expect(await setSite(sim, "pve2", undefined)).toBe("flat (pve1, pve2), site2 (pve3)");
    expect(await setSite(sim, "pve3", "PVE1").catch((error) => error.code)).toBe("E_USAGE");
  }));

test.each([
  ["parents", "site1 (pve1), parents (pve2, pve3)"],
  [undefined, "site1 (pve1), site2 (pve2, pve3)"],
])(
  "a host that joins with --site %s does not inherit the site of an earlier node of its name",
  (site, layout) =>
    simulate({ nodes: 2, standalone: 1, sites: [["pve1"], ["pve2", "pve3"]] }, async (sim) => {
      await sim.run("pve1", ({ here }) => writeSettings(here, [[forNode(SITE, "pve3"), "site1"]]));
      prepareHosts(sim);
      skipForecast(sim);
      await runUp(sim, "pve3", { site });
      expect(await layoutOf(sim)).toBe(layout);
      expect((await runUp(sim, "pve3", { site })).outcome).toBe("nothing to do");
    }),
);
