import { expect, test } from "bun:test";
import { statusLines } from "../../../src/commands/status.ts";
import { setPrimarySite } from "../../../src/membership/primary-site.ts";
import { changeSettings } from "../../../src/settings/change.ts";
import { START_UNIT } from "../../../src/state/records/no-quorum.ts";
import { type StartMode, WAIT_FOR_INTERNET } from "../../../src/state/settings/keys.ts";
import { readStatus } from "../../../src/status/overview.ts";
import { cutInternet, setStartMode } from "../../sim/isolated-boot.ts";
import { setOption } from "../../sim/programs/guests.ts";
import { OFFLINE_ISLAND } from "../../sim/programs/linux.ts";
import { shutDownGuests } from "../../sim/programs/no-quorum.ts";
import { addRouter } from "../../sim/programs/routers.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { failover } from "../failover/on-simulator.ts";

const PAIR = { nodes: 2, namedSites: { home: ["pve1"], parents: ["pve2"] } };
const HOME = { ...PAIR, primary: "pve1" };
const YES = { yes: true, dryRun: false };

function it(title: string, body: (sim: Simulator) => Promise<void>): void {
  for (const mode of ["all", "off"] satisfies StartMode[])
    test(`${title} (start-without-quorum ${mode})`, () =>
      simulate(HOME, async (sim) => {
        await sim.addGuest("100", { replicas: ["pve2"] });
        await setStartMode(sim, mode);
        await body(sim);
      }));
}

async function bootWithoutInternet(sim: Simulator, name = "pve1"): Promise<void> {
  sim.node(name).crash();
  await cutInternet(sim, name);
  sim.log.length = 0;
  sim.node(name).boot();
}

async function secondsUntilRunning(sim: Simulator, id: string): Promise<number> {
  let seconds = 0;
  for (; seconds < 1_000 && sim.runningOn(id).length === 0; seconds += 5) await sim.wait(5_000);
  return seconds;
}

const setWait = (sim: Simulator, text: string) =>
  sim
    .run("pve1", (cluster, ui) =>
      changeSettings(
        cluster,
        WAIT_FOR_INTERNET,
        [[WAIT_FOR_INTERNET, text]],
        { ...YES, command: "config" },
        ui,
      ),
    )
    .then(() => sim.node("pve1").sync());

it("a primary whose router is slow does not start a guest that was failed over, even if its /etc/pve wins", async (sim) => {
  await sim.addGuest("101");
  sim.node("pve1").sync();
  await sim.crash("pve1");
  await sim.run("pve2", failover({ acceptRisks: ["alone"], guests: ["100"] }));
  await bootWithoutInternet(sim);
  await sim.wait(240_000);
  for (let count = 0; count < 5_000; count++) sim.node("pve1").touchDatabase("/etc/pve/notes");
  await cutInternet(sim);
  expect(await secondsUntilRunning(sim, "101")).toBeLessThan(40);
  await sim.wait(120_000);
  expect(sim.log.join()).toContain("put back the changes of pve2");
  expect([sim.logged(/guest 100 starts/), sim.runningOn("100")]).toEqual([[], ["pve2"]]);
});

it("without internet, the guests start after five minutes", async (sim) => {
  await bootWithoutInternet(sim);
  expect(await secondsUntilRunning(sim, "100")).toBeWithin(300, 320);
});

it("status says why the guests are off, for as long as they wait", async (sim) => {
  const status = async () =>
    statusLines(await sim.run("pve1", (cluster) => readStatus(cluster, 1_600)))
      .join(" ")
      .replace(/\s+/g, " ");
  await bootWithoutInternet(sim);
  await sim.wait(120_000);
  expect(await status()).toContain("guests of pve1 may stay off until 5 min after its boot");
  await sim.wait(200_000);
  expect(await status()).toContain("may run at both sites");
});

it("with internet, a primary waits no longer than before for a node that is off", async (sim) => {
  await sim.crash("pve2");
  await sim.crash("pve1");
  sim.node("pve1").boot();
  expect(await secondsUntilRunning(sim, "100")).toBeLessThan(80);
});

it("the setting changes the wait, and its plan says what that costs", async (sim) => {
  await setWait(sim, "10m");
  expect(sim.output.join()).toContain("its guests stay off for up to 10 min");
  await bootWithoutInternet(sim);
  expect(await secondsUntilRunning(sim, "100")).toBeWithin(600, 620);
  await cutInternet(sim);
  await sim.wait(60_000);
  await setWait(sim, "off");
  await bootWithoutInternet(sim);
  expect(await secondsUntilRunning(sim, "100")).toBeLessThan(80);
});

