import { describe, expect, test } from "bun:test";
import { readConflicts } from "../../../src/config-merge/conflicts.ts";
import { showSavedData } from "../../../src/failover/unreplicated/saved-data.ts";
import { diagnoseCluster } from "../../../src/health/doctor.ts";
import { setVersion, uidOfGuest } from "../../sim/programs/guest-identity.ts";
import { PENDING } from "../../sim/programs/upgrade.ts";
import { type Layout, type Simulator, simulate } from "../../sim/simulator.ts";
import { backedUp, LAYOUT, rehearse, said } from "../failover/backed-up.ts";
import { failback } from "../failover/failback/simulated.ts";
import { before, errorOf, failover, OPTIONS } from "../failover/on-simulator.ts";
import { bringBack, failOverFrom, planned } from "../migrate/failed-over.ts";
import { editConfig, migrate, stateOf } from "../migrate/simulated.ts";
import { addHistory, byHand, configOf, restoring } from "../restore/with-points.ts";
import { addGuest, failure, prepare, upgrade } from "../upgrade/simulated.ts";

const [OLD, NEW] = ["9.2.11", "9.3.1"];
const UID = "z".repeat(20);
const META = `meta: ctime=5,rtime=7,uid=${UID}\n`;

function it(title: string, body: (sim: Simulator) => Promise<void>, layout: Layout = {}): void {
  test(title, () => simulate(layout, body));
}

/** The nodes get these versions in their order. The last one applies to all further nodes. */
function setVersions(sim: Simulator, ...versions: string[]): void {
  for (const [index, node] of sim.nodes.entries()) setVersion(node, versions[index] ?? versions.at(-1) ?? "");
}

const uid = (sim: Simulator, id = "100") => uidOfGuest(sim.node("pve2"), id);
/** Any change makes Proxmox write the configuration. */
const touch = (sim: Simulator, id = "100") => byHand(sim, "set", id, "--cores", "2");

async function findingsOf(sim: Simulator, id: string) {
  const { findings } = await sim.run("pve1", (cluster) => diagnoseCluster(cluster, 8_000));
  return findings.filter((one) => one.id === id);
}

describe.each(["vm", "ct"] as const)("a %s keeps a uid that is younger than its restore points", (kind) => {
  async function addUpdated(sim: Simulator) {
    await addHistory(sim, { kind });
    setVersions(sim, NEW);
    await touch(sim);
    expect(uid(sim)).toBeString();
    return uid(sim);
  }

  it("in a restore and its reversal", async (sim) => {
    const own = await addUpdated(sim);
    const { saved } = await sim.run("pve1", restoring("two"));
    expect(uid(sim)).toBe(own);
    await sim.run("pve1", restoring(saved));
    expect(uid(sim)).toBe(own);
  });

  it("in a failover to an older point", async (sim) => {
    const own = await addUpdated(sim);
    await sim.crash("pve1");
    await sim.run("pve2", failover({ from: "one" }));
    expect([sim.runningOn("100"), uid(sim)]).toEqual([["pve2"], own]);
  });
});

describe("a uid that was assigned after a failover stays", () => {
  async function failOverAndUpdate(sim: Simulator) {
    await sim.addGuest("100", { replicas: ["pve2"] });
    sim.write("100");
    await failOverFrom(sim);
    setVersions(sim, NEW);
    await touch(sim);
    return uid(sim);
  }

  for (const isBack of [true, false])
    it(`in failback --undo, with the node ${isBack ? "back" : "offline"}`, async (sim) => {
      const own = await failOverAndUpdate(sim);
      if (isBack) await bringBack(sim);
      await sim.run("pve3", failback({ undo: true, node: "pve1", guests: ["100"] }));
      expect([sim.node("pve2").db.guests.get("100")?.node, uid(sim)]).toEqual(["pve1", own ?? "none"]);
    });
});

