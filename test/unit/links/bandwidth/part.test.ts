import { expect, test } from "bun:test";
import { failOver } from "../../../../src/failover/failover.ts";
import { measureAfterJoin } from "../../../../src/links/bandwidth/after-join.ts";
import { unshape } from "../../../../src/links/bandwidth/apply.ts";
import { readBandwidthFacts } from "../../../../src/links/bandwidth/nodes.ts";
import { shapingPart } from "../../../../src/links/bandwidth/part.ts";
import { enterRates, measureRates } from "../../../../src/links/bandwidth/rates.ts";
import { parseShaper } from "../../../../src/links/bandwidth/shaper.ts";
import { isShapingOn, switchShaping } from "../../../../src/links/bandwidth/switch.ts";
import { BANDWIDTH_FILE, parseUplinks, SHAPER } from "../../../../src/state/records/bandwidth.ts";
import { expectedRate, onlyOf, type Uplinks } from "../../../../src/state/uplinks.ts";
import { qdisc, simulateLinks } from "../../../sim/programs/links.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { failback } from "../../failover/failback/simulated.ts";
import { migrate } from "../../migrate/simulated.ts";
import { applyParts, expectIdle } from "../../settings/apply-parts.ts";

const YES = { yes: true, dryRun: false };
const apply = (sim: Simulator, ...nodes: string[]) => applyParts(sim, [shapingPart], ...nodes);
const turn = (sim: Simulator, isOn: boolean) =>
  sim.run("pve1", (cluster, ui) => switchShaping(cluster, isOn, YES, ui));
const measure = (sim: Simulator) =>
  sim.run("pve1", async (cluster, ui) =>
    measureRates(cluster, await readBandwidthFacts(cluster), undefined, YES, ui),
  );
const join = (sim: Simulator, node: string) =>
  sim.run(node, async (cluster, ui) =>
    measureAfterJoin(cluster, { node, status: await cluster.status() }, ui),
  );
const shaped = (sim: Simulator) => sim.nodes.filter((node) => node.remember(qdisc).handle === "7a11:").length;
const limits = (sim: Simulator, node: string) => parseShaper(sim.node(node).read(SHAPER) ?? "");
const recorded = (sim: Simulator) => parseUplinks(sim.node("pve1").read(BANDWIDTH_FILE));
const edit = (sim: Simulator, change: (known: Uplinks) => Uplinks) =>
  sim.node("pve1").write(BANDWIDTH_FILE, JSON.stringify(change(recorded(sim))));
const outdate = (sim: Simulator) =>
  sim.node("pve3").write(SHAPER, `${sim.node("pve3").read(SHAPER)}# older\n`);

/** All nodes are shaped to about 40 Mbit/s. */
function it(title: string, body: (sim: Simulator, links: ReturnType<typeof simulateLinks>) => Promise<void>) {
  test(title, () =>
    simulate({ isProtected: false }, async (sim) => {
      const links = simulateLinks(sim);
      await measure(sim);
      await turn(sim, true);
      await body(sim, links);
    }),
  );
}

async function makeNew(sim: Simulator): Promise<void> {
  await sim.run("pve3", ({ here }) => unshape(here));
  edit(sim, (known) => onlyOf(["pve1", "pve2"], known));
}

it("a new node is limited only on its slow links, and its peers only towards it", async (sim, links) => {
  await makeNew(sim);
  const before = limits(sim, "pve1");
  links.mbit = 10;
  links.fastPair = ["pve2", "pve3"];
  expect(await join(sim, "pve3")).toEqual([]);
  sim.log.length = 0;
  expect(await apply(sim, "pve3")).toEqual([]);
  expect(sim.logged(/on-active|bandwidth.sh start/)[0]).toContain("on-active=90");
  expect(limits(sim, "pve3")).toEqual({
    total: 92_000_000,
    members: new Map([["pve1", 10_028]]),
    received: 0,
  });
  expect(await apply(sim)).toEqual([]);
  expect(limits(sim, "pve1")?.total).toBe(before?.total);
  expect(limits(sim, "pve1")?.members.get("pve3")).toBe(10_028);
  await sim.wait(120_000);
  expect(shaped(sim)).toBe(3);
  await expectIdle(sim, [shapingPart]);
});

it("a busy link is not taken for a slow one, and is measured again later", async (sim, links) => {
  await makeNew(sim);
  links.otherMbit = 20;
  expect(await apply(sim, "pve3")).toEqual(["shaping-unmeasured"]);
  links.otherMbit = 0;
  await apply(sim, "pve3");
  expect(shaped(sim)).toBe(2);
  await sim.wait(600_000);
  expect([await apply(sim, "pve3"), shaped(sim)]).toEqual([[], 3]);
});

