import { expect, test } from "bun:test";
import { networkPart } from "../../../src/guest-network/part.ts";
import { switchNetwork } from "../../../src/guest-network/switch.ts";
import { networkServicePart, uninstallNetwork } from "../../../src/guest-network/unit.ts";
import { parseState } from "../../../src/host/state-file.ts";
import { unitPath } from "../../../src/host/unit.ts";
import { NETWORK_FILE, NETWORK_STATE } from "../../../src/state/records/network.ts";
import { NETWORK_UNIT } from "../../../src/state/records/network-status.ts";
import { isActive, replaceProgram, stopUnit } from "../../sim/programs/systemd.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { applyUnasked, expectIdle } from "../settings/apply-parts.ts";
import { editTable, SITES } from "./moving.ts";

const PARTS = [networkServicePart, networkPart];
const apply = (sim: Simulator) => applyUnasked(sim, PARTS);
const turn = (sim: Simulator, isOn: boolean) =>
  sim.run("pve3", (cluster, ui) => switchNetwork(cluster, isOn, { yes: true, dryRun: false }, ui));
const serving = (sim: Simulator) => sim.nodes.filter((node) => isActive(node, NETWORK_UNIT)).length;
const lans = (sim: Simulator) =>
  parseState(NETWORK_STATE, sim.node("pve3").read(NETWORK_FILE))?.lans.map(({ bridges }) =>
    Object.keys(bridges).sort().join(),
  );

function it(title: string, body: (sim: Simulator) => Promise<void>) {
  test(title, () =>
    simulate(SITES, async (sim) => {
      sim.interceptors.push((line) => (line.includes("--showformat") ? { stdout: "installed" } : undefined));
      await sim.enableNetwork();
      await body(sim);
    }),
  );
}

/** As after `remove` and a new join. A LAN without nodes stays only while it is the home of a guest. */
async function makeNew(sim: Simulator, node: string, { isHome = false } = {}): Promise<void> {
  await sim.run(node, ({ here }) => uninstallNetwork(here));
  const without = ({ [node]: _, ...others }: Record<string, string>) => others;
  editTable(sim, (table) => ({
    ...table,
    nodes: without(table.nodes),
    lans: table.lans
      .map((lan) => ({ ...lan, bridges: without(lan.bridges) }))
      .filter(({ bridges }) => isHome || Object.keys(bridges).length > 0),
  }));
}

it("two new nodes add themselves at once, and a new subnet is reported until it is confirmed", async (sim) => {
  await makeNew(sim, "pve2");
  await makeNew(sim, "pve3");
  Object.assign(sim.node("pve2").site, { prefix: "192.168.9" });
  expect(await apply(sim)).toEqual(["network-new-subnet"]);
  expect([serving(sim), lans(sim)]).toEqual([3, ["pve1,pve3", "pve2"]]);
  await turn(sim, true);
  await apply(sim);
  // The services follow the table that enable has written.
  await sim.wait(5_000);
  await expectIdle(sim, PARTS);
});

it("the replacement of a site's only node continues that site's LAN", async (sim) => {
  await makeNew(sim, "pve2", { isHome: true });
  expect([await apply(sim), lans(sim)]).toEqual([[], ["pve1,pve3", "pve2"]]);
});

it("a new node does not record its LAN a second time while its neighbour is offline", async (sim) => {
  await makeNew(sim, "pve3");
  await sim.crash("pve1");
  expect(await apply(sim)).toEqual(["network-setup-failed"]);
  expect(lans(sim)).toEqual(["pve1", "pve2"]);
  await sim.boot("pve1");
  await turn(sim, true);
  expect([await apply(sim), lans(sim)]).toEqual([[], ["pve1,pve3", "pve2"]]);
});

it("a reinstalled node runs apt in the background, and reports its failure until the package is there", async (sim) => {
  await sim.run("pve2", ({ here }) => uninstallNetwork(here));
  sim.interceptors.unshift((line) => (/dpkg-query .* conntrack$/.test(line) ? {} : undefined));
  let starts = 0;
  sim.interceptors.push((line) =>
    /systemd-run.*--no-block.* conntrack$/.test(line) && ++starts ? {} : undefined,
  );
  await apply(sim);
  expect([await apply(sim), starts]).toEqual([["network-setup-failed"], 1]);
  sim.interceptors.shift();
  expect([await apply(sim), serving(sim)]).toEqual([[], 3]);
});

it("a node whose service does not run still removes it after disable", async (sim) => {
  await sim.crash("pve2");
  await turn(sim, false);
  await sim.boot("pve2");
  stopUnit(sim.node("pve2"), NETWORK_UNIT);
  await apply(sim);
  expect([sim.node("pve2").read(unitPath(NETWORK_UNIT)), lans(sim)]).toEqual([undefined, undefined]);
});

it("an update restarts the service and rewrites its unit, but starts none that was stopped", async (sim) => {
  replaceProgram(sim.node("pve1"));
  stopUnit(sim.node("pve2"), NETWORK_UNIT);
  sim.node("pve2").write(unitPath(NETWORK_UNIT), "# older\n");
  sim.log.length = 0;
  expect(await apply(sim)).toEqual([]);
  expect(sim.logged(/systemctl (re)?start/)).toEqual([`pve1: systemctl restart ${NETWORK_UNIT}`]);
  expect(sim.node("pve2").read(unitPath(NETWORK_UNIT))).toContain("network --service");
});

it("enable starts a stopped service, and restarts only one that runs a replaced executable", async (sim) => {
  replaceProgram(sim.node("pve1"));
  stopUnit(sim.node("pve2"), NETWORK_UNIT);
  sim.log.length = 0;
  await turn(sim, true);
  expect(sim.logged(/systemctl (re)?start tailmox-network/).sort()).toEqual(
    ["pve1", "pve2"].map((node) => `${node}: systemctl restart ${NETWORK_UNIT}`),
  );
});

it("enable leaves the units of a node with a newer release to that release", async (sim) => {
  sim.interceptors.push((line) =>
    /^pve2: .*tailmox --version$/.test(line) ? { stdout: "tailmox 99.0.0\n" } : undefined,
  );
  const newer = `${sim.node("pve2").read(unitPath(NETWORK_UNIT))}# newer\n`;
  sim.node("pve2").write(unitPath(NETWORK_UNIT), newer);
  await turn(sim, true);
  expect(sim.node("pve2").read(unitPath(NETWORK_UNIT))).toBe(newer);
  stopUnit(sim.node("pve2"), NETWORK_UNIT);
  await turn(sim, true);
  expect([sim.logged(/^pve2: .*config apply .*--parts=network-service/).length, serving(sim)]).toEqual([
    1, 3,
  ]);
});