describe("a copy does not get the uid", () => {
  it("in restore --as and in a test failover", async (sim) => {
    await addHistory(sim, { config: META });
    await sim.run("pve1", restoring("one", { as: "900" }));
    expect(configOf(sim, "900").settings.get("meta")).toBe("ctime=5");
    let clone: string | undefined;
    before(sim, /qm start 999999/, () => {
      clone = configOf(sim, "999999000").settings.get("meta");
    });
    await sim.run("pve2", rehearse({ guests: ["100"] }));
    expect([clone, uid(sim)]).toEqual(["ctime=5", UID]);
  });

  for (const isTaken of [false, true])
    it(`and a deleted guest has it again, unless it is taken: ${isTaken}`, async (sim) => {
      await addHistory(sim, { config: META });
      await byHand(sim, "stop", "100");
      await byHand(sim, "destroy", "100", "--purge");
      if (isTaken) await sim.addGuest("200", { config: META });
      await sim.run("pve1", restoring("two"));
      expect(uid(sim)).toBe(isTaken ? undefined : UID);
    });
});

for (const type of ["nfs", "pbs"] as const)
  it(
    `a failover from an older backup on ${type} keeps the uid, and sees no changed configuration`,
    async (sim) => {
      await backedUp(sim, "vm", type);
      setVersions(sim, NEW);
      sim
        .node("pve1")
        .write(
          "/etc/pve/nodes/pve1/qemu-server/100.conf",
          META + sim.node("pve1").read("/etc/pve/nodes/pve1/qemu-server/100.conf"),
        );
      await sim.crash("pve1");
      await sim.run("pve2", failover());
      expect([sim.runningOn("100"), uid(sim)]).toEqual([["pve2"], UID]);
      expect(sim.logged(/--live-restore/)).toHaveLength(type === "pbs" ? 1 : 0);
      expect(said(sim)).not.toContain("differs from the backup");
    },
    LAYOUT,
  );

