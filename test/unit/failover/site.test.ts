import { expect, test } from "bun:test";
import { runTest } from "../../../src/commands/failover.ts";
import { failbackCommands, readFailoverOverview } from "../../../src/failover/report.ts";
import { STORAGE_SERVER } from "../../../src/state/settings/keys.ts";
import { writeSettings } from "../../../src/state/settings/settings.ts";
import { addBackupStorage, backUp } from "../../sim/programs/backups.ts";
import { moveConfig } from "../../sim/programs/guests.ts";
import { killAtEachChange } from "../../sim/simulator.ts";
import { said } from "./backed-up.ts";
import { failback } from "./failback/simulated.ts";
import { before, errorOf, expectRefusal, failover, OPTIONS, records, user } from "./on-simulator.ts";
import {
  addGuests,
  crashHome,
  expectSavedOnReturn,
  failHome,
  IDS,
  it,
  placesOf,
  SITES,
  startsOf,
} from "./two-sites.ts";

const OFFSITE = ["pve3", "pve3", "pve3"];
const AT_HOME = ["pve1", "pve2", "pve1"];
const FIVE = { nodes: 5, namedSites: { home: ["pve1", "pve2"], parents: ["pve3", "pve4", "pve5"] } };

it("a site fails over and back with one consent, one forced quorum and one start order", async (sim) => {
  const writes = await addGuests(sim);
  await crashHome(sim);
  await expectRefusal(sim, "E_RISK", "pve3", failHome({ acceptRisks: [] }));
  const asked: string[] = [];
  const agree = (what: string) => async () => asked.push(what) > 0;
  const ask = { ...user(true), goOn: agree("plan"), typedYes: agree("off") };
  const result = await sim.run("pve3", failHome({ acceptRisks: [], yes: false }), { ask });
  expect(result).toMatchObject({ node: "home", nodes: ["pve1", "pve2"], alone: true, left: [] });
  expect(asked).toEqual(["off", "plan"]);
  expect(sim.logged(/: pvecm expected/)).toHaveLength(1);
  expect(startsOf(sim)).toEqual(IDS);
  expect(placesOf(sim)).toEqual(OFFSITE);
  expect(failbackCommands(await sim.run("pve3", readFailoverOverview), IDS)).toEqual([
    "tailmox failback home",
  ]);
  await expectSavedOnReturn(sim, writes);
  expect((await sim.run("pve1", failback({ node: "parents" }))).outcome).toBe("nothing to do");
  const { guests } = await sim.run("pve1", failback({ node: "home" }));
  expect(guests.map(({ guest }) => guest)).toEqual(IDS);
  expect(placesOf(sim)).toEqual(AT_HOME);
});

it("the failover of a site is undone whether or not each node is back", async (sim) => {
  const [, write] = await addGuests(sim);
  await crashHome(sim);
  await sim.run("pve3", failHome({ guests: ["100", "101"] }));
  await sim.boot("pve2");
  const { left } = await sim.run("pve3", failback({ node: "home", undo: true }));
  expect([left, placesOf(sim)]).toEqual([[], ["", "pve2", ""]]);
  await sim.boot("pve1");
  expect(placesOf(sim)).toEqual(AT_HOME);
  expect(sim.whereIs(write)).toContain("pve2:vm-101-disk-0");
});

it("the guests of a site share the memory elsewhere, in a test as in a failover", async (sim) => {
  await addGuests(sim);
  await sim.addGuest("103", { replicas: ["pve2"] });
  sim.node("pve3").files.set("/proc/meminfo", "MemAvailable: 1400000 kB\n");
  const options = { ...OPTIONS, node: "home", waitMs: 1_000 };
  const { result } = await sim.run("pve1", (cluster, ui) => runTest(cluster, options, ui));
  const untested = ["102", "103"].map((guest) => ({ guest, on: null }));
  const tested = ["100", "101"].map((guest) => ({ guest, on: "pve3" }));
  expect(result).toMatchObject({ node: "home", guests: [...untested, ...tested] });
  await crashHome(sim);
  const { left } = await sim.run("pve3", failHome());
  expect(left).toMatchObject([
    { guest: "102", why: expect.stringContaining("--accept-risk memory") },
    { guest: "103" },
  ]);
});

it("the restores of a site share the space, and a test does without the site's backup server", async (sim) => {
  addBackupStorage(sim).freeBytes = 1.5 * 2 ** 30;
  await sim.addGuest("100");
  await sim.addGuest("101", { on: "pve2" });
  for (const id of ["100", "101"]) backUp(sim, id);
  const server = { ...STORAGE_SERVER, key: "served-by.vault" };
  await sim.run("pve3", ({ here }) => writeSettings(here, [[server, "home"]]));
  const options = { ...OPTIONS, node: "site:Home", waitMs: 1_000 };
  const { result } = await sim.run("pve3", (cluster, ui) => runTest(cluster, options, ui));
  expect(result).toMatchObject({ guests: [{ on: null }, { on: null }] });
  // A real failover uses the server if it still answers.
  await crashHome(sim);
  const { left } = await sim.run("pve3", failHome());
  expect(left).toEqual([{ guest: "101", why: expect.stringContaining("--accept-risk disk-space") }]);
  expect(sim.runningOn("100")).toEqual(["pve3"]);
});

