import { describe, expect, test } from "bun:test";
import { footprintLines, readFootprint } from "../../../src/health/footprint.ts";
import { formatPoints, pointJson } from "../../../src/restore/list.ts";
import { isSavedDataCostly } from "../../../src/space/limits.ts";
import { SAVED_SPACE_STATE } from "../../../src/state/records/saved-space.ts";
import { updateKept } from "../../../src/storage/zfs/kept.ts";
import { readCosts } from "../../../src/versions/cost.ts";
import { readAllVersions } from "../../../src/versions/list.ts";
import {
  alertsOf,
  failedWrites,
  fillOfPool,
  livedInPair,
  overwrite,
  passDays,
  peakFill,
} from "../../sim/churn.ts";
import { untilIdle } from "../../sim/days.ts";
import type { Simulator } from "../../sim/simulator.ts";
import { parse } from "../cli/parse.ts";
import { failback } from "../failover/failback/simulated.ts";
import { failing, failover } from "../failover/on-simulator.ts";
import { restoring } from "./with-points.ts";

const GB = 1e9;
const POOL = 140 * GB;
const NODES = ["pve1", "pve2"];

const usedBytes = (sim: Simulator) => NODES.reduce((sum, node) => sum + POOL * fillOfPool(sim, node), 0);
const keptOn = (sim: Simulator) =>
  sim.nodes.flatMap(({ volumes }) => [...volumes.keys()].filter((name) => name.includes("kept-")));

function listed(sim: Simulator) {
  return sim.run("pve1", async (cluster) => {
    const found = await readAllVersions(cluster, ["100"]);
    const costs = await readCosts(cluster, found);
    const points = found.points.map((one) => pointJson(one, costs));
    return { points, costs, text: formatPoints(found, "100", costs).join("\n") };
  });
}

const footprintOf = (sim: Simulator, node: string) =>
  sim.run(node, (cluster) => readFootprint(cluster, node, 60_000));

async function follow(sim: Simulator, alert: string) {
  const words = /tailmox (restore .*)/.exec(alert)?.[1]?.split(" ") ?? [];
  const { args, flags } = await parse(words);
  const keepFiles = String(flags["--keep-files"]);
  return sim.run("pve1", restoring(args[1], { guest: args[0] ?? "", action: "delete", keepFiles }));
}

