import { expect, test } from "bun:test";
import { showSavedData } from "../../../../src/failover/unreplicated/saved-data.ts";
import { footprintLines, readFootprint } from "../../../../src/health/footprint.ts";
import { KEEP_DELETED } from "../../../../src/state/settings/keys.ts";
import { killAtSomeChanges, type Simulator } from "../../../sim/simulator.ts";
import { errorOf, failing, failover, OPTIONS, records } from "../../failover/on-simulator.ts";
import { testFailover } from "../../failover/test-one-node.ts";
import { destroy } from "../deleted-guests.ts";
import { DAY_MS, set, skip, timer } from "../scheduled/on-simulator.ts";
import { byHand, configOf, dataOf, restoring } from "../with-points.ts";
import { addHistory, expectAt, it, named, nameOfKind, replicaData, THIN } from "./history.ts";

for (const kind of ["vm", "ct"] as const) {
  it(`a second ${kind} outlives the point and the snapshot from which it was made`, async (sim) => {
    const states = await addHistory(sim, { kind });
    await sim.run("pve3", restoring(states.point, { as: "900" }));
    await sim.run("pve3", restoring("one", { as: "901" }));
    expect(named(sim, "pve1", /-900-/)).toEqual(["pve/vm-900-disk-0", "pve/vm-900-disk-1"]);
    expect(sim.logged(/tune2fs .*vm-900/)).toHaveLength(kind === "ct" ? 2 : 0);
    for (const name of [states.point, "one"]) await sim.run("pve3", restoring(name, { action: "delete" }));
    await expectAt(sim, states.now, []);
    expect([dataOf(sim, "900"), dataOf(sim, "901"), named(sim, "pve2", /auto/)]).toEqual([
      states.atPoint,
      states.one,
      [],
    ]);
  });

  it(`a test failover of a ${kind} leaves its replica as it was`, async (sim) => {
    const states = await addHistory(sim, { kind });
    const before = named(sim, "pve2", /./);
    for (const from of [undefined, states.point]) {
      const report = await sim.run("pve3", (cluster, ui) =>
        testFailover(cluster, { ...OPTIONS, from, waitMs: 60_000 }, ui),
      );
      expect(report?.guests).toMatchObject([{ ok: true, on: "pve2" }]);
    }
    expect([named(sim, "pve2", /./), replicaData(sim)]).toEqual([before, states.replica]);
  });
}

it("mounted data is unchanged when it becomes live, and a busy mount stops the restore early", async (sim) => {
  const states = await addHistory(sim, { kind: "ct" });
  expect((await sim.run("pve3", restoring("one", { action: "mount" }))).volumes).toHaveLength(2);
  await sim.crash("pve1");
  await sim.run("pve2", failover());
  await sim.boot("pve1");
  await sim.wait(200_000);
  await sim.run("pve3", restoring("one", { action: "mount" }));
  await sim.run("pve3", (cluster, ui) => showSavedData(cluster, { ...OPTIONS, id: "100" }, ui));
  const name = await nameOfKind(sim, "unreplicated");
  const leave = failing(sim, /unmount-volume/);
  expect(await errorOf(sim.run("pve3", restoring(name)))).toMatchObject({
    message: expect.stringContaining("cannot be unmounted"),
  });
  expect(sim.runningOn("100")).toEqual(["pve2"]);
  leave();
  await sim.run("pve3", restoring(name));
  await expectAt(sim, states.now, ["one"], "pve2");
  await sim.run("pve3", restoring(undefined, { action: "unmount" }));
  expect(named(sim, "pve1", /mounted/)).toEqual([]);
});

it("the footprint explains every volume of ours", async (sim) => {
  const { point } = await addHistory(sim, { kind: "ct" });
  for (const options of [{}, { as: "900" }, { action: "mount" }] as const)
    await sim.run("pve1", restoring(point, options));
  const commands = async (node: string) => {
    const items = await sim.run("pve3", (cluster) => readFootprint(cluster, node));
    expect(items.flatMap(({ names }) => names)).toHaveLength(
      named(sim, node, /\/(?!(snap_)?vm-100)./).length,
    );
    sim.output.push(...footprintLines(node, items));
    return items.map(({ command }) => command.replace(/100-[\d-]+/, "NAME"));
  };
  expect(await commands("pve1")).toEqual([
    "tailmox restore 100 --unmount",
    "pct stop 900; pct destroy 900",
    "tailmox failover --unreplicated NAME --delete",
    "tailmox restore 100 scheduled --delete",
    "tailmox replicate 100 pve2",
  ]);
  expect(await commands("pve2")).toEqual([
    "tailmox restore 100 scheduled --delete",
    "tailmox replicate 100 pve2 --remove",
  ]);
});

async function addDeleted(sim: Simulator) {
  const states = await addHistory(sim);
  await destroy(sim);
  await sim.wait(200_000);
  return states;
}

it("a deleted guest returns at one of its points, under another VMID", async (sim) => {
  const states = await addDeleted(sim);
  await sim.run("pve3", restoring(states.point, { as: "200" }));
  await byHand(sim, "start", "200");
  expect([dataOf(sim, "200"), named(sim, "pve2", /-100-/)]).toEqual([states.atPoint, []]);
});

it("the disks and points of a deleted guest expire", async (sim) => {
  await addDeleted(sim);
  await set(sim, KEEP_DELETED, "2d");
  sim.interceptors.push((line) =>
    line.includes("timedatectl") ? { stdout: "NTPSynchronized=yes\n" } : undefined,
  );
  expect(named(sim, "pve2", /kept-/)).toHaveLength(4);
  skip(sim, 3 * DAY_MS);
  await timer(sim, "pve2");
  expect([named(sim, "pve2", /-100-/), records(sim)]).toEqual([[], []]);
});

test("bringing a deleted guest back can be killed anywhere", async () => {
  const kills = await killAtSomeChanges(THIN, async (sim, interrupted) => {
    const states = await addDeleted(sim);
    await interrupted("pve3", restoring(undefined));
    await errorOf(sim.run("pve3", restoring(undefined)));
    await byHand(sim, "start", "100");
    expect([dataOf(sim), configOf(sim).sections.size, named(sim, "pve2", /kept-/)]).toEqual([
      states.replica,
      0,
      [],
    ]);
    expect(await nameOfKind(sim, "scheduled")).toBe(states.point);
  });
  expect(kills).toBeGreaterThan(3);
});
