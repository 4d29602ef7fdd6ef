import { expect } from "bun:test";
import { siteArgument } from "../../../../src/cluster/sites/arguments.ts";
import { readSelection } from "../../../../src/commands/failback.ts";
import { diagnoseCluster } from "../../../../src/health/doctor.ts";
import { setPlannedAbsence } from "../../../../src/membership/planned-absence.ts";
import { SETTINGS_STATE } from "../../../../src/state/records/settings.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { said } from "../../failover/backed-up.ts";
import { failback } from "../../failover/failback/simulated.ts";
import { errorOf } from "../../failover/on-simulator.ts";
import { addGuests, crashHome, failHome, it, placesOf } from "../../failover/two-sites.ts";

const away = (sim: Simulator, nodes: readonly string[], undo = false) =>
  sim.run("pve3", (cluster, ui) => setPlannedAbsence(cluster, { nodes, undo, yes: true, dryRun: false }, ui));

/** What follows `tailmox failover` in the advice of doctor. */
async function advised(sim: Simulator): Promise<string[]> {
  const { findings } = await sim.run("pve3", (cluster) => diagnoseCluster(cluster, 8_000));
  return [...new Set(findings.flatMap(({ fix }) => /tailmox failover ([\w:]+)/.exec(fix)?.[1] ?? []))];
}

it("a typo lists the nodes and the sites", async (sim) => {
  const fix =
    "use one of these nodes: pve1, pve2, pve3; or one of these sites: home (pve1, pve2), parents (pve3)";
  const refusal = { code: "E_NO_SUCH_NODE", fix };
  expect(await errorOf(sim.run("pve3", failHome({ node: "hom" })))).toMatchObject(refusal);
  expect(await errorOf(sim.run("pve3", failback({ node: "hom" })))).toMatchObject(refusal);
  expect(await errorOf(away(sim, ["hom"]))).toMatchObject(refusal);
});

it("the advice names the site once all of it is down", async (sim) => {
  await sim.crash("pve1");
  expect(await advised(sim)).toEqual(["pve1"]);
  await sim.crash("pve2");
  expect(await advised(sim)).toEqual(["home"]);
  await sim.run("pve3", failHome({ node: "pve1" }));
  expect(said(sim)).toContain("together: tailmox failover home");
});

it(
  "a node and a guest keep a name that a site has too",
  async (sim) => {
    await sim.addGuest("100", { on: "pve2", replicas: ["pve3"], config: "name: parents\n" });
    const read = (word: string) => sim.run("pve3", (cluster) => readSelection(cluster, [word]));
    expect(await read("parents")).toEqual({ guests: ["100"] });
    expect(await sim.run("pve3", ({ here }) => siteArgument(here, "parents"))).toBe("site:parents");
    expect(await read("site:parents")).toEqual({ node: "site:parents", guests: [] });
    expect((await away(sim, ["PVE1"])).spare).toEqual(["pve1"]);
    await crashHome(sim);
    expect(await advised(sim)).toEqual(["site:pve1"]);
    await sim.run("pve3", failHome({ node: "site:pve1" }));
    expect(sim.runningOn("100")).toEqual(["pve3"]);
  },
  { namedSites: { pve1: ["pve1", "pve2"], parents: ["pve3"] } },
);

it("with damaged settings, the nodes still fail over by their names", async (sim) => {
  await addGuests(sim);
  sim.node("pve3").write(SETTINGS_STATE.path, "{");
  await crashHome(sim);
  expect(await errorOf(sim.run("pve3", failHome()))).toMatchObject({
    message: '"home" is not a node, and the sites cannot be read',
    fix: "use one of these nodes: pve1, pve2, pve3",
  });
  for (const node of ["pve1", "pve2"]) await sim.run("pve3", failHome({ node }));
  expect(placesOf(sim)).toEqual(["pve3", "pve3", "pve3"]);
});

it(
  "an offline node without a site is pointed out, and not failed over",
  async (sim) => {
    await addGuests(sim);
    await crashHome(sim);
    await sim.run("pve3", failHome());
    expect(placesOf(sim)).toEqual(["pve3", "", "pve3"]);
    expect(said(sim)).toContain("its site is not known. For its guests: tailmox failover pve2");
  },
  { namedSites: { home: ["pve1"], parents: ["pve3"] } },
);

it(
  "away counts the votes of a site together, with the QDevice if it is there",
  async (sim) => {
    expect((await away(sim, ["Parents", "pve4"])).spare).toEqual(["pve3", "pve4"]);
    expect(said(sim)).not.toContain("has no quorum");
    expect((await away(sim, ["parents"], true)).spare).toEqual([]);
    expect((await away(sim, ["home"])).spare).toEqual(["pve1", "pve2"]);
    expect(said(sim)).toContain("The QDevice is at site home");
    expect(said(sim)).toContain("has no quorum");
  },
  { nodes: 4, qdevice: true, namedSites: { home: ["pve1", "pve2", "qdevice"], parents: ["pve3", "pve4"] } },
);

for (const nodes of [4, 5])
  it(
    `the findings about two of ${nodes} nodes name their site`,
    async (sim) => {
      await crashHome(sim);
      expect(await advised(sim)).toEqual(["home"]);
    },
    { nodes, namedSites: { home: ["pve1", "pve2"], parents: ["pve3"], office: ["pve4"] } },
  );