describe.each(["thin", "zfs"] as const)("on %s", (storage) => {
  test("the owner is asked about saved data that grows, keeps its files, and no pool fills", () =>
    livedInPair({ storage, guests: [90 * GB] }, async (sim) => {
      const write = sim.write("100");
      await sim.crash("pve1");
      await sim.run("pve2", failover({ node: "pve1", acceptRisks: ["alone"] }));
      await sim.boot("pve1");
      await sim.wait(150_000);
      await untilIdle(sim);
      await sim.run("pve1", failback());
      const request = () => alertsOf(sim).find((one) => one.includes("saved data takes"));
      const day = () => passDays(sim, 1, () => overwrite(sim, "100", 0.04), { periodMinutes: 1_440 });
      await day();
      expect(request()).toBeUndefined();
      for (let days = 0; days < 6 && !request(); days++) await day();
      expect(request()).toMatch(/saved data takes 1\d(?:\.\d)? GB of \S+ \(\d+ %\) on pve\d/);
      // The owner takes a few days, after which the points from before the failover are gone.
      for (let days = 0; days < 2; days++) await day();
      await sim.run("pve1", restoring("scheduled", { action: "delete" }));
      await day();
      const saved = (await listed(sim)).points.find(({ kind }) => kind === "unreplicated");
      expect(saved?.bytes).toBeLessThan(GB);
      expect(saved?.freedBytes).toBeGreaterThan(10 * GB);
      const items = (await Promise.all(NODES.map((node) => footprintOf(sim, node)))).flat();
      const shown = items.reduce((sum, one) => sum + (one.kind === "saved" ? (one.freedBytes ?? 0) : 0), 0);
      expect(shown).toBe(saved?.freedBytes ?? 0);

      const stopFailing = failing(sim, /archive-files\.sh/);
      await expect(follow(sim, request() ?? "")).rejects.toThrow("so nothing was deleted");
      stopFailing();
      expect(keptOn(sim)).not.toEqual([]);
      const before = usedBytes(sim);
      const { archives = [] } = await follow(sim, request() ?? "");
      expect(archives.map(({ node, path }) => sim.node(node).read(path)).join()).toContain(String(write));
      expect(keptOn(sim)).toEqual([]);
      await passDays(sim, 0.25);
      expect((before - usedBytes(sim)) / (saved?.freedBytes ?? 0)).toBeWithin(0.95, 1.3);
      for (const node of NODES) {
        expect([failedWrites(sim, node), peakFill(sim, node) < 0.95]).toEqual([0, true]);
        expect(sim.node(node).read(SAVED_SPACE_STATE.path)).toBeUndefined();
      }
    }));

  test("points are shown at what deleting them frees", () =>
    livedInPair({ storage, guests: [50 * GB] }, async (sim) => {
      await passDays(sim, 3, () => overwrite(sim, "100", 0.1), { periodMinutes: 1_440 });
      overwrite(sim, "100", 0.1);
      await sim.runJob((await sim.run("pve1", (cluster) => cluster.config())).jobs[0]?.id ?? "");
      const freedBy = async (point: string) => {
        const before = fillOfPool(sim, "pve1");
        await sim.run("pve1", restoring(point, { action: "delete" }));
        return POOL * (before - fillOfPool(sim, "pve1"));
      };
      const oldest = (await listed(sim)).points.findLast(({ kind }) => kind === "scheduled");
      expect(oldest?.freedBytes).toBeGreaterThan(GB);
      expect(await freedBy(oldest?.name ?? "")).toBeCloseTo(oldest?.freedBytes ?? 0, -6);

      const [{ points, costs, text }, items] = [await listed(sim), await footprintOf(sim, "pve1")];
      const together = costs.scheduled.find(({ node }) => node === "pve1")?.bytes ?? 0;
      const single = points.flatMap(({ kind, freedBytes }) =>
        kind === "scheduled" ? (freedBytes ?? 0) : [],
      );
      expect(together).toBeGreaterThan(single.reduce((sum, one) => sum + one));
      expect(text).toMatch(/points\stake\s[\d.]+\sGB\son\spve/);
      expect(items.find(({ command }) => command.includes("scheduled"))?.freedBytes).toBe(together);
      expect(footprintLines("pve1", items).join(" ")).toMatch(/keeps\s+\([\d.]+\s+GB\s+in/);
      const replica = (await footprintOf(sim, "pve2")).find(({ kind }) => kind === "replica");
      expect(replica?.freedBytes).toBeCloseTo(POOL * fillOfPool(sim, "pve2"), -8);
      expect(await freedBy("scheduled")).toBeCloseTo(together, -6);
    }));

  test("the point from before an unusual change is marked for as long as it is kept", () =>
    livedInPair({ storage, guests: [20 * GB] }, async (sim) => {
      const days = (count: number, share: number) =>
        passDays(sim, count, () => overwrite(sim, "100", share), { periodMinutes: 1_440 });
      const kept = async () => (await listed(sim)).points.filter(({ keptUntil }) => keptUntil !== null);
      await days(4, 0.01);
      expect(await kept()).toEqual([]);
      await days(1, 0.8);
      await days(1, 0.01);
      if (storage === "zfs") {
        const point = (await listed(sim)).points.findLast(({ kind }) => kind === "scheduled")?.name ?? "";
        const noticed = { guest: "100", point, noticedMs: 1000 * sim.seconds };
        await sim.run("pve1", (cluster) => updateKept(cluster, "100", (known) => known ?? noticed));
      }
      const [point, ...others] = await kept();
      expect(others).toEqual([]);
      expect(((point?.keptUntil ?? 0) - sim.seconds) / 86_400).toBeWithin(6, 8.01);
      const { text } = await listed(sim);
      expect(text).toMatch(new RegExp(`^${point?.name} .* scheduled \\* `, "m"));
      expect(text).toMatch(/unusual\s+change,\s+and\s+is\s+kept\s+until\s+2026-01-\d\d/);
      await days(9, 0.01);
      expect(await kept()).toEqual([]);
    }));
});

test.each([
  [30, 9, true, false, false],
  [30, 11, true, false, true],
  [30, 11, false, false, false],
  [75, 4, true, false, false],
  [76, 5, true, false, true],
  [75.5, 4, true, true, true],
  [85, 0.5, true, false, false],
  [85, 5, false, false, true],
])("a pool of %d with saved data of %d (growing: %p, asked before: %p) is a reason to ask: %p", (...row) => {
  const [used, saved, isGrowing, wasCostly, expected] = row;
  const pool = { totalBytes: 100 * GB, freeBytes: (100 - used) * GB };
  expect(isSavedDataCostly(pool, { bytes: saved * GB, isGrowing, wasCostly })).toBe(expected);
});

test("on thin, the plan that deletes saved data also counts what restore points still share with it", () =>
  livedInPair({ storage: "thin", guests: [50 * GB] }, async (sim) => {
    await passDays(sim, 1);
    sim.write("100");
    await sim.run("pve1", restoring("replica"));
    overwrite(sim, "100", 0.2);
    await passDays(sim, 0.25);
    const saved = (await listed(sim)).points.find(({ name }) => name.startsWith("saved-"));
    await sim.run("pve1", restoring(saved?.name, { action: "delete" }));
    expect(sim.output.join(" ")).toMatch(
      /frees [\d.]+ [kM]B now, and (9\.\d|10) GB when older restore points/,
    );
  }));