it("entering the rates, as advised, ends the problem of a link that cannot be measured", async (sim) => {
  await makeNew(sim);
  sim.interceptors.unshift((line) => (line.includes("measure-stream") ? { exitCode: 1 } : undefined));
  expect(await apply(sim, "pve3")).toEqual(["shaping-unmeasured"]);
  const rates = { name: "pve3", up: 500, down: 500 };
  await sim.run("pve1", async (cluster, ui) =>
    enterRates(cluster, await readBandwidthFacts(cluster), rates, YES, ui),
  );
  await turn(sim, true);
  await join(sim, "pve3");
  expect([await apply(sim), limits(sim, "pve3")?.total]).toEqual([[], 460_000]);
});

it("a reinstalled node leaves a foreign qdisc alone, and does not need all peers online", async (sim) => {
  await sim.run("pve3", ({ here }) => unshape(here));
  sim.node("pve3").remember(qdisc).handle = "1:";
  expect(await apply(sim, "pve3")).toEqual(["shaping-blocked"]);
  expect(sim.node("pve3").remember(qdisc).handle).toBe("1:");
  sim.node("pve3").remember(qdisc).handle = "0:";
  await sim.crash("pve2");
  expect(await apply(sim, "pve3")).toEqual([]);
  expect(limits(sim, "pve3")?.total).toBe(40_112);
});

it("a node that was offline during undo removes its shaping, and does not turn it on again", async (sim) => {
  sim.node("pve3").sync();
  await sim.crash("pve3");
  expect((await turn(sim, false)).join()).toContain("pve3 removes it when it is back");
  await sim.boot("pve3");
  expect(await sim.run("pve3", isShapingOn)).toBe(false);
  await apply(sim);
  expect([shaped(sim), limits(sim, "pve3")]).toEqual([0, undefined]);
  await expectIdle(sim, [shapingPart]);
});

it("the shaping that an early release did not record is recorded", async (sim) => {
  edit(sim, ({ schemaVersion, lines, ways }) => ({ schemaVersion, lines, ways }));
  await apply(sim);
  expect(recorded(sim).isShaping).toBe(true);
});

it("an update replaces the script, but lower rates wait for apply", async (sim, links) => {
  const current = sim.node("pve3").read(SHAPER);
  outdate(sim);
  links.mbit = 5;
  await measure(sim);
  expect(await apply(sim, "pve3")).toEqual(["shaping-outdated"]);
  expect(sim.node("pve3").read(SHAPER)).toBe(current);
  await turn(sim, true);
  expect(await apply(sim)).toEqual([]);
});

it("a membership change brings the previous script back, and the next attempt waits", async (sim) => {
  outdate(sim);
  const run = apply(sim, "pve3");
  await sim.wait(6_000);
  await sim.crash("pve2");
  expect(await run).toEqual(["shaping-rolled-back"]);
  await sim.wait(120_000);
  await apply(sim, "pve3");
  expect(sim.node("pve3").read(SHAPER)).toEndWith("# older\n");
  expect(sim.node("pve3").remember(qdisc).handle).toBe("7a11:");
});

it("a join keeps the owner's rates", async (sim, links) => {
  links.mbit = 5;
  await join(sim, "pve3");
  expect(expectedRate("pve3", "pve1", recorded(sim))).toBe(43.6);
  await expectIdle(sim, [shapingPart]);
});

test("after a join beside a LAN neighbour, a VM migrates and fails back live between the sites", () =>
  simulate({}, async (sim) => {
    simulateLinks(sim, { only: /^measure-stream/ }).fastPair = ["pve1", "pve3"];
    await sim.addGuest("100", { on: "pve3", replicas: ["pve2"] });
    await join(sim, "pve3");
    expect(expectedRate("pve3", "pve2", recorded(sim))).toBe(43.6);
    await migrate(sim);
    await sim.runJob("100-0");
    await sim.crash("pve2");
    const options = {
      ...YES,
      node: "pve2",
      acceptRisks: [],
      plane: undefined,
      command: "",
      guests: [],
      all: false,
    };
    await sim.run("pve3", (cluster, ui) => failOver(cluster, options, ui));
    await sim.boot("pve2");
    await sim.run("pve3", failback());
    expect(sim.logged(/qm migrate 100 pve2 .*--online/)).toHaveLength(2);
    expect([await apply(sim), shaped(sim)]).toEqual([[], 0]);
  }));
