/** Somebody deletes the cluster's settings. */

import { expect, test } from "bun:test";
import { diagnoseCluster } from "../../../../src/health/doctor.ts";
import { DELETED_SETTINGS, SETTINGS_STATE } from "../../../../src/state/records/settings.ts";
import { RESTORE_POINTS } from "../../../../src/state/settings/keys.ts";
import { readVersions } from "../../../../src/versions/list.ts";
import { runAdvice } from "../../../sim/advice.ts";
import { alertsOf, livedInPair, passDays } from "../../../sim/churn.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { set } from "../../restore/scheduled/on-simulator.ts";

const FILE = SETTINGS_STATE.path;

async function doctor(sim: Simulator) {
  const { findings } = await sim.run("pve1", (cluster) =>
    diagnoseCluster(cluster, 8_000, { comparesSettings: true }),
  );
  return findings.filter(({ id }) => id === "settings-deleted");
}

const story = (body: (sim: Simulator) => Promise<void>) =>
  livedInPair({ storage: "thin", guests: [10e9] }, body);

test("deleted settings cause an alert and cost no restore point, and the advice brings them back", () =>
  story(async (sim) => {
    const points = async () =>
      (await sim.run("pve1", (cluster) => readVersions(cluster, ["100"]))).points.filter(
        ({ kind }) => kind !== "replica",
      ).length;
    await passDays(sim, 2);
    const [before, count] = [sim.node("pve1").read(FILE), await points()];
    expect([alertsOf(sim), count > 0]).toEqual([[], true]);

    sim.node("pve1").write(FILE, undefined);
    await passDays(sim, 0.5);

    expect(alertsOf(sim).join("\n")).toContain("settings have been deleted");
    expect(await points()).toBe(count);
    // The timer has created the file again, with what it can detect.
    expect(sim.node("pve1").read(FILE)).not.toContain(RESTORE_POINTS.key);
    await runAdvice(sim, (await doctor(sim)).at(-1)?.fix ?? "");
    expect(sim.node("pve2").read(DELETED_SETTINGS)).toBeUndefined();
    await sim.applySettings();
    expect([sim.node("pve1").read(FILE), await doctor(sim)]).toEqual([before, []]);
    expect(sim.nodes.map((node) => node.read(DELETED_SETTINGS))).toEqual([undefined, undefined]);

    await set(sim, RESTORE_POINTS, "off");
    await sim.applySettings();
    expect(await doctor(sim)).toEqual([]);
  }));

test("doctor sees the deletion before the timer does, and an owner who meant it ends the finding", () =>
  story(async (sim) => {
    sim.node("pve1").write(FILE, undefined);
    const found = await doctor(sim);
    expect(found.map(({ members }) => members)).toEqual([["pve1"], ["pve2"]]);

    for (const { fix } of found) await runAdvice(sim, fix.slice(fix.indexOf("To do without")));
    await sim.applySettings();

    expect(await doctor(sim)).toEqual([]);
  }));

test("a damaged file that is moved away can be replaced with the last usable one", () =>
  story(async (sim) => {
    const before = sim.node("pve1").read(FILE);
    sim.node("pve1").write(FILE, "{");
    await sim.applySettings();
    expect(await doctor(sim)).toEqual([]);
    sim.node("pve1").write(FILE, undefined);

    await runAdvice(sim, (await doctor(sim))[0]?.fix ?? "");

    expect(sim.node("pve1").read(FILE)).toBe(before);
  }));