it("a primary whose router is a guest does not wait for it", async (sim) => {
  await addRouter(sim, "101");
  await sim.applySettings();
  await sim.crash("pve1");
  sim.node("pve1").boot();
  expect(await secondsUntilRunning(sim, "101")).toBeLessThan(80);
});

it("a guest that the owner starts during the wait shuts down with the node", async (sim) => {
  await bootWithoutInternet(sim);
  await sim.wait(100_000);
  const pve1 = sim.node("pve1");
  await sim.exec(pve1, pve1.system, ["qm", "start", "100"]);
  shutDownGuests(pve1);
  expect([sim.runningOn("100"), sim.logged(/killed uncleanly/)]).toEqual([["pve1"], []]);
});

it("a primary starts only its router before it has contact, whatever the start order", async (sim) => {
  await sim.addGuest("102", { replicas: ["pve2"], config: "startup: order=1\n" });
  await addRouter(sim, "101", { config: "startup: order=2\n" });
  await sim.applySettings();
  sim.node("pve1").sync();
  await sim.crash("pve1");
  await sim.run("pve2", failover({ acceptRisks: ["alone"], guests: ["100", "102"] }));
  await bootWithoutInternet(sim);
  await sim.wait(240_000);
  expect([...sim.node("pve1").running.keys()]).toEqual(["101"]);
  await cutInternet(sim);
  await sim.wait(120_000);
  expect(["100", "101", "102"].map((id) => sim.runningOn(id))).toEqual([["pve2"], ["pve1"], ["pve2"]]);
});

test("the other node, whose router is slow, does not start a guest that was failed over", () =>
  simulate(HOME, async (sim) => {
    await sim.addGuest("200", { on: "pve2", replicas: ["pve1"] });
    await sim.addGuest("201", { on: "pve2" });
    await setStartMode(sim, "all");
    await sim.crash("pve2");
    await sim.run("pve1", failover({ node: "pve2", guests: ["200"] }));
    await bootWithoutInternet(sim, "pve2");
    await sim.wait(240_000);
    expect([...sim.node("pve2").running.keys()]).toEqual([]);
    await cutInternet(sim);
    expect(await secondsUntilRunning(sim, "201")).toBeLessThan(40);
    expect(sim.runningOn("200")).toEqual(["pve1"]);
  }));

test("without internet, the other node starts its guests after five minutes", () =>
  simulate(HOME, async (sim) => {
    await sim.addGuest("200", { on: "pve2" });
    await setStartMode(sim, "all");
    await bootWithoutInternet(sim, "pve2");
    expect(await secondsUntilRunning(sim, "200")).toBeWithin(300, 320);
  }));

test("a site that has the majority waits too, and the other site needs no unit", () =>
  simulate({ namedSites: { home: ["pve1", "pve2"], parents: ["pve3"] } }, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve3"] });
    await setStartMode(sim, "off");
    expect(sim.nodes.map((node) => node.has(`/etc/systemd/system/${START_UNIT}`))).toEqual([
      true,
      true,
      false,
    ]);
    const home = [sim.node("pve1"), sim.node("pve2")];
    for (const node of home) node.crash();
    for (const node of home) node.island = OFFLINE_ISLAND;
    sim.networkChanged();
    for (const node of home) node.boot();
    expect(await secondsUntilRunning(sim, "100")).toBeWithin(300, 320);
  }));

test("the plan for a primary site names the wait, and only that node gets the unit", () =>
  simulate(PAIR, async (sim) => {
    await sim.run("pve2", (cluster, ui) => setPrimarySite(cluster, "home", YES, ui));
    expect(sim.output.join()).toContain(
      "If pve1 boots without internet, its guests stay off for up to 5 min",
    );
    await sim.applySettings();
    expect(sim.nodes.map((node) => node.has(`/etc/systemd/system/${START_UNIT}`))).toEqual([true, false]);
  }));

test("HA can start a guest with the lock of an interrupted backup while the other guests wait for internet", () =>
  simulate(HOME, async (sim) => {
    await sim.addGuest("100", { ha: true });
    await sim.addGuest("101");
    await setStartMode(sim, "off");
    await sim.wait(20_000);
    const node = sim.node("pve1");
    for (const id of ["100", "101"]) setOption(node, id, "lock", "backup");
    node.sync();
    await bootWithoutInternet(sim);
    await sim.wait(100_000);
    expect([sim.runningOn("100"), sim.runningOn("101")]).toEqual([["pve1"], []]);
  }));
