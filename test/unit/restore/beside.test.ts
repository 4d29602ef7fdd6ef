import { expect, test } from "bun:test";
import { formatGuestsWithPoints, formatPoints } from "../../../src/restore/list.ts";
import { readCosts } from "../../../src/versions/cost.ts";
import { readAllVersions } from "../../../src/versions/list.ts";
import { addBackupStorage, backUp } from "../../sim/programs/backups.ts";
import { killAtEachChange, killAtSomeChanges } from "../../sim/simulator.ts";
import { errorOf, expectRefusal } from "../failover/on-simulator.ts";
import {
  addHistory,
  byHand,
  configOf,
  dataOf,
  expectAt,
  it,
  namesOf,
  pointsOf,
  restoring,
} from "./with-points.ts";

it("the list shows each kind with its time and nodes, and fits 80 columns", async (sim) => {
  await addHistory(sim, { config: "name: photos\n" });
  const { saved } = await sim.run("pve1", restoring("two"));
  const found = await sim.run("pve3", (cluster) => readAllVersions(cluster));
  const costs = await sim.run("pve3", (cluster) => readCosts(cluster, found));
  const lines = formatPoints(found, "100", costs);
  expect(
    lines.slice(0, 6).map((line) =>
      line
        .replace(/ +today \d\d:\d\d/, "")
        .split(/ {2,}/)
        .slice(0, 3),
    ),
  ).toEqual([
    ["point", "taken (UTC)", "kind"],
    ["replica", "replica", "pve2"],
    [saved ?? "", "saved state", "pve1"],
    ["three", "your snapshot", "pve1"],
    ["two", "your snapshot", "pve1, pve2"],
    ["one", "your snapshot", "pve1, pve2"],
  ]);
  const overview = formatGuestsWithPoints(found, undefined);
  expect(overview[1]).toMatch(/^100 photos +pve1 +5 +today/);
  expect([...lines, ...overview].filter((line) => line.length > 80)).toEqual([]);
  await sim.crash("pve1");
  const partial = formatPoints(await sim.run("pve3", (cluster) => readAllVersions(cluster)), "100", costs);
  expect(partial.join("\n")).toContain("!! The points that only pve1 has may be missing");
});

test("--as starts the point without a network and leaves the guest alone, wherever it is killed", async () => {
  const kills = await killAtEachChange({}, async (sim, interrupted) => {
    const states = await addHistory(sim);
    await interrupted("pve2", restoring("two", { as: "900" }));
    expect(await sim.run("pve2", restoring("two", { as: "900" }))).toMatchObject({
      guest: "900",
      node: "pve1",
    });
    expect([sim.runningOn("900"), dataOf(sim, "900")]).toEqual([["pve1"], states.two]);
    const { settings } = configOf(sim, "900");
    expect([settings.get("cores"), settings.has("net0"), settings.has("onboot")]).toEqual([
      "2",
      false,
      false,
    ]);
    await expectAt(sim, states.now);
  });
  expect(kills).toBeGreaterThan(3);
});

it("--as takes no VMID that is in use, and works from the replica while the guest's node is down", async (sim) => {
  const states = await addHistory(sim);
  await expectRefusal(sim, "E_RESTORE_POINT", "pve1", restoring("two", { as: "100" }));
  await sim.crash("pve1");
  await sim.run("pve3", restoring("two", { as: "900" }));
  expect([sim.runningOn("900"), dataOf(sim, "900")]).toEqual([["pve2"], states.two]);
  await sim.boot("pve1");
  await sim.wait(60_000);
  // The replica could not drop the snapshot on which that guest depends.
  expect(await errorOf(sim.run("pve1", restoring("one")))).toMatchObject({
    fix: "delete that clone, on pve2: qm stop 900; qm destroy 900",
  });
  await byHand(sim, "stop", "900");
  await byHand(sim, "destroy", "900");
  await sim.run("pve1", restoring("one"));
  await expectAt(sim, states.one);
});

it("a mounted point cannot be deleted until it is unmounted", async (sim) => {
  const states = await addHistory(sim);
  const { volumes = [] } = await sim.run("pve2", restoring("two", { action: "mount" }));
  expect(volumes.map(({ node, dataset }) => sim.node(node).volumes.get(dataset)?.data)).toEqual(states.two);
  expect(await errorOf(sim.run("pve2", restoring("two", { action: "delete" })))).toMatchObject({
    fix: expect.stringContaining("tailmox restore 100 --unmount"),
  });
  await sim.run("pve2", restoring(undefined, { action: "unmount" }));
  await sim.run("pve2", restoring("two", { action: "delete" }));
  expect(await namesOf(sim)).toEqual(["replica", "three", "one"]);
  expect(sim.node("pve1").volumes.size).toBe(2);
});

it("deleting says what is lost, and refuses a point that another one needs", async (sim) => {
  await addHistory(sim);
  const { saved } = await sim.run("pve1", restoring("one"));
  for (const point of ["two", "replica"])
    await expectRefusal(sim, "E_RESTORE_POINT", "pve1", restoring(point, { action: "delete" }));
  await sim.run("pve1", restoring(saved, { action: "delete", withSnapshots: ["two", "three"] }));
  expect(sim.output).toContain("!! This permanently destroys your snapshots three and two.");
  await sim.run("pve1", restoring("one", { action: "delete" }));
  expect(await namesOf(sim)).toEqual(["replica"]);
});

test("a guest goes back to a backup and forward again, wherever that is killed", async () => {
  const kills = await killAtSomeChanges({}, async (sim, interrupted) => {
    addBackupStorage(sim);
    await sim.addGuest("100", { replicas: ["pve2"], address: "192.168.1.50" });
    sim.write("100");
    backUp(sim, "100");
    const then = dataOf(sim);
    sim.write("100");
    const now = dataOf(sim);
    const backup = (await pointsOf(sim)).find(({ kind }) => kind === "backup");
    expect(backup?.on).toEqual(["vault"]);
    await interrupted("pve1", restoring(backup?.name));
    const isDone = sim.output.some((line) => line.startsWith("replication: "));
    if (!isDone) await sim.run("pve1", restoring(backup?.name));
    await expectAt(sim, then);
    expect([...sim.node("pve1").db.guests.keys()]).toEqual(["100"]);
    await sim.run("pve1", restoring((await pointsOf(sim)).findLast(({ kind }) => kind === "saved")?.name));
    await expectAt(sim, now);
  });
  expect(kills).toBeGreaterThan(8);
});
