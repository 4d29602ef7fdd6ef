import { describe, expect, test } from "bun:test";
import { comparePass } from "../../../src/failover/unreplicated/holds.ts";
import { deleteSavedData } from "../../../src/failover/unreplicated/saved-data.ts";
import { listReplicas } from "../../../src/replication/list.ts";
import { serveFailovers } from "../../../src/services/takeover.ts";
import { failoversWith } from "../../../src/state/records/failover-file.ts";
import {
  decodeFailover,
  FAILOVERS_FILE,
  type StoredFailover,
} from "../../../src/state/records/failover-format.ts";
import { formatSavedData, nameOf } from "../../../src/state/records/failovers.ts";
import { JOBS } from "../../sim/programs/replication.ts";
import { POOL } from "../../sim/programs/zfs.ts";
import { killAtEachChange, type Simulator, simulate } from "../../sim/simulator.ts";
import {
  addVolume,
  answer,
  booted,
  CHANGED,
  claimGuest,
  DISK,
  hasHold,
  LAYOUT,
  PIN,
  prepare,
  type Setup,
  synced,
  UNCHANGED,
} from "./held-volumes.ts";
import { disabledJobs, errorOf, failing, OPTIONS, records } from "./on-simulator.ts";

const RECORD: StoredFailover = {
  ...{ guest: "100", lost: "pve1", keeper: "pve2", takenMs: 2e6, copiedMs: 1e6, endedMs: 1.6e6 },
  ...{ pools: [POOL], jobs: [], mustStart: false, stage: "saving", kept: [] },
};
const SAVED = `kept-${nameOf(RECORD)}-${DISK}`;

function setRecord(sim: Simulator, changes: Partial<StoredFailover>): void {
  const takeovers = [{ ...RECORD, ...changes }];
  sim.node("pve2").write(FAILOVERS_FILE, JSON.stringify({ schemaVersion: 1, takeovers, rehearsals: [] }));
}

