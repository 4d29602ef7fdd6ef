import { describe, expect, test } from "bun:test";
import { comparePass } from "../../../../src/guests/failover/holds.ts";
import { deleteSavedData } from "../../../../src/guests/failover/saved-data.ts";
import { serveFailovers } from "../../../../src/guests/failover/service.ts";
import { listReplicas } from "../../../../src/guests/replication/list.ts";
import type { RunResult } from "../../../../src/host/run.ts";
import { REPLICATION_STATE } from "../../../../src/pve/replication/state.ts";
import {
  FAILOVERS_FILE,
  type Failover,
  failoversWith,
  formatSavedData,
  nameOf,
} from "../../../../src/pve/state/failovers.ts";
import { REPLICATED_FILE } from "../../../../src/pve/zfs/protection.ts";
import { moveConfig, TASKS } from "../../../sim/programs/guests.ts";
import { JOBS } from "../../../sim/programs/replication.ts";
import { addSnapshot, POOL } from "../../../sim/programs/zfs.ts";
import { killAtEachChange, type Simulator, simulate } from "../../../sim/simulator.ts";
import type { Volume } from "../../../sim/world.ts";
import { disabledJobs, errorOf, expectOrder, failing, OPTIONS, records } from "./on-simulator.ts";

/* These tests set up ZFS states directly, so they run without tailmox-protect.service. */

const LAYOUT = { isProtected: false };
const DISK = "vm-100-disk-0";
const PIN = "tailmox-lost-1";
/** The snapshot that job 100-0 takes at a time. */
const synced = (time: number) => `__replicate_100-0_${time}__`;
/** The snapshots of a volume, each with the number of writes before it. A name is also its guid. */
type Snapshots = Readonly<Record<string, number>>;
const UNCHANGED = { [synced(1000)]: 9, [PIN]: 0 };
const CHANGED = { [synced(1000)]: 9, [PIN]: 4 };

function addVolume(sim: Simulator, node: string, snapshots: Snapshots, name = DISK): Volume {
  const volume: Volume = { data: [], snapshots: [] };
  for (const [snapshot, writes] of Object.entries(snapshots)) {
    const data = [...volume.data, ...Array<string>(writes).fill(snapshot)];
    const { holds } = addSnapshot(volume, { name: snapshot, guid: snapshot, data });
    if (/^(?:tailmox-lost|recv)-/.test(snapshot)) holds.add("tailmox");
  }
  sim.node(node).volumes.set(`${POOL}/${name}`, volume);
  return volume;
}

interface Setup {
  /** The default is pve2, with a job to pve1. */
  readonly home?: string;
  readonly targets?: readonly string[];
  readonly config?: string;
  readonly disk?: string;
}

/** VM 100 has a disk on pve2 that was synced at time 1000, and pve1 has just booted with these snapshots. */
function prepare(sim: Simulator, snapshots: Snapshots, setup: Setup = {}): Volume {
  const { home = "pve2", targets = ["pve1"], config = "", disk = DISK } = setup;
  const pve1 = sim.node("pve1");
  pve1.write(`/etc/pve/nodes/${home}/qemu-server/100.conf`, `scsi0: local-zfs:${DISK}\n${config}`);
  pve1.write(JOBS, targets.map((to) => `local: 100-0\n\ttarget ${to}\n\tsource ${home}\n`).join(""));
  pve1.write(REPLICATED_FILE, `pool ${POOL}\n`);
  answer(sim, /systemctl start tailmox-takeover/, {});
  addVolume(sim, "pve2", { [synced(1000)]: 9 }, disk);
  return addVolume(sim, "pve1", snapshots, disk);
}

function booted(snapshots: Snapshots, setup: Setup, body: (sim: Simulator, volume: Volume) => Promise<void>) {
  return simulate(LAYOUT, (sim) => body(sim, prepare(sim, snapshots, setup)));
}

function answer(sim: Simulator, command: RegExp, result: Partial<RunResult>): void {
  sim.interceptors.push((line) => (command.test(line) ? result : undefined));
}

function setJobState(sim: Simulator, state: object): void {
  sim.node("pve2").write(REPLICATION_STATE, JSON.stringify({ 100: { "local/pve1": state } }));
}

