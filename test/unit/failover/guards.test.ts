import { describe, expect, test } from "bun:test";
import { stopSecondInstance } from "../../../src/failover/instances.ts";
import { recordDecisions } from "../../../src/quorum/splits/decisions.ts";
import { serveFailovers } from "../../../src/services/takeover.ts";
import { FAILOVERS_FILE, type StoredFailover } from "../../../src/state/records/failover-format.ts";
import { JOBS } from "../../sim/programs/replication.ts";
import { POOL } from "../../sim/programs/zfs.ts";
import type { Simulator } from "../../sim/simulator.ts";
import { addVolume, answer, booted, CHANGED, claimGuest, hasHold, outcome, synced } from "./held-volumes.ts";
import { disabledJobs, failing, records } from "./on-simulator.ts";

/* In each of these states, a single check keeps a service from stopping a guest or from giving up its data. */

function setRecord(sim: Simulator, changes: Partial<StoredFailover> = {}): void {
  const record: StoredFailover = {
    ...{ guest: "100", lost: "pve1", keeper: "pve2", takenMs: 2e6, copiedMs: 1e6 },
    ...{ pools: [POOL], jobs: [], mustStart: false, stage: "saving", kept: [], ...changes },
  };
  sim
    .node("pve2")
    .write(FAILOVERS_FILE, JSON.stringify({ schemaVersion: 1, takeovers: [record], rehearsals: [] }));
}

async function runTwice(sim: Simulator, chosen: string): Promise<void> {
  for (const name of ["pve1", "pve2"]) sim.node(name).running.set("100", []);
  await sim.run("pve2", (cluster) => recordDecisions(cluster, [{ guest: "100", node: chosen }]));
}

const stop = (sim: Simulator) =>
  sim.run("pve1", (cluster) => stopSecondInstance(cluster, cluster.here, "100"));

test.each([
  [{ mustStart: true }, "stopped"],
  [{ mustStart: true, isGivenUp: true }, "left"],
  [{ mustStart: false }, "left"],
])("after a failover with %j, the only instance on a shared disk is %s", (changes, expected) =>
  booted(CHANGED, { config: "scsi1: shared:vm-100-disk-1\n" }, async (sim) => {
    sim.node("pve1").running.set("100", []);
    setRecord(sim, changes);
    expect<string>(await stop(sim)).toBe(expected);
  }),
);

test.each([
  ["pve2", "stopped"],
  ["pve1", "left"],
])("after a decision for %s, a second instance on pve1 is %s", (chosen, expected) =>
  booted(CHANGED, {}, async (sim) => {
    await runTwice(sim, chosen);
    expect<string>(await stop(sim)).toBe(expected);
  }),
);

describe("the comparison", () => {
  test("does not stop the target of a migration that has died after the handover", () =>
    booted(CHANGED, { config: "lock: migrate\n" }, async (sim) => {
      await runTwice(sim, "pve2");
      answer(sim, /qm status/, { stdout: "status: postmigrate\n" });
      await outcome(sim);
      expect(sim.runningOn("100")).toEqual(["pve1", "pve2"]);
    }));

  test("leaves the only disks of a guest where they are", () =>
    booted(CHANGED, { home: "pve3" }, async (sim) => {
      expect(await outcome(sim)).toStartWith("waiting: its node pve3 has none of its disks");
    }));

  test("does not take a node whose pmxcfs is in local mode for a standalone host", () =>
    booted(CHANGED, {}, async (sim) => {
      const node = sim.node("pve1");
      const read = node.read.bind(node);
      node.read = (path) => (path === "/etc/pve/.members" ? '{"nodename":"pve1","version":0}' : read(path));
      expect(await outcome(sim)).toStartWith("waiting");
    }));
});

describe("the failover service", () => {
  const serve = (sim: Simulator) => Promise.race([sim.run("pve2", serveFailovers), sim.wait(40_000)]);

  test("rolls nothing back before its record is on disk", () =>
    booted(CHANGED, {}, async (sim) => {
      setRecord(sim);
      failing(sim, /^pve2: sync --file-system/);
      await serve(sim);
      expect([records(sim), sim.logged(/zfs rollback/)]).toMatchObject([[{ stage: "saved" }], []]);
    }));

  test("rolls nothing back on a node that may still start the guest", () =>
    booted(CHANGED, {}, async (sim) => {
      setRecord(sim);
      claimGuest(sim, "pve1");
      await serve(sim);
      expect([hasHold(sim, "pve1"), sim.logged(/zfs rollback/)]).toEqual([true, []]);
    }));

  test("does not resume the job to a newer replica while the failed node is away", () =>
    booted(CHANGED, {}, async (sim) => {
      await sim.crash("pve1");
      sim.node("pve2").write(JOBS, "local: 100-0\n\ttarget pve3\n\tsource pve2\n\tdisable\n");
      addVolume(sim, "pve3", { [synced(1000)]: 9, [synced(1600)]: 4 });
      setRecord(sim, { stage: "away", jobs: ["100-0"] });
      await serve(sim);
      expect(disabledJobs(sim)).toEqual(["100-0"]);
    }));
});