describe("the failover service", () => {
  /** Lets it work on pve2 for 15 s. It stays alive if it has not finished by then. */
  const serve = (sim: Simulator) => Promise.race([sim.run("pve2", serveFailovers), sim.wait(15_000)]);

  const PAUSED = "local: 100-0\n\ttarget pve3\n\tsource pve2\n\tdisable\n";

  test("compares a third node's replica before it enables that job, when the failed node has been removed", () =>
    booted({}, {}, async (sim) => {
      sim.node("pve2").write(JOBS, PAUSED);
      addVolume(sim, "pve3", { [synced(1000)]: 9, [synced(1600)]: 4 });
      setRecord(sim, { lost: "removed", stage: "away", jobs: ["100-0"] });
      failing(sim, /^pve3: zfs send/);
      await serve(sim);
      expect(records(sim)).toMatchObject([{ lost: "pve3", jobs: ["100-0"], copiedMs: 1e6, endedMs: 1.6e6 }]);
      expect([hasHold(sim, "pve3"), disabledJobs(sim)]).toEqual([true, ["100-0"]]);
    }));

  test("neither stops nor saves the other instance while its node claims the guest with a quorum of its own", () =>
    booted(CHANGED, {}, async (sim) => {
      setRecord(sim, { stage: "away" });
      for (const name of ["pve1", "pve2"]) sim.node(name).running.set("100", []);
      const agree = claimGuest(sim, "pve1");
      await serve(sim);
      expect([sim.runningOn("100"), records(sim)]).toMatchObject([["pve1", "pve2"], [{ stage: "saving" }]]);
      agree();
      await sim.wait(15_000);
      expect([sim.runningOn("100"), records(sim)]).toMatchObject([["pve2"], [{ ranTwice: true }]]);
    }));

  test("saves under a new name if an old record names the data of an earlier save", () =>
    booted(CHANGED, {}, async (sim) => {
      addVolume(sim, "pve2", { earlier: 1 }, SAVED);
      setRecord(sim, {});
      await serve(sim);
      await sim.wait(15_000);
      expect(records(sim)).toMatchObject([{ stage: "kept" }, { stage: "kept" }]);
      expect(sim.whereIs("earlier")).toEqual([`pve2:${SAVED}`]);
      expect(sim.whereIs(PIN)).toEqual([expect.stringContaining("pve1:kept-100-")]);
    }));

  test("does not trust an old record that says that everything is saved", () =>
    booted(CHANGED, {}, async (sim) => {
      setRecord(sim, { stage: "saved" });
      failing(sim, /^pve1: zfs send/);
      await serve(sim);
      expect([hasHold(sim, "pve1"), sim.logged(/rollback/)]).toEqual([true, []]);
    }));

  test.each<[string, Setup, RegExp | undefined]>([
    ["with an outdated /etc/pve", {}, /touch/],
    ["that is the other end of a migration", { config: "lock: migrate\n" }, undefined],
  ])("does not stop an instance %s", (_, setup, broken) =>
    booted(CHANGED, setup, async (sim) => {
      setRecord(sim, { stage: "away" });
      if (broken) failing(sim, broken);
      await serve(sim);
      expect(sim.logged(/stop-instance/)).toEqual([]);
    }),
  );

  test("does not stop or pin a guest that the failed node still owns", () =>
    booted({ [synced(1000)]: 9 }, { home: "pve1", targets: ["pve2"] }, async (sim) => {
      setRecord(sim, { stage: "away" });
      await sim.partition("pve1");
      // SSH works again before corosync has reconnected.
      sim.node("pve1").island = 0;
      await serve(sim);
      expect(sim.logged(/stop-instance|zfs snapshot/)).toEqual([]);
    }));

  const FENCING = '{"disarm":{},"node_status":{"pve1":"fence"},"service_status":{}}';

  test.each<[string, string, (sim: Simulator) => void]>([
    [
      "HA is fencing the guest's node",
      "pve1",
      (sim) => sim.node("pve2").write("/etc/pve/ha/manager_status", FENCING),
    ],
  ])("keeps a record open while %s", (_, home, spoil) =>
    booted(UNCHANGED, { home, targets: [] }, async (sim) => {
      setRecord(sim, {});
      spoil(sim);
      await serve(sim);
      expect(records(sim)).toHaveLength(1);
    }),
  );

  test("gives a frozen guest back to HA if the failover never moved it", () =>
    booted(UNCHANGED, { home: "pve1", targets: [] }, async (sim) => {
      sim.node("pve2").write("/etc/pve/ha/resources.cfg", "vm: 100\n\tstate ignored\n");
      setRecord(sim, { haState: "stopped" });
      await serve(sim);
      expect(sim.node("pve2").read("/etc/pve/ha/resources.cfg")).toContain("state stopped");
    }));

  test.each<[string, Partial<StoredFailover>]>([
    ["the guest has not been started", { mustStart: true }],
    ["its replica cannot be compared", { lost: "removed" }],
  ])("does not enable the job to a third node while %s", (_, changes) =>
    booted({}, { config: "lock: migrate\n" }, async (sim) => {
      await sim.crash("pve1");
      sim.node("pve2").write(JOBS, PAUSED);
      addVolume(sim, "pve3", { [synced(1000)]: 9 });
      setRecord(sim, { stage: "away", jobs: ["100-0"], ...changes });
      failing(sim, /flock/);
      await serve(sim);
      expect(disabledJobs(sim)).toEqual(["100-0"]);
    }),
  );

  test("sends nothing to a node whose pool is nearly full", () =>
    booted(CHANGED, {}, async (sim) => {
      setRecord(sim, {});
      answer(sim, /zfs send -nP/, { stdout: `incremental\ta\tb\t${1e12}\n` });
      await serve(sim);
      expect(records(sim)).toMatchObject([
        { stage: "kept", kept: [{ node: "pve1" }], shortage: expect.stringContaining("lacked") },
      ]);
    }));

  const SECOND_DISK = "scsi1: local-zfs:vm-100-disk-1\n";

  test.each([
    ["sets aside an unreplicated disk whose name the guest has given to a new one", SECOND_DISK, true, 1],
    ["sets aside an unreplicated disk that was removed from the configuration", "", false, 1],
    ["leaves an unreplicated disk that the guest will need after the failback", SECOND_DISK, false, 0],
  ])("%s", (_, config, hasNewDisk, wholeDisks) =>
    booted(UNCHANGED, { config }, async (sim) => {
      addVolume(sim, "pve1", {}, "vm-100-disk-1");
      if (hasNewDisk) addVolume(sim, "pve2", {}, "vm-100-disk-1");
      setRecord(sim, {});
      await serve(sim);
      expect(records(sim).map(decodeFailover).map(formatSavedData)).toEqual(
        Array(wholeDisks).fill("1 whole disk from guest 100"),
      );
      expect(sim.node("pve1").volumes.has(`${POOL}/vm-100-disk-1`)).toBe(wholeDisks === 0);
      expect(hasHold(sim, "pve1")).toBe(false);
    }),
  );

  test.each([PIN, "unheld"])(
    "saves the snapshot %s exactly once if it is killed at any change",
    async (snapshot) => {
      const kills = await killAtEachChange(LAYOUT, async (sim, interrupted) => {
        const volume = prepare(sim, { [synced(1000)]: 9, [snapshot]: 4, "tailmox-lost-2": 0 });
        setRecord(sim, { stage: "away" });
        await interrupted("pve2", serveFailovers);
        await sim.run("pve2", serveFailovers);
        expect(records(sim)).toMatchObject([{ stage: "kept" }]);
        expect(sim.whereIs(snapshot)).toEqual([`pve2:${SAVED}`]);
        expect(volume.snapshots.map(({ name }) => name)).toEqual([synced(1000)]);
      });
      expect(kills).toBeGreaterThan(10);
    },
  );
});