/** Makes a node believe that `owner` has VM 100, until the returned function is called. */
function claimGuest(sim: Simulator, name: string, owner = name): () => void {
  const node = sim.node(name);
  const { db } = node;
  node.db = db.clone();
  moveConfig(node, "100", owner);
  return () => Object.assign(node, { db });
}

function hasHold(sim: Simulator, node: string): boolean {
  const snapshots = [...sim.node(node).volumes.values()].flatMap((volume) => volume.snapshots);
  return snapshots.some(({ holds }) => holds.has("tailmox"));
}

/** Runs one pass on pve1, and returns what became of its hold. */
async function outcome(sim: Simulator): Promise<string> {
  const [held] = (await sim.run("pve1", comparePass)) ?? [];
  expect(hasHold(sim, "pve1")).toBe(held !== undefined);
  return held ? `${held.state}: ${held.reason}` : "released";
}

describe("a node that does not own the guest", () => {
  test.each([4, 0])(
    "releases an unchanged replica, and reschedules its job only after failures (%d)",
    (failures) =>
      booted(UNCHANGED, {}, async (sim) => {
        setJobState(sim, { last_sync: 1000, fail_count: failures });
        expect(await outcome(sim)).toBe("released");
        expect(sim.logged(/pve2: pvesr schedule-now 100-0/)).toHaveLength(Math.sign(failures));
        expect(records(sim)).toEqual([]);
      }),
  );

  test.each([
    ["its own last writes", CHANGED],
    ["writes before a pin that a failed run has renamed", { [synced(1000)]: 9, "recv-77-1": 4 }],
    [
      "a replica that is newer than the one that the guest started from",
      { [synced(1000)]: 9, [synced(1600)]: 4, [PIN]: 0 },
    ],
    ["a disk that shares no snapshot with the guest", { [synced(400)]: 9, [PIN]: 0 }],
  ])("keeps the hold and opens one record for %s", (_, snapshots) =>
    booted(snapshots, {}, async (sim) => {
      expect(await outcome(sim)).toStartWith("saving");
      expect(await outcome(sim)).toStartWith("saving");
      expect(records(sim)).toMatchObject([{ guest: "100", lost: "pve1", keeper: "pve1", jobs: ["100-0"] }]);
      expect(disabledJobs(sim)).toEqual(["100-0"]);
      expect(sim.log).toContain("pve1: systemctl start tailmox-takeover.service");
    }),
  );

  test("counts writes that were still in the intent log when the pin was taken", () =>
    booted(UNCHANGED, {}, async (sim, volume) => {
      volume.data = [...volume.data, "replayed"];
      expect(await outcome(sim)).toStartWith("saving");
    }));

  test("stops a second instance of the guest, and records that it ran twice", () =>
    booted(UNCHANGED, {}, async (sim) => {
      sim.node("pve1").running.set("100", []);
      expect(await outcome(sim)).toStartWith("saving");
      expect([sim.runningOn("100"), records(sim)]).toMatchObject([[], [{ ranTwice: true }]]);
    }));

  test("does not stop the other end of a migration", () =>
    booted(UNCHANGED, { config: "lock: migrate\n" }, async (sim) => {
      failing(sim, /^pve2: .*flock/);
      expect(await outcome(sim)).toBe("waiting: the guest is migrating");
      expect(sim.logged(/stop-stray/)).toEqual([]);
    }));

  test.each<[string, (sim: Simulator) => unknown, string]>([
    ["without quorum", (sim) => sim.partition("pve1"), "waiting: the node has no quorum"],
    ["with an outdated /etc/pve", (sim) => failing(sim, /touch/), "waiting"],
    ["while the guest's node is offline", (sim) => sim.crash("pve2"), "waiting: its node pve2"],
    ["if that node's ZFS fails", (sim) => failing(sim, /^pve2: zfs/), "failed"],
    ["if that node lacks its pool", (sim) => answer(sim, /^pve2: zfs/, {}), "failed: pve2 does not have"],
    ["if its own volume is locked", (sim) => failing(sim, /flush-volumes/), "failed"],
  ])("releases nothing %s", (_, spoil, expected) =>
    booted(UNCHANGED, {}, async (sim) => {
      await spoil(sim);
      expect(await outcome(sim)).toStartWith(expected);
    }),
  );

  test("releases what was left by a run that failed between two disks", () =>
    booted({ [synced(1000)]: 9, [synced(1600)]: 4, [PIN]: 0 }, {}, async (sim) => {
      setJobState(sim, { last_sync: 1000, fail_count: 1 });
      expect(await outcome(sim)).toBe("released");
    }));

  test.each([
    ["the last good run never reached this node", 1200, 0],
    ["the volume was written to afterwards", 1000, 4],
  ])("does not attribute a difference to a failed run if %s", (_, lastSync, writes) =>
    booted({ [synced(1000)]: 9, [synced(1600)]: 4, [PIN]: writes }, {}, async (sim) => {
      addVolume(sim, "pve2", { [synced(1000)]: 9, [synced(1200)]: 1 });
      setJobState(sim, { last_sync: lastSync, fail_count: 1 });
      expect(await outcome(sim)).toStartWith("saving");
    }),
  );

  test("neither stops nor releases anything until the other node agrees that it owns the guest", () =>
    booted(UNCHANGED, {}, async (sim) => {
      claimGuest(sim, "pve2", "pve1");
      expect(await outcome(sim)).toBe("waiting: the guest is changing nodes");
      expect(sim.logged(/stop-stray/)).toEqual([]);
    }));

  const task = (type: string, start: number, status = "OK") => {
    const hex = (value: number) => value.toString(16).toUpperCase().padStart(8, "0");
    return `UPID:pve1:000004D2:00001000:${hex(start)}:${type}:100:root@pam: ${hex(start + 60)} ${status}\n`;
  };

  test.each([
    ["a live migration has transferred them", task("qmstart", 10) + task("qmigrate", 990), "released"],
    ["the migration failed", task("qmigrate", 990, "migration aborted"), "saving"],
    ["the VM was started here afterwards", task("qmigrate", 990) + task("qmstart", 2000), "saving"],
    ["the migration is older than the last sync", task("qmigrate", 100), "saving"],
  ])("judges writes after the last snapshot by whether %s", (_, tasks, expected) =>
    booted(CHANGED, {}, async (sim) => {
      sim.node("pve1").write(TASKS, tasks);
      expect(await outcome(sim)).toStartWith(expected);
    }),
  );

  test.each([
    [{ stdout: "" }, "released"],
    [{ stdout: "+\t/etc/new\n" }, "saving"],
    [{ exitCode: 1 }, "saving"],
  ])("judges writes to a container's replica by zfs diff, which answers %j", (result, expected) =>
    booted(CHANGED, { disk: "subvol-100-disk-0" }, async (sim) => {
      answer(sim, /zfs diff/, result);
      expect(await outcome(sim)).toStartWith(expected);
    }),
  );

  test("leaves an old replica without a job where it is", () =>
    booted({ [synced(400)]: 9, [PIN]: 0 }, { targets: [] }, async (sim) => {
      expect(await outcome(sim)).toBe("released");
      expect(sim.node("pve1").volumes.has(`${POOL}/${DISK}`)).toBe(true);
    }));

  test("does not mistake another program's hold for its own", () =>
    booted({ [synced(1000)]: 9, "recv-5-1": 4 }, {}, async (sim, volume) => {
      volume.snapshots[1]?.holds.add("backup").delete("tailmox");
      expect(await sim.run("pve1", comparePass)).toBeUndefined();
      expect(sim.logged(/zfs (release|destroy)/)).toEqual([]);
    }));
});

