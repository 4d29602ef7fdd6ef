import { describe, expect, test } from "bun:test";
import { lowestVmid, parseVmidRules, temporaryVmid, withUsedVmids } from "../../../src/pve/guests/vmids.ts";
import { setVersion, USED_IDS, uidOfGuest } from "../../sim/programs/guest-identity.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import {
  backedUp,
  configOf,
  KINDS,
  LAYOUT,
  openDisks,
  rehearse,
  said,
  volumesOn,
} from "../failover/backed-up.ts";
import { errorOf, failover } from "../failover/on-simulator.ts";
import { expectRefusal, prepareHosts, runUp, skipForecast } from "../membership/up/simulated.ts";
import { addHistory, byHand, it, restoring } from "../restore/with-points.ts";

function enforce(sim: Simulator, options: string, used = "100\n"): void {
  for (const node of sim.nodes) setVersion(node, "9.3.1");
  sim.node("pve1").write("/etc/pve/datacenter.cfg", `next-id: enforce=1,${options}\n`);
  sim.node("pve1").write(USED_IDS, used);
}

test.each([
  ["", 101, 999_998_000],
  ["lower=200,upper=300", 200, 999_998_000],
  ["unique=1", 106, 999_998_000],
  ["upper=101", 101, 999_998_000],
  ["enforce=1", 101, 999_999],
  ["enforce=1,upper=101", undefined, undefined],
  ["enforce=1,unique=1,upper=300", 106, 289],
  ["enforce=1,unique=1,upper=1000000000", 106, 999_998_001],
])("with next-id: %s, a guest gets %p, and a spare guest %p", (options, lowest, spare) => {
  const rules = parseVmidRules(`next-id: ${options}\n`, "290-299\n103-105\nnone\n101-104\n999998000\n9-1\n");
  const isTaken = (id: number) => id === 100;
  expect(lowestVmid(rules, isTaken)).toBe(lowest);
  expect(temporaryVmid(rules, isTaken, [999_998_000, 999_998_999])).toBe(spare);
});

test("a list of used VMIDs is rewritten only if it lacks one", () => {
  expect(withUsedVmids("105\n100-102\n", "101", "105\n")).toBe("105\n100-102\n");
  expect(withUsedVmids("105\n100-102\n", "103\n200-201\n", "104")).toBe("100-105\n200-201\n");
});

describe("with an enforced range of unique VMIDs", () => {
  test.each(KINDS)("%s passes its test, and fails over", (_, kind, type) =>
    simulate(LAYOUT, async (sim) => {
      const { saved } = await backedUp(sim, kind, type);
      enforce(sim, "unique=1,upper=200", "100\n199\n");
      await sim.run("pve2", rehearse());
      expect(sim.logged(/(?:create|restore) 198 .*--tags tailmox-no-/)).toHaveLength(1);
      await sim.crash("pve1");
      await sim.run("pve2", failover());
      expect([openDisks(sim), [...sim.node("pve2").db.guests.keys()]]).toEqual([[saved], ["100"]]);
      expect(volumesOn(sim, "pve2")).toEqual([expect.stringContaining("-100-disk-")]);
      expect(configOf(sim).text).not.toContain("tags");
    }),
  );

  test("a failover from a backup names a range that is used up, and works once it is wider", () =>
    simulate(LAYOUT, async (sim) => {
      await backedUp(sim);
      enforce(sim, "unique=1,upper=102", "100-101\n");
      await sim.crash("pve1");
      await errorOf(sim.run("pve2", failover()));
      expect(said(sim)).toContain("no spare VMID");
      sim.node("pve2").write("/etc/pve/datacenter.cfg", "next-id: enforce=1,unique=1,upper=103\n");
      await sim.run("pve2", failover());
      expect(sim.runningOn("100")).toEqual(["pve2"]);
    }));

  it("the clone of a replica boots, and uses none of the owner's VMIDs", async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    enforce(sim, "unique=1,upper=101");
    await sim.run("pve2", rehearse());
    expect([sim.logged(/qm start 999999000/).length, sim.node("pve1").read(USED_IDS)]).toEqual([1, "100\n"]);
  });

  it("restore --as takes only an allowed VMID and lists it, but a deleted guest gets its own back", async (sim) => {
    await addHistory(sim);
    enforce(sim, "unique=1,upper=200", "100-101\n");
    const expectRefused = async (point: string | undefined) => {
      for (const as of ["101", "200"])
        expect(await errorOf(sim.run("pve1", restoring(point, { as })))).toMatchObject({
          likely: expect.stringContaining("next-id"),
        });
    };
    await expectRefused("one");
    await sim.run("pve1", restoring("one", { as: "150" }));
    expect(sim.node("pve1").read(USED_IDS)).toBe("100-101\n150\n");
    await byHand(sim, "stop", "100");
    await byHand(sim, "destroy", "100", "--purge");
    await expectRefused(undefined);
    expect(await sim.run("pve1", restoring(undefined))).toMatchObject({ outcome: "undeleted" });
  });
});

describe("a join", () => {
  const META = (letter: string) => `meta: rtime=1,uid=${letter.repeat(20)}\n`;

  function joining(title: string, options: string, body: (sim: Simulator) => Promise<void>): void {
    const story = async (sim: Simulator) => {
      await sim.addGuest("100", { running: false, config: META("a") });
      await sim.addGuest("100", { on: "pve3", running: false, config: META("b") });
      await sim.addGuest("5000", { on: "pve3", config: META("a") });
      enforce(sim, options, "100\n200\n");
      sim.node("pve3").write(USED_IDS, "100\n201\n");
      for (const name of ["pve1", "pve3"]) sim.node(name).write("/etc/pve/cluster-id", `${name}\n`);
      skipForecast(sim);
      prepareHosts(sim);
      await body(sim);
    };
    test(title, () => simulate({ nodes: 2, standalone: 1 }, story));
  }

  joining(
    "renumbers by the cluster's rules, imports the used VMIDs, and lets no uid exist twice",
    "lower=200,unique=1",
    async (sim) => {
      await runUp(sim, "pve3", { renumber: true });
      const node = sim.node("pve3");
      expect(["100", "202", "5000"].map((id) => uidOfGuest(node, id)?.[0])).toEqual(["a", "b", undefined]);
      expect([node.read(USED_IDS), node.read("/etc/pve/cluster-id")]).toEqual([
        "100\n200-202\n5000\n",
        "pve1\n",
      ]);
      expect(said(sim)).not.toMatch(/cluster-id|used-guest-ids/);
    },
  );

  joining("is refused if no VMID is left for a renumbering", "lower=200,unique=1,upper=202", (sim) =>
    expectRefusal(sim, "E_GUESTS", () => runUp(sim, "pve3", { renumber: true })),
  );
});