describe("with a node that is too old for uids", () => {
  for (const undo of [false, true])
    it(`a failback to it is refused before the shutdown until it is updated (undo: ${undo})`, async (sim) => {
      setVersions(sim, OLD, NEW);
      await sim.addGuest("100", { replicas: ["pve2"] });
      sim.write("100");
      expect(await findingsOf(sim, "migration-one-way")).toMatchObject([
        { members: ["pve1"], fix: "tailmox upgrade" },
      ]);
      await failOverFrom(sim);
      await touch(sim);
      await bringBack(sim);
      sim.log.length = 0;
      const { left } = await sim.run("pve3", failback({ undo }));
      expect(left).toMatchObject([{ why: expect.stringContaining("pve1 runs Proxmox VE 9.2.11") }]);
      expect([sim.logged(/shutdown|migrate/), stateOf(sim)]).toEqual([[], "running on pve2"]);
      expect(left[0]?.fix).toEndWith("tailmox upgrade");
      sim.node("pve1").write(PENDING, `Inst pve-manager [${OLD}] (${NEW} Proxmox [all])\n`);
      // The upgrade asks for this first.
      await sim.run("pve3", (cluster, ui) => showSavedData(cluster, { ...OPTIONS, id: "100" }, ui));
      await upgrade(sim, {}, "pve3");
      await sim.run("pve3", failback({ undo }));
      expect([stateOf(sim), await findingsOf(sim, "migration-one-way")]).toEqual(["running on pve1", []]);
    });

  for (const [what, spec, isRefused] of [
    ["a VM without a uid", {}, false],
    ["a VM with a uid", { config: META }, true],
    ["a container", { kind: "ct" }, true],
  ] as const)
    it(`the migration of ${what} to it is ${isRefused ? "refused" : "planned"}`, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2"], ...spec });
      setVersions(sim, NEW, OLD);
      sim.log.length = 0;
      if (!isRefused) return void expect(await planned(sim, "pve2")).toContain("guest 100");
      expect(await errorOf(migrate(sim, { restart: true }))).toMatchObject({ code: "E_MOVE" });
      expect(sim.logged(/shutdown|migrate/)).toEqual([]);
    });

  it("a VM whose pending changes would give it a uid is refused too", async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    editConfig(sim, (text) => `${text}\n[PENDING]\ncores: 2\n`);
    setVersions(sim, NEW, OLD);
    expect(await errorOf(planned(sim, "pve2"))).toMatchObject({ likely: expect.stringContaining("uid") });
  });

  it("a migration away from it warns of the way back", async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    setVersions(sim, OLD, NEW);
    expect(await planned(sim, "pve2")).toContain("may be unable to migrate back");
  });

  it(
    "a guest on LVM-thin still fails back to it",
    async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2"] });
      setVersions(sim, OLD, NEW);
      await failOverFrom(sim);
      await touch(sim);
      await bringBack(sim);
      await sim.run("pve3", failback());
      expect(stateOf(sim)).toBe("running on pve1");
    },
    { storage: "thin" },
  );

  it("the failback from it returns the uid that it has dropped", async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"], config: META });
    setVersions(sim, NEW, OLD);
    await failOverFrom(sim);
    await touch(sim);
    expect(uid(sim)).toBeUndefined();
    await bringBack(sim);
    await sim.run("pve3", failback());
    expect([stateOf(sim), `meta: ${configOf(sim).settings.get("meta")}\n`]).toEqual([
      "running on pve1",
      META,
    ]);
  });

  it("upgrade --move refuses a guest that could not return, and moves it if the update cures that", async (sim) => {
    await prepare(sim);
    setVersions(sim, NEW, OLD, NEW);
    expect((await failure(sim, { move: ["200"] })).likely).toContain("could not return from pve3");
    expect(sim.logged(/qm /)).toEqual([]);
    const node = sim.node("pve2");
    node.write(PENDING, `${node.read(PENDING)}Inst pve-manager [${OLD}] (${NEW} Proxmox [all])\n`);
    await upgrade(sim, { move: ["200"] });
    expect([sim.logged(/qm migrate/).length, sim.runningOn("200")]).toEqual([2, ["pve2"]]);
  });

  it("upgrade --move does not choose it", async (sim) => {
    await prepare(sim);
    await addGuest(sim, "202", { config: META, replicas: ["pve1", "pve3"] });
    setVersions(sim, OLD, NEW);
    await upgrade(sim, { move: ["202"] }, "pve3");
    expect(sim.logged(/qm migrate/)[0]).toStartWith("pve2: qm migrate 202 pve3");
  });
});

describe("after a split", () => {
  const PATH = "/etc/pve/nodes/pve3/qemu-server/100.conf";

  async function meet(sim: Simulator, winner: string): Promise<void> {
    await sim.wait(4_000);
    sim.node(winner).db.version += 100_000;
    await sim.partition();
    await sim.wait(120_000);
  }

  async function split(sim: Simulator): Promise<void> {
    await sim.addGuest("100", { on: "pve3", replicas: ["pve2"] });
    await sim.wait(4_000);
    await sim.partition("pve3");
    sim.node("pve3").expectedVotes = 1;
    await sim.wait(4_000);
  }

  const assign = (sim: Simulator, name: string, path: string, letter: string) =>
    sim.node(name).write(path, META.replaceAll("z", letter) + sim.node(name).read(path));

  it("a uid alone is no change that is set aside", async (sim) => {
    await split(sim);
    assign(sim, "pve3", PATH, "a");
    await meet(sim, "pve1");
    expect(await findingsOf(sim, "changes-set-aside")).toEqual([]);
  });

  for (const winner of ["pve1", "pve3"])
    it(`two uids of a guest that was failed over are no conflict, if ${winner} wins`, async (sim) => {
      await split(sim);
      await sim.run("pve2", failover({ node: "pve3" }));
      assign(sim, "pve3", PATH, "a");
      assign(sim, "pve2", PATH.replace("pve3", "pve2"), "b");
      await meet(sim, winner);
      expect(await sim.run("pve1", ({ here }) => readConflicts(here))).toEqual([]);
      expect([sim.node("pve1").db.guests.get("100")?.node, uid(sim)]).toEqual(["pve2", "b".repeat(20)]);
    });
});