describe("the guest's own node", () => {
  const OWN = { home: "pve1", targets: ["pve2"] };

  test("releases its hold once the replica's node agrees, after ending that node's imports", () =>
    booted(CHANGED, OWN, async (sim) => {
      expect(await outcome(sim)).toBe("released");
      expectOrder(sim, /pvesm import/, /zfs release/);
    }));

  test("keeps it while the replica's node is offline, unless that is planned", () =>
    booted(CHANGED, OWN, async (sim) => {
      await sim.crash("pve2");
      expect(await outcome(sim)).toStartWith("waiting: pve2 is offline");
      sim.node("pve1").write("/etc/pve/tailmox-spare-hosts", "100.64.0.2 pve2\n");
      expect(await outcome(sim)).toBe("released");
    }));

  test("keeps it while the other node believes that it owns the guest, or is sending a run", () =>
    booted(CHANGED, OWN, async (sim) => {
      const agree = claimGuest(sim, "pve2");
      expect(await outcome(sim)).toStartWith("waiting: pve2 still treats");
      agree();
      failing(sim, /^pve2: .*flock/);
      expect(await outcome(sim)).toStartWith("waiting: pve2 still treats");
    }));

  test("releases it from a guest that has become a template in the meantime", () =>
    booted(
      { ...CHANGED, __base__: 0 },
      { home: "pve1", targets: [], disk: "base-100-disk-0" },
      async (sim) => {
        expect(await outcome(sim)).toBe("released");
      },
    ));

  test("keeps it while HA is about to recover the guest", () =>
    booted(CHANGED, OWN, async (sim) => {
      sim.node("pve1").write("/etc/pve/ha/resources.cfg", "vm: 100\n");
      sim
        .node("pve1")
        .write("/etc/pve/ha/manager_status", '{"node_status":{"pve1":"fence"},"service_status":{}}');
      expect(await outcome(sim)).toStartWith("waiting: HA");
    }));
});

