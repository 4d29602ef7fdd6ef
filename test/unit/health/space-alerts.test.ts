import { expect, test } from "bun:test";
import { diagnoseCluster } from "../../../src/health/doctor.ts";
import { alertsOf, fillOfPool, grow, livedInPair, overwrite, passDays } from "../../sim/churn.ts";
import type { Simulator } from "../../sim/simulator.ts";

const pair = (storage: "thin" | "zfs", gb: number, points = "keep-daily=7") =>
  ({
    storage,
    poolBytes: 100e9,
    guests: [gb * 1e9],
    syncMinutes: 720,
    settings: { "restore-points": points },
  }) as const;
const aboutSpace = (sim: Simulator) =>
  alertsOf(sim).filter((text) => / pool (?:rpool|pve\/data) on /.test(text));

test("a ZFS pool that its points fill beyond 80 % has no finding", () =>
  livedInPair(pair("zfs", 76), async (sim) => {
    await passDays(sim, 4, () => overwrite(sim, "100", 0.01));
    expect(fillOfPool(sim, "pve1")).toBeGreaterThan(0.8);
    const { findings } = await sim.run("pve1", (cluster) => diagnoseCluster(cluster, 8_000));
    expect(findings.filter(({ id }) => id.includes("pool"))).toEqual([]);
    expect(alertsOf(sim)).toEqual([]);
  }));

test.each(["thin", "zfs"] as const)(
  "on %s, each pool has one alert, which says what grows and when it will be full",
  (storage) =>
    livedInPair(pair(storage, 73.5), async (sim) => {
      await passDays(sim, 5, () => grow(sim, "100", 1e9));
      const lines = aboutSpace(sim).flatMap(
        (text) => text.match(/(?<=Within \d days, ).*? be full in about \d+ days/g) ?? [text],
      );
      expect(lines).toEqual([
        expect.stringMatching(/^the guests and your other data in \S+ grew by .* about (?:9|10) days$/),
        expect.stringMatching(/^the replicas in \S+ grew by .* about (?:9|10) days$/),
      ]);
    }),
);

test.each(["thin", "zfs"] as const)(
  "on %s, the alert names the sync snapshots while the other site is away",
  (storage) =>
    livedInPair(pair(storage, 70), async (sim) => {
      await sim.crash("pve2");
      await passDays(sim, 5, () => overwrite(sim, "100", 0.02));
      expect(aboutSpace(sim)).toEqual([
        expect.stringMatching(/days, the sync snapshots in \S+ grew by [\d.]+ GB\. At/),
      ]);
    }),
);