describe("saved data whose record has been lost", () => {
  const WHOLE_DISK = SAVED.replace("disk-0", "disk-1");
  const exists = (sim: Simulator, name: string) => sim.node("pve1").volumes.has(`${POOL}/${name}`);

  /** pve1 has the guest, and these saved datasets. All but WHOLE_DISK are clones with recent changes. */
  function adopted(names: readonly string[], body: (sim: Simulator) => Promise<void>) {
    return booted(
      { [synced(1400)]: 9 },
      { home: "pve1", targets: [] },
      async (sim, { snapshots: [origin] }) => {
        origin?.holds.add("tailmox");
        for (const name of names)
          Object.assign(
            addVolume(sim, "pve1", { "tailmox-lost-1": 13 }, name),
            name !== WHOLE_DISK && { origin },
          );
        await sim.run("pve1", comparePass);
        await sim.run("pve1", comparePass);
        await body(sim);
      },
    );
  }

  /** Deletes the first record, and returns what the command showed. */
  async function deleteFirst(sim: Simulator, ...acceptRisks: string[]): Promise<string> {
    const options = { ...OPTIONS, id: nameOf(records(sim)[0] ?? RECORD), acceptRisks };
    sim.output.length = 0;
    await sim.run("pve1", (cluster, ui) => deleteSavedData(cluster, options, ui));
    return sim.output.join("\n");
  }

  test("is listed again", () =>
    adopted([SAVED, WHOLE_DISK], async (sim) => {
      expect(records(sim).map(decodeFailover).map(formatSavedData)).toEqual([
        "1 whole disk from guest 100 and its changes since 1970-01-01 00:23 UTC",
      ]);
    }));

  test("--delete destroys recent changes, but a whole disk only if that risk is accepted", () =>
    adopted([SAVED, WHOLE_DISK], async (sim) => {
      expect(await deleteFirst(sim)).toMatch(
        /destroys unreplicated data: changes from guest 100.*\nA whole disk is not deleted/,
      );
      expect([exists(sim, SAVED), exists(sim, WHOLE_DISK)]).toEqual([false, true]);
      expect(await errorOf(deleteFirst(sim))).toMatchObject({ code: "E_RISK" });

      expect(await deleteFirst(sim, "whole-disk")).toContain("destroys a WHOLE DISK");
      expect([exists(sim, WHOLE_DISK), records(sim)]).toEqual([false, []]);
    }));

  test("an origin snapshot keeps its hold for as long as any clone needs it", () =>
    adopted([SAVED, SAVED.replace("003320", "003321")], async (sim) => {
      await deleteFirst(sim);
      expect(hasHold(sim, "pve1")).toBe(true);
      await deleteFirst(sim);
      expect(hasHold(sim, "pve1")).toBe(false);
    }));

  test("the entry of a disk that the user has reattached is deleted without any risk", () =>
    adopted([WHOLE_DISK], async (sim) => {
      sim.node("pve1").volumes.delete(`${POOL}/${WHOLE_DISK}`);
      expect(await deleteFirst(sim)).not.toContain("!!");
      expect(records(sim)).toEqual([]);
    }));
});

test.each(['{"takeo', '{"schemaVersion":2}'])("leave does not read the records %s as no failover", (text) =>
  simulate(LAYOUT, async (sim) => {
    sim.node("pve1").write(FAILOVERS_FILE, text);
    const reading = sim.run("pve1", ({ here }) => failoversWith(here, "pve1"));
    expect(await errorOf(reading)).toMatchObject({ code: "E_TAKEOVER" });
  }),
);

test("replicate reads a replica's age from ZFS if the guest's new node has never run the job", () =>
  booted({ [synced(1600)]: 9 }, {}, async (sim) => {
    const [row] = await sim.run("pve2", (cluster) => listReplicas(cluster));
    expect(row?.replicas).toMatchObject([{ place: "pve1", time: 1600 }]);
  }));
