import { expect, test } from "bun:test";
import { problemsOf } from "../../../src/errors.ts";
import { deleteAllSavedData } from "../../../src/failover/unreplicated/saved-data.ts";
import { leaveCluster } from "../../../src/membership/leave/leave.ts";
import { typeCommand } from "../../released/command-line.ts";
import { type Simulator, simulate, type Work } from "../../sim/simulator.ts";
import { failback } from "../failover/failback/simulated.ts";
import { expectRefusal, failover, OPTIONS, records, user } from "../failover/on-simulator.ts";
import { on } from "../failover/on-thin.ts";
import { refusalOf } from "../guests/follow-advice.ts";
import { addKeysAndNames } from "../membership/simulated.ts";
import { addOldGuest, destroy } from "../restore/deleted-guests.ts";
import { addHistory, restoring } from "../restore/with-points.ts";
import { open } from "../storage/thin/syncing.ts";

const IDS = ["100", "101", "102"];
const DELETE_ALL = "failover --unreplicated all --delete --yes";

const deleteAll =
  (options = {}): Work<unknown> =>
  (cluster, ui) =>
    deleteAllSavedData(cluster, { ...OPTIONS, ...options }, ui);
const leave =
  (options = {}): Work<unknown> =>
  (cluster, ui) =>
    leaveCluster(cluster, { yes: true, dryRun: false, acceptRisks: [], ...options }, ui);

/** The guests that have saved volumes. */
function withSaved(sim: Simulator): string[] {
  const names = sim.nodes.flatMap((node) => [...node.volumes.keys()]);
  return [...new Set(names.flatMap((name) => /\/kept-(\d+)-/.exec(name)?.[1] ?? []))].sort();
}

/** Three guests have failed over to pve2, and pve1 has saved their changes. */
function afterOutage(
  storage: "thin" | "zfs",
  body: (sim: Simulator) => Promise<void>,
  before?: (sim: Simulator) => Promise<void>,
): Promise<void> {
  return simulate({ nodes: 2, qdevice: true, storage, sites: [["pve1"], ["pve2"]] }, async (sim) => {
    addKeysAndNames(sim);
    for (const id of IDS) await sim.addGuest(id, { replicas: ["pve2"], address: `192.168.1.${id}` });
    await sim.enableNetwork();
    await before?.(sim);
    for (const id of IDS) sim.write(id);
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    await sim.boot("pve1");
    await sim.wait(150_000);
    expect(withSaved(sim)).toEqual(IDS);
    sim.output.length = 0;
    await body(sim);
  });
}

async function takeSnapshots(sim: Simulator): Promise<void> {
  for (const id of ["100", "101"]) await on(sim, "pve1", `qm snapshot ${id} own`);
}

test.each(["thin", "zfs"] as const)("on %s, all saved data goes with one plan and one question", (storage) =>
  afterOutage(storage, async (sim) => {
    await expectRefusal(sim, "E_NOT_AGREED", "pve2", deleteAll({ yes: false }));
    let questions = 0;
    const ask = { ...user(false), goOn: async () => ++questions > 0 };
    await sim.run("pve2", deleteAll({ yes: false }), { ask });
    expect(sim.output.join("\n")).toContain("destroys saved data: changes from guests 100, 101, 102. ");
    expect([questions, withSaved(sim), records(sim)]).toEqual([1, [], []]);
    expect(await typeCommand(sim, "pve2", DELETE_ALL)).toMatchObject({
      json: { result: { outcome: "nothing to do" } },
    });
  }),
);

test("the owner's snapshots stay, and the command fails once it has deleted the rest", () =>
  afterOutage(
    "thin",
    async (sim) => {
      for (const line of [`${DELETE_ALL} --with-snapshots own`, "failover --unreplicated all"])
        expect(await typeCommand(sim, "pve2", line)).toMatchObject({ json: { error: { code: "E_USAGE" } } });
      const { json } = await typeCommand(sim, "pve2", DELETE_ALL);
      expect(json).toMatchObject({ error: { code: "E_RISK" }, result: { outcome: "deleted" } });
      expect(withSaved(sim)).toEqual(["100", "101"]);
    },
    takeSnapshots,
  ));

test("a guest that is called all is meant by that word", () =>
  afterOutage("thin", async (sim) => {
    await on(sim, "pve2", "qm set 101 --name all");
    await typeCommand(sim, "pve2", DELETE_ALL);
    expect(withSaved(sim)).toEqual(["100", "102"]);
  }));

test("a snapshot is not lost because one saved state passes it on to the next", () =>
  simulate({}, async (sim) => {
    await addHistory(sim);
    for (const point of ["three", "one"]) await sim.run("pve1", restoring(point));
    const result = await sim.run("pve1", (cluster, ui) => deleteAllSavedData(cluster, OPTIONS, ui));
    expect(result?.failure?.message).toEndWith("this would also destroy your snapshots three and two");
  }));

test("the disks of a deleted guest need their own consent, also in a leave", () =>
  simulate({ nodes: 2, qdevice: true }, async (sim) => {
    await addOldGuest(sim);
    await destroy(sim);
    await sim.wait(120_000);
    await expectRefusal(sim, "E_RISK", "pve2", deleteAll());
    await expectRefusal(sim, "E_RISK", "pve2", leave({ acceptRisks: ["saved-data"] }));
    expect(sim.output.join("\n")).toContain("!! That includes WHOLE DISKS");
    await sim.run("pve2", deleteAll({ acceptRisks: ["whole-disk"] }));
    expect(withSaved(sim)).toEqual([]);
  }));

test("leave lists every obstacle in one refusal, and deletes nothing then", () =>
  afterOutage(
    "thin",
    async (sim) => {
      expect(problemsOf(await refusalOf(sim.run("pve2", leave()))).map(({ message }) => message)).toEqual([
        expect.stringMatching(/^100-\S+ cannot be deleted: this would also destroy your snapshot own$/),
        expect.stringMatching(/^101-\S+ cannot be deleted: this would also destroy your snapshot own$/),
        "guests 100, 101, 102 on pve2 would have no network any more",
        "Leaving deletes the saved data that involves this node",
      ]);
      open(sim, "pve1", /^kept-102/);
      const error = await refusalOf(sim.run("pve2", leave({ acceptRisks: ["saved-data", "whole-disk"] })));
      expect(problemsOf(error)[2]?.message).toMatch(/^102-\S+ cannot be deleted: .* is in use$/);
      expect(withSaved(sim)).toEqual(IDS);
    },
    takeSnapshots,
  ));

test("leave deletes the saved data only for an owner who types yes", () =>
  afterOutage("thin", async (sim) => {
    await sim.run("pve2", failback());
    await expectRefusal(sim, "E_RISK", "pve2", leave({ yes: false }), { ask: user(false) });
    await expectRefusal(sim, "E_RISK", "pve2", leave(), { ask: user(true) });
    sim.output.length = 0;
    await sim.run("pve2", leave({ yes: false }), { ask: user(true) });
    expect([withSaved(sim), IDS.flatMap((id) => sim.runningOn(id))]).toEqual([[], ["pve1", "pve1", "pve1"]]);
  }));