it("a node of the site that is online keeps its guests and gets none", async (sim) => {
  await sim.addGuest("100", { replicas: ["pve3", "pve2"] });
  await sim.addGuest("101", { on: "pve2", replicas: ["pve3"] });
  await sim.addGuest("102", { replicas: ["pve2"] });
  await expectRefusal(sim, "E_NODE_ALIVE", "pve3", failHome());
  await sim.crash("pve1");
  await expectRefusal(sim, "E_OWN_NODE", "pve2", failHome());
  expect((await sim.run("pve3", failHome({ guests: ["101"] }))).left).toMatchObject([
    { why: expect.stringContaining("pve2 is online") },
  ]);
  const { left } = await sim.run("pve3", failHome());
  expect(placesOf(sim)).toEqual(["pve3", "pve2", ""]);
  expect(said(sim)).toContain("pve2 at site home is online");
  expect(left[0]?.why).toContain("tailmox failover pve1 102");
  await sim.run("pve3", failover({ guests: ["102"] }));
  expect(sim.runningOn("102")).toEqual(["pve2"]);
});

it("a node that returns during the failover keeps its guests, and the other's still start", async (sim) => {
  await addGuests(sim);
  await crashHome(sim);
  const goOn = () => sim.boot("pve1").then(() => true);
  await errorOf(sim.run("pve3", failHome({ yes: false }), { ask: { ...user(true), goOn } }));
  await sim.wait(60_000);
  expect(placesOf(sim)).toEqual(["pve1", "pve3", "pve1"]);
});

for (const mover of ["HA", "a failover", "a failover that did not start it"])
  it(`a guest fails over after it was moved inside the site by ${mover}`, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2", "pve3"], ha: mover === "HA" });
    const writes = sim.write("100");
    await sim.runJob("100-0");
    writes.push(...sim.write("100"));
    await sim.crash("pve1");
    if (mover.endsWith("start it")) before(sim, /qm start/, () => sim.node("pve2").crash());
    await (mover === "HA" ? sim.wait(150_000) : errorOf(sim.run("pve2", failover())));
    expect(sim.node("pve3").db.guests.get("100")?.node).toBe("pve2");
    writes.push(...sim.write("100"));
    await sim.crash("pve2");
    await sim.run("pve3", failHome());
    if (mover === "HA") await sim.wait(150_000);
    expect(sim.runningOn("100")).toEqual(["pve3"]);
    await expectSavedOnReturn(sim, writes);
    // The job to pve1 has to run once from the new node.
    await sim.wait(60_000);
    await sim.run("pve3", failback({ node: "home" }));
    expect(sim.runningOn("100")).toEqual(["pve1"]);
  });

it(
  "a guest that HA has moved out of the site gets one record, for the node on which it ran",
  async (sim) => {
    await sim.addGuest("100", { on: "pve2", replicas: ["pve1", "pve3"], ha: true });
    await crashHome(sim);
    await sim.wait(150_000);
    for (const job of ["100-0", "100-1"]) await errorOf(sim.runJob(job));
    expect((await sim.run("pve3", failHome())).byHa).toEqual(["100"]);
    expect(records(sim, "pve3")).toMatchObject([{ lost: "pve2" }]);
  },
  FIVE,
);

it(
  "the origin of a guest that HA has stranded is not guessed",
  async (sim) => {
    await sim.addGuest("100", { on: "pve2", replicas: ["pve5"], ha: true });
    await sim.addGuest("101", { on: "pve2", replicas: ["pve1", "pve5"], ha: true });
    await crashHome(sim);
    for (const id of ["100", "101"]) moveConfig(sim.node("pve3"), id, "pve3");
    await sim.wait(20_000);
    const { left } = await sim.run("pve3", failHome());
    expect(left).toMatchObject([{ guest: "100", why: expect.stringContaining("tailmox failover pve2 100") }]);
    await sim.run("pve3", failover({ node: "pve2", guests: ["100"] }));
    expect(placesOf(sim)).toEqual(["pve5", "pve5", ""]);
    expect(records(sim, "pve3").map(({ lost }) => lost)).toEqual(["pve2", "pve2"]);
  },
  FIVE,
);

test.each(["the command", "the service"])(
  "after a kill, %s finishes the failover of a site in start order",
  async (who) => {
    const kills = await killAtEachChange(
      SITES,
      async (sim, interrupted) => {
        const writes = await addGuests(sim);
        await crashHome(sim);
        await interrupted("pve3", failHome());
        if (who === "the service" && records(sim, "pve3").length > 0) await sim.wait(60_000);
        else await sim.run("pve3", failHome());
        expect(placesOf(sim)).toEqual(OFFSITE);
        expect(startsOf(sim)).toEqual(IDS);
        if (process.env.TAILMOX_FAULTS) await expectSavedOnReturn(sim, writes);
      },
      process.env.TAILMOX_FAULTS ? 1 : 7,
    );
    expect(kills).toBeGreaterThan(2);
  },
);
