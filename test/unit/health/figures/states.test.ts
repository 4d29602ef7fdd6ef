/** The states that come from facts which are old, missing or at odds with each other. None of them may pass for protection. */

import { expect, test } from "bun:test";
import type { InspectedCluster, InspectedNode } from "../../../../src/cluster/inspection/inspected.ts";
import { figuresOf } from "../../../../src/health/figures/figures.ts";
import { clock } from "../../../../src/host/clock.ts";
import { readReport } from "../../../../src/monitor/peers.ts";
import { parseNodeFacts } from "../../../../src/placement/node-facts.ts";
import { RESTORE_POINTS } from "../../../../src/state/settings/keys.ts";
import { readGuestFacts } from "../../../../src/status/site-status.ts";
import { readVersions } from "../../../../src/versions/list.ts";
import { runAdvice } from "../../../sim/advice.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { replicate, untilSynced } from "../../replication/simulated.ts";
import { set, timer } from "../../restore/scheduled/on-simulator.ts";
import { dashboardOn, statusOn } from "./stories.ts";

const PAIR = { nodes: 2, namedSites: { home: ["pve1"], parents: ["pve2"] } };

function read(sim: Simulator) {
  return sim.run("pve2", async (cluster) => {
    const inspection = await cluster.inspect({ withinMs: 8_000 });
    const known = inspection && (await readGuestFacts(inspection));
    if (!inspection || !known) throw new Error("pve2 cannot read its cluster");
    return { facts: inspection.facts, known: { ...known, readMs: clock.now() } };
  });
}

function withHome(facts: InspectedCluster, changes: Partial<InspectedNode>): InspectedCluster {
  return {
    ...facts,
    members: facts.members.map((one) => (one.name === "pve1" ? { ...one, ...changes } : one)),
  };
}

test.each(["zfs", "thin"] as const)(
  "on %s, a replica that is newer than the assessment is not called missing",
  (storage) =>
    simulate({ ...PAIR, storage }, async (sim) => {
      await sim.addGuest("100");
      const { known } = await read(sim);
      const guestOf = async () => figuresOf((await read(sim)).facts, known, sim.clock.now()).guests?.[0];
      expect(await guestOf()).toMatchObject({ state: "unprotected", fixes: ["tailmox replicate 100 pve2"] });
      await sim.wait(60_000);
      await sim.run("pve1", replicate({ guests: ["100"] }));
      await untilSynced(sim);
      await sim.wait(120_000);
      expect(await guestOf()).toMatchObject({ state: "first-sync", fixes: [] });
      expect((await statusOn(sim, "pve2")).figures?.guests?.[0]?.state).toBe("protected");
    }),
);

test("a guest that is newer than the assessment is counted, as unknown", () =>
  simulate(PAIR, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    const { known } = await read(sim);
    await sim.addGuest("101");
    const { summary } = figuresOf((await read(sim)).facts, known, sim.clock.now());
    expect(summary).toMatchObject({ level: "unknown", headline: "1 of 2 guests is protected" });
  }));

test("what could not be read, and data from the future, is unknown", () =>
  simulate(PAIR, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    const { facts, known } = await read(sim);
    const nowMs = sim.clock.now();
    const levelOf = (...given: Parameters<typeof figuresOf>) => figuresOf(...given).summary.level;
    expect(levelOf(facts, known, nowMs)).toBe("good");
    expect(levelOf(facts, undefined, nowMs)).toBe("unknown");
    expect(levelOf(facts, known, nowMs - 86_400_000)).toBe("unknown");
    expect(levelOf(withHome(facts, { silent: "no monitor" }), known, nowMs)).toBe("unknown");
    const late = figuresOf(withHome(facts, { replicatedPools: [] }), known, nowMs);
    expect(late.poolsUnknownOn).toEqual(["pve1"]);
    const nodes = known.nodes.map((one) => (one.name === "pve2" ? parseNodeFacts("pve2", new Map()) : one));
    // A sync since then does not make that an initial one.
    const unread = figuresOf(facts, { ...known, nodes, readMs: 0 }, nowMs);
    expect(unread.guests).toMatchObject([{ state: "unknown", leftOut: null, pointsUnknownOn: ["pve2"] }]);
  }));

test("a disabled job, a failing job and a tag each take a guest out of the count", () =>
  simulate(PAIR, async (sim) => {
    for (const id of ["100", "101", "102"]) await sim.addGuest(id, { replicas: ["pve2"] });
    await sim.addGuest("103", { config: "tags: tailmox-no-replica\n" });
    await runAdvice(sim, "pvesr disable 101-0", "pve1");
    const { facts, known } = await read(sim);
    const { jobs = [], states = [] } = facts.members[0]?.replication ?? {};
    const failing = states.map((one) => (one.guest === "102" ? { ...one, fail_count: 3 } : one));
    const { guests, summary } = figuresOf(
      withHome(facts, { replication: { jobs, states: failing } }),
      known,
      sim.clock.now(),
    );
    expect(guests?.map(({ state }) => state)).toEqual(["protected", "behind", "behind", "excluded"]);
    expect(summary).toMatchObject({ level: "danger", protected: 1 });
  }));

test("on ZFS, the other node's monitor passes on the points, which are unknown if its report lacks them", () =>
  simulate(PAIR, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    await set(sim, RESTORE_POINTS, "keep-daily=2");
    await timer(sim);
    await runAdvice(sim, "qm snapshot 100 mine", "pve1");
    await sim.wait(60_000);
    await sim.runJob("100-0");
    const { guests } = await dashboardOn(sim, "pve1");
    const { points } = await sim.run("pve1", (cluster) => readVersions(cluster, ["100"]));
    const listed = points.filter(({ kind }) => kind !== "replica").toReversed();
    expect(listed.map(({ kind, on }) => `${kind} ${on}`)).toEqual([
      "scheduled pve1,pve2",
      "snapshot pve1,pve2",
    ]);
    expect<unknown>(
      guests?.[0]?.points.map(({ kind, time, on }) => [kind, Math.floor(time / 60), on]),
    ).toEqual(listed.map(({ kind, timeMs, on }) => [kind, Math.floor(timeMs / 60_000), on]));

    const answers = { nodeSnapshots: { exitCode: 0, stdout: "" } };
    const old = {
      clockMs: 1,
      oldestMs: 1,
      answers,
      late: [],
      told: {},
      resolved: [],
      affected: {},
      isBeating: false,
    };
    const report = readReport(JSON.stringify(old), 1, { aheadMs: 0, accuracyMs: 0 });
    expect(report && parseNodeFacts("pve2", report.answers)).toMatchObject({ zfsPoints: undefined });
  }));