const RECORD: Failover = {
  ...{ guest: "100", lost: "pve1", keeper: "pve2", takenMs: 2e6, copiedMs: 1e6, endedMs: 1.6e6 },
  ...{ pools: [POOL], jobs: [], mustStart: false, stage: "saving", kept: [] },
};
const SAVED = `kept-${nameOf(RECORD)}-${DISK}`;

function setRecord(sim: Simulator, changes: Partial<Failover>): void {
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
      sim.node("pve1").running.set("100", []);
      const agree = claimGuest(sim, "pve1");
      await serve(sim);
      expect([sim.runningOn("100"), records(sim)]).toMatchObject([["pve1"], [{ stage: "saving" }]]);
      agree();
      await sim.wait(15_000);
      expect([sim.runningOn("100"), records(sim)]).toMatchObject([[], [{ ranTwice: true }]]);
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
      expect(sim.logged(/stop-stray/)).toEqual([]);
    }),
  );

  test("does not stop or pin a guest that the failed node still owns", () =>
    booted({ [synced(1000)]: 9 }, { home: "pve1", targets: ["pve2"] }, async (sim) => {
      setRecord(sim, { stage: "away" });
      await sim.partition("pve1");
      // SSH works again before corosync has reconnected.
      sim.node("pve1").island = 0;
      await serve(sim);
      expect(sim.logged(/stop-stray|zfs snapshot/)).toEqual([]);
    }));

  const FENCING = '{"disarm":{},"node_status":{"pve1":"fence"},"service_status":{}}';

  test.each<[string, string, (sim: Simulator) => void]>([
    [
      "the command may be about to reassign the guest",
      "pve1",
      (sim) => setRecord(sim, { takenMs: sim.clock.now() }),
    ],
    [
      "the command may be about to start the guest",
      "pve2",
      (sim) => setRecord(sim, { takenMs: sim.clock.now(), mustStart: true }),
    ],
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

  test.each<[string, Partial<Failover>]>([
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
        { stage: "saving", trouble: expect.stringContaining("is needed") },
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
      expect(records(sim).map(formatSavedData)).toEqual(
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
    300_000,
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
          Object.assign(addVolume(sim, "pve1", { saved: 13 }, name), name !== WHOLE_DISK && { origin });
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
      expect(records(sim).map(formatSavedData)).toEqual([
        "10 min of changes and 1 whole disk from guest 100",
      ]);
    }));

  test("--delete destroys recent changes, but a whole disk only if that risk is accepted", () =>
    adopted([SAVED, WHOLE_DISK], async (sim) => {
      expect(await deleteFirst(sim)).toMatch(
        /destroys unreplicated data: 10 min of changes from guest 100.*\nA whole disk is not deleted/,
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
