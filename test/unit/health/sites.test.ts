import { expect, test } from "bun:test";
import { statusLines } from "../../../src/commands/status.ts";
import { siteLines } from "../../../src/health/site-loss.ts";
import { isSameLan } from "../../../src/host/same-lan.ts";
import { readReplicaList } from "../../../src/replication/list.ts";
import { listLines } from "../../../src/replication/list-lines.ts";
import { SETTINGS_STATE } from "../../../src/state/records/settings.ts";
import { readStatus } from "../../../src/status/overview.ts";
import { type Layout, type Simulator, simulate } from "../../sim/simulator.ts";
import { replicate, untilSynced } from "../replication/simulated.ts";

const TWO_AND_ONE = { namedSites: { home: ["pve1", "pve2"], parents: ["pve3"] } };

async function statusOf(sim: Simulator, node = "pve1") {
  const report = await sim.run(node, (cluster) => readStatus(cluster, 1_600));
  const lines = statusLines(report);
  return { ...report, lines, text: lines.join(" ").replace(/\s+/g, " ") };
}

test("status says what each site takes along, and the layout is no finding", () =>
  simulate(TWO_AND_ONE, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2", "pve3"] });
    await sim.addGuest("101", { replicas: ["pve2"] });
    const { lines, cluster } = await statusOf(sim);
    const manual = await Bun.file(`${import.meta.dir}/../../../docs/howto/quorum.md`).text();
    expect(lines.join("\n")).toContain(/```text\n(.*?)```/s.exec(manual)?.[1] ?? "the example");
    expect(lines).toContain("101    pve1  SAME SITE ONLY  -          never");
    expect(cluster?.findings.filter(({ what }) => what.includes("site"))).toEqual([]);
    await sim.crash("pve2");
    const rows = async (node?: string) => {
      const { sites } = await statusOf(sim, node);
      return sites && siteLines(sites, true).join(" ").replace(/\s+/g, " ");
    };
    expect(await rows()).toContain("parents pve3 quorum is lost");
    await sim.crash("pve1");
    expect(await rows("pve3")).toContain("it is offline now; 1 of 2 guests can start at parents");
  }));

test.each<[NonNullable<Layout["namedSites"]>, string]>([
  [{ a: ["pve1"], b: ["pve2"], c: ["qdevice"] }, "kept kept"],
  [{ a: ["pve1", "qdevice"], b: ["pve2"] }, "lost kept"],
  [{ a: ["pve1"], b: ["pve2"] }, "unknown unknown"],
])("the QDevice's site decides about quorum: %j", (namedSites, verdicts) =>
  simulate({ nodes: 2, qdevice: true, namedSites }, async (sim) => {
    const read = async () => (await statusOf(sim)).sites?.known.map(({ ifLost }) => ifLost.quorum).join(" ");
    expect(await read()).toBe(verdicts);
    sim.qdeviceIsland = undefined;
    await sim.partition();
    expect(await read()).toBe("lost lost");
  }),
);

test("a node whose site is not known vouches neither for quorum nor for a replica", () =>
  simulate({ namedSites: { home: ["pve1"], parents: ["pve3"] } }, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    const { text } = await statusOf(sim);
    expect(text).toContain("quorum may be lost; 0 of 1 guest can start elsewhere");
    expect(text).toContain("100: it is not known whether pve2 is at another site");
    expect(text).toContain("tailmox config set site.pve2 NAME");
  }));

test("the list of replicas names a guest that is lost with its site, until its fix has been followed", () =>
  simulate(TWO_AND_ONE, async (sim) => {
    const list = async () => {
      const { guests, sites } = await sim.run("pve3", readReplicaList);
      return listLines(guests, sim.clock.now(), sites).join("\n");
    };
    await sim.addGuest("100", { replicas: ["pve2"] });
    expect(await list()).toContain("if its site fails: NOT PROTECTED. Fix: tailmox replicate 100 pve3");
    await sim.run("pve1", replicate({ target: "pve3" }));
    await untilSynced(sim);
    expect(await list()).toContain("quorum is lost; 1 of 1 guest can start at parents");
    await sim.crash("pve1");
    await sim.crash("pve2");
    expect(await list()).toContain("If it has failed: tailmox failover home");
  }));

test("the guests of a site compete for the memory of the other sites", () =>
  simulate(TWO_AND_ONE, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve3"], config: "memory: 5000\n" });
    await sim.addGuest("101", { on: "pve2", replicas: ["pve3"], config: "memory: 5000\n" });
    expect((await statusOf(sim)).text).toMatch(/101 pve2 CANNOT START .* 1 of 2 guests can start at parents/);
  }));

test("damaged settings are a finding, and make every site unknown", () =>
  simulate(TWO_AND_ONE, async (sim) => {
    sim.node("pve1").write(SETTINGS_STATE.path, "{");
    const { sites, cluster } = await statusOf(sim);
    expect(sites?.unknown).toEqual(["pve1", "pve2", "pve3"]);
    expect(cluster?.findings.filter(({ id }) => id === "state-file")).toHaveLength(1);
  }));

test.each<[string, Layout, string[], boolean]>([
  ["warns about a replica at the guest's own site", TWO_AND_ONE, [], true],
  ["does not warn if another replica is offsite", TWO_AND_ONE, ["pve3"], false],
  ["does not warn in a cluster at one site", { namedSites: { home: ["pve1", "pve2", "pve3"] } }, [], false],
])("replicate %s", (_, layout, replicas, warns) =>
  simulate(layout, async (sim) => {
    await sim.addGuest("100", { replicas });
    expect(await sim.run("pve1", replicate())).toMatchObject({ outcome: "queued", unprotected: [] });
    expect(/!! pve2 is at the same site.*tailmox replicate 100 pve3/.test(sim.output.join("\n"))).toBe(warns);
  }),
);

test.each([
  ["00:00:5e:00:01:01", "home", true],
  ["00:00:5e:00:01:01", "office", false],
  ["3c:a6:2f:00:00:01", "barn", true],
])("the router %s at home and at the site %s means one LAN: %p", (router, site, expected) => {
  expect(isSameLan({ router, site: "home" }, { router, site })).toBe(expected);
});
