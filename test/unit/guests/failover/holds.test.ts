import { afterAll, beforeAll, describe, expect, spyOn, test } from "bun:test";
import { comparePass } from "../../../../src/guests/failover/holds.ts";
import { deleteSavedData } from "../../../../src/guests/failover/saved-data.ts";
import { serveFailovers } from "../../../../src/guests/failover/service.ts";
import { listReplicas } from "../../../../src/guests/replication/list.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { openCluster } from "../../../../src/pve/cluster.ts";
import { REPLICATION_STATE } from "../../../../src/pve/replication/state.ts";
import {
  FAILOVERS_FILE,
  type Failover,
  failoversWith,
  formatSavedData,
  nameOf,
} from "../../../../src/pve/state/failovers.ts";
import { silentProgress } from "../../membership/up/options.ts";
import { POOL, synced, ZfsCluster } from "./zfs-cluster.ts";

const PIN = "tailmox-lost-1";
const sleep = spyOn(Bun, "sleep");
beforeAll(() => sleep.mockImplementation(() => new Promise((done) => setTimeout(done, 1))));
afterAll(() => sleep.mockRestore());

/** VM 100 runs on pve2 and replicates to pve1, which has just booted with these snapshots. */
function booted(snapshots: Readonly<Record<string, number>>, more = ""): ZfsCluster {
  const cluster = new ZfsCluster().guest("pve2", ["pve1"], more);
  cluster.volume("pve2", { [synced(1000)]: 9 });
  cluster.volume("pve1", snapshots);
  return cluster;
}

function jobState(cluster: ZfsCluster, state: object): void {
  cluster.files.set(`pve2:${REPLICATION_STATE}`, JSON.stringify({ 100: { "local/pve1": state } }));
}

/** Runs one pass on pve1, and says what became of its hold. */
async function outcome(cluster: ZfsCluster, name?: string): Promise<string> {
  const [held] = (await comparePass(openCluster(cluster.host("pve1")))) ?? [];
  expect(cluster.hasHold("pve1", name)).toBe(held !== undefined);
  return held ? `${held.state}: ${held.reason}` : "released";
}

describe("a node that does not have the guest", () => {
  test("releases a plain replica, and has a failed job run again at once", async () => {
    const cluster = booted({ [synced(1000)]: 9, [PIN]: 0 });
    jobState(cluster, { last_sync: 1000, fail_count: 4 });
    expect(await outcome(cluster)).toBe("released");
    expect(cluster.commands).toContain("pve2: pvesr schedule-now 100-0");
    expect(cluster.records).toEqual([]);
  });

  test("leaves the schedule of a job alone that has not failed", async () => {
    const cluster = booted({ [synced(1000)]: 9, [PIN]: 0 });
    jobState(cluster, { last_sync: 1000 });
    expect(await outcome(cluster)).toBe("released");
    expect(cluster.commands.join()).not.toContain("schedule-now");
  });

  test.each([
    ["its own last writes", { [synced(1000)]: 9, [PIN]: 4 }],
    ["writes behind a pin that a failed run has renamed", { [synced(1000)]: 9, "recv-77-1": 4 }],
    [
      "a replica that is newer than the one that the guest started from",
      { [synced(1000)]: 9, [synced(1600)]: 4, [PIN]: 0 },
    ],
    ["a disk that shares no snapshot with the guest", { [synced(400)]: 9, [PIN]: 0 }],
  ])("keeps the hold and opens a record for %s", async (_, snapshots) => {
    const cluster = booted(snapshots);
    cluster.answers.set(/is-active/, { exitCode: 3 });
    expect(await outcome(cluster)).toStartWith("saving");
    expect(await outcome(cluster)).toStartWith("saving");
    expect(cluster.records).toMatchObject([{ guest: "100", lost: "pve1", keeper: "pve1", jobs: ["100-0"] }]);
    expect(cluster.files.get("/etc/pve/replication.cfg")).toContain("disable");
    expect(cluster.commands).toContain("pve1: systemctl start tailmox-takeover.service");
  });

  test("counts writes that were still in the intent log when the pin was taken", async () => {
    const cluster = booted({});
    cluster.volume("pve1", { [synced(1000)]: 9, [PIN]: 0 }).written = 4;
    expect(await outcome(cluster)).toStartWith("saving");
  });

  test("stops a second instance of the guest, and records that it ran twice", async () => {
    const cluster = booted({ [synced(1000)]: 9, [PIN]: 0 });
    cluster.answers.set(/^pve1: sh -c .*qemu-server/s, { stdout: "stopped\n" });
    expect(await outcome(cluster)).toStartWith("saving");
    expect(cluster.records).toMatchObject([{ ranTwice: true }]);
  });

  test("does not stop the other end of a migration", async () => {
    const cluster = booted({ [synced(1000)]: 9, [PIN]: 0 }, "lock: migrate\n");
    cluster.answers.set(/^pve2: .*flock/, { exitCode: 1 });
    expect(await outcome(cluster)).toBe("waiting: the guest is migrating");
    expect(cluster.commands.join()).not.toContain("pkill");
  });

  test.each([
    [
      "without quorum",
      (one: ZfsCluster) => Object.assign(one, { isQuorate: false }),
      "waiting: the node has no quorum",
    ],
    ["with an outdated /etc/pve", (one: ZfsCluster) => one.answers.set(/touch/, { exitCode: 1 }), "waiting"],
    [
      "while the guest's node is offline",
      (one: ZfsCluster) => one.offline.add("pve2"),
      "waiting: its node pve2",
    ],
    [
      "if that node's ZFS fails",
      (one: ZfsCluster) => one.answers.set(/^pve2: zfs/, { exitCode: 1 }),
      "failed",
    ],
    [
      "if that node lacks its pool",
      (one: ZfsCluster) => one.answers.set(/^pve2: zfs/, {}),
      "failed: pve2 does not have",
    ],
    [
      "if its own volume is locked",
      (one: ZfsCluster) => one.answers.set(/zpool sync/, { exitCode: 1 }),
      "failed",
    ],
  ])("releases nothing %s", async (_, spoil, expected) => {
    const cluster = booted({ [synced(1000)]: 9, [PIN]: 0 });
    spoil(cluster);
    expect(await outcome(cluster)).toStartWith(expected);
  });

  test("releases what a run left that broke off between two disks", async () => {
    const cluster = booted({ [synced(1000)]: 9, [synced(1600)]: 4, [PIN]: 0 });
    jobState(cluster, { last_sync: 1000, fail_count: 1 });
    expect(await outcome(cluster)).toBe("released");
  });

  test.each([
    ["the last good run never reached this node", 1200, 0],
    ["the volume was written to afterwards", 1000, 4],
  ])("does not blame a broken run where %s", async (_, lastSync, written) => {
    const cluster = booted({ [synced(1000)]: 9, [synced(1600)]: 4, [PIN]: written });
    cluster.volume("pve2", { [synced(1000)]: 9, [synced(1200)]: 1 });
    jobState(cluster, { last_sync: lastSync, fail_count: 1 });
    expect(await outcome(cluster)).toStartWith("saving");
  });

  test("neither stops nor releases anything while the other node does not agree that it has the guest", async () => {
    const cluster = booted({ [synced(1000)]: 9, [PIN]: 0 });
    cluster.files.set("pve2:/etc/pve/.vmlist", '{"version":1,"ids":{"100":{"node":"pve1"}}}');
    expect(await outcome(cluster)).toBe("waiting: the guest is changing nodes");
    expect(cluster.commands.join()).not.toContain("pkill");
  });

  const task = (type: string, start: number, status = "OK") => {
    const hex = (value: number) => value.toString(16).toUpperCase().padStart(8, "0");
    return `UPID:pve1:000004D2:00001000:${hex(start)}:${type}:100:root@pam: ${hex(start + 60)} ${status}\n`;
  };

  test.each([
    ["a live migration has carried them", task("qmstart", 10) + task("qmigrate", 990), "released"],
    ["the migration failed", task("qmigrate", 990, "migration aborted"), "saving"],
    ["the VM was started here afterwards", task("qmigrate", 990) + task("qmstart", 2000), "saving"],
    ["the migration is older than the last sync", task("qmigrate", 100), "saving"],
  ])("writes after the last snapshot, where %s", async (_, stdout, expected) => {
    const cluster = booted({ [synced(1000)]: 9, [PIN]: 4 });
    cluster.answers.set(/qmigrate/, { stdout });
    expect(await outcome(cluster)).toStartWith(expected);
  });

  test.each([
    [{ stdout: "" }, "released"],
    [{ stdout: "+\t/etc/new\n" }, "saving"],
    [{ exitCode: 1 }, "saving"],
  ])("a container's replica that was written to, where zfs diff answers %j", async (answer, expected) => {
    const cluster = new ZfsCluster().guest("pve2", ["pve1"]);
    cluster.volume("pve2", { [synced(1000)]: 9 }, "subvol-100-disk-0");
    cluster.volume("pve1", { [synced(1000)]: 9, [PIN]: 4 }, "subvol-100-disk-0");
    cluster.answers.set(/zfs diff/, answer);
    expect(await outcome(cluster, "subvol-100-disk-0")).toStartWith(expected);
  });

  test("leaves an old replica without a job where it is", async () => {
    const cluster = booted({ [synced(400)]: 9, [PIN]: 0 }).guest("pve2", []);
    expect(await outcome(cluster)).toBe("released");
    expect(cluster.volumes.has("pve1:vm-100-disk-0")).toBe(true);
  });

  test("does not take another program's hold for its own", async () => {
    const cluster = booted({});
    const [, theirs] = cluster.volume("pve1", { [synced(1000)]: 9, "recv-5-1": 4 }).snapshots;
    theirs?.holds.splice(0, 1, "backup");
    expect(await comparePass(openCluster(cluster.host("pve1")))).toBeUndefined();
    expect(cluster.commands.join()).not.toMatch(/zfs (release|destroy)/);
  });
});

describe("the guest's own node", () => {
  const own = () => booted({ [synced(1000)]: 9, [PIN]: 4 }).guest("pve1", ["pve2"]);

  test("releases its hold when the replica's node agrees, after ending that node's imports", async () => {
    const cluster = own();
    expect(await outcome(cluster)).toBe("released");
    const index = (text: string) => cluster.commands.findIndex((one) => one.includes(text));
    expect(index("pvesm import")).toBeWithin(0, index("zfs release"));
  });

  test("keeps it while the replica's node is offline, unless that is expected", async () => {
    const cluster = own();
    cluster.offline.add("pve2");
    expect(await outcome(cluster)).toStartWith("waiting: pve2 is offline");
    cluster.files.set("/etc/pve/tailmox-spare-hosts", "100.64.0.2 pve2\n");
    expect(await outcome(cluster)).toBe("released");
  });

  test("keeps it while the other node believes that it has the guest, or sends a run", async () => {
    const cluster = own();
    cluster.files.set("pve2:/etc/pve/.vmlist", '{"version":1,"ids":{"100":{"node":"pve2"}}}');
    expect(await outcome(cluster)).toStartWith("waiting: pve2 still treats");
    cluster.files.delete("pve2:/etc/pve/.vmlist");
    cluster.answers.set(/^pve2: .*flock/, { exitCode: 1 });
    expect(await outcome(cluster)).toStartWith("waiting: pve2 still treats");
  });

  test("releases it also from a guest that has become a template meanwhile", async () => {
    const cluster = new ZfsCluster().guest("pve1", []);
    cluster.volume("pve1", { [synced(1000)]: 9, [PIN]: 4, __base__: 0 }, "base-100-disk-0");
    expect(await outcome(cluster, "base-100-disk-0")).toBe("released");
  });

  test("keeps it while HA is about to take the guest", async () => {
    const cluster = own();
    cluster.files.set("/etc/pve/ha/resources.cfg", "vm: 100\n");
    cluster.files.set("/etc/pve/ha/manager_status", '{"node_status":{"pve1":"fence"}}');
    expect(await outcome(cluster)).toStartWith("waiting: HA");
  });
});

const RECORD: Failover = {
  ...{
    guest: "100",
    lost: "pve1",
    keeper: "pve2",
    takenMs: 2e6,
    copiedMs: 1e6,
    endedMs: 1.6e6,
    pools: [POOL],
  },
  ...{ jobs: [], mustStart: false, stage: "saving", kept: [] },
};

describe("the service that saves", () => {
  test("compares a third node's replica before it enables the job again when the lost node is removed", async () => {
    const cluster = new ZfsCluster().guest("pve2", ["pve3"]);
    cluster.files.set("/etc/pve/replication.cfg", "local: 100-0\n\ttarget pve3\n\tsource pve2\n\tdisable\n");
    cluster.volume("pve2", { [synced(1000)]: 9 });
    cluster.volume("pve3", { [synced(1000)]: 9, [synced(1600)]: 4 });
    cluster.records = [{ ...RECORD, lost: "removed", stage: "away", jobs: ["100-0"] }];
    // The service gives up at its next round.
    cluster.answers.set(/^pve3: zfs send/, { exitCode: 1 });

    await serveUntil(cluster, () => cluster.records.some(({ trouble }) => trouble));

    expect(cluster.records).toMatchObject([{ lost: "pve3", jobs: ["100-0"], copiedMs: 1e6, endedMs: 1.6e6 }]);
    expect(cluster.hasHold("pve3")).toBe(true);
    expect(cluster.files.get("/etc/pve/replication.cfg")).toContain("disable");
  });

  test("stops the other instance only once that node no longer claims the guest with a quorum of its own", async () => {
    const cluster = booted({ [synced(1000)]: 9, [PIN]: 4 });
    cluster.records = [{ ...RECORD, stage: "away" }];
    cluster.files.set("pve1:/etc/pve/.vmlist", '{"version":1,"ids":{"100":{"node":"pve1"}}}');
    cluster.answers.set(/^pve1: sh -c .*qemu-server/s, { stdout: "stopped\n" });

    await serveUntil(cluster, () => cluster.records[0]?.stage === "saving");
    expect(cluster.commands.join()).not.toContain("pkill");

    cluster.files.delete("pve1:/etc/pve/.vmlist");
    await serveUntil(cluster, () => cluster.records[0]?.ranTwice === true);
    expect(cluster.records).toMatchObject([{ ranTwice: true }]);
  });

  test("does not believe an old record that says that all is saved", async () => {
    const cluster = booted({ [synced(1000)]: 9, [PIN]: 4 });
    cluster.records = [{ ...RECORD, stage: "saved" }];
    cluster.answers.set(/^pve1: zfs send/, { exitCode: 1 });

    await serveUntil(cluster, () => cluster.records.some(({ trouble }) => trouble));

    expect(cluster.hasHold("pve1")).toBe(true);
    expect(cluster.commands.join()).not.toContain("rollback");
  });

  test.each([
    ["whose name the guest has given to a new disk", "scsi1: local-zfs:vm-100-disk-1\n", true, 1],
    ["that was removed from the configuration", "", false, 1],
    [
      "that the guest still names, and will need after the failback",
      "scsi1: local-zfs:vm-100-disk-1\n",
      false,
      0,
    ],
  ])("an unreplicated disk %s", async (_, config, hasNewDisk, wholeDisks) => {
    const cluster = booted({ [synced(1000)]: 9, [PIN]: 0 }, config);
    cluster.volume("pve1", {}, "vm-100-disk-1");
    if (hasNewDisk) cluster.volume("pve2", {}, "vm-100-disk-1");
    cluster.records = [RECORD];

    await serveFailovers(openCluster(cluster.host("pve2")));

    expect(cluster.records.map(formatSavedData)).toEqual(
      Array(wholeDisks).fill("1 whole disk from guest 100"),
    );
    expect(cluster.volumes.has("pve1:vm-100-disk-1")).toBe(wholeDisks === 0);
    expect(cluster.hasHold("pve1")).toBe(false);
  });

  test.each(["destroy", "release", "rollback"].flatMap((verb) => [PIN, "unheld"].map((one) => [verb, one])))(
    "saves nothing twice when it is killed after zfs %s, and the saved snapshot is %s",
    async (verb, saved) => {
      const cluster = booted({ [synced(1000)]: 9, [saved]: 4, "tailmox-lost-2": 0 });
      const name = "kept-100-19700101-003320-vm-100-disk-0";
      cluster.volume("pve2", { [saved]: 4 }, name);
      const kept = [{ node: "pve2", dataset: `${POOL}/${name}`, bytes: 4, origin: synced(1000) }];
      cluster.records = [{ ...RECORD, stage: "saved", kept }];
      cluster.killAfter = new RegExp(`^pve1: zfs ${verb}`);

      await serveUntil(cluster, () => cluster.isKilled);
      cluster.isKilled = false;
      cluster.answers.set(/^pve1: zfs send/, { exitCode: 1 });
      await serveUntil(cluster, () => cluster.records.some(({ trouble }) => trouble));

      expect(cluster.records).toMatchObject([{ stage: "kept" }]);
      expect(cluster.volumes.get("pve1:vm-100-disk-0")).toMatchObject({
        written: 0,
        snapshots: [{ name: synced(1000) }],
      });
    },
  );

  /** The service ends when it cannot read its records. */
  async function serveUntil(cluster: ZfsCluster, isDone: () => boolean): Promise<void> {
    const errors = spyOn(console, "error").mockImplementation(() => undefined);
    let hasEnded = false;
    const serving = serveFailovers(openCluster(cluster.host("pve2")))
      .catch(() => undefined)
      .then(() => {
        hasEnded = true;
      });
    while (!isDone() && !hasEnded) await Bun.sleep(1);
    const { records } = cluster;
    cluster.files.set(FAILOVERS_FILE, "damaged");
    await serving;
    cluster.records = records;
    errors.mockRestore();
  }
});

describe("what is kept", () => {
  const CHANGES = "kept-100-19700101-003320-vm-100-disk-0";
  const DISK = "kept-100-19700101-003320-vm-100-disk-1";

  /** pve1 has the guest, a clone with recent changes and a whole disk, and no record of them. */
  async function adopted() {
    const cluster = new ZfsCluster().guest("pve1", []);
    cluster.volume("pve1", { [synced(1400)]: 9 });
    cluster.volume("pve1", { saved: 4 }, CHANGES).origin = `${POOL}/vm-100-disk-0@${synced(1400)}`;
    cluster.volume("pve1", {}, DISK);
    await comparePass(openCluster(cluster.host("pve1")));
    await comparePass(openCluster(cluster.host("pve1")));
    return cluster;
  }

  async function deletion(cluster: ZfsCluster, withDisks: boolean) {
    let losses = "";
    const plan = (_: string, __: unknown, lines: readonly string[]) => {
      losses = lines.join("\n");
    };
    const ui = { progress: { ...silentProgress, plan }, journal: noJournal, ask: undefined };
    const id = nameOf(cluster.records[0] ?? RECORD);
    const options = {
      id,
      acceptRisks: withDisks ? ["whole-disk"] : [],
      command: "",
      yes: true,
      dryRun: false,
    };
    await deleteSavedData(openCluster(cluster.host("pve1")), options, ui);
    return losses;
  }

  test("is listed again when its record has been lost", async () => {
    expect((await adopted()).records.map(formatSavedData)).toEqual([
      "10 min of changes and 1 whole disk from guest 100",
    ]);
  });

  test("--delete destroys recent changes, and a whole disk only when that risk is named", async () => {
    const cluster = await adopted();

    expect(await deletion(cluster, false)).toMatch(
      /destroys unreplicated data: 10 min of changes from guest 100.*\nA whole disk is not deleted/,
    );
    expect([CHANGES, DISK].map((name) => cluster.volumes.has(`pve1:${name}`))).toEqual([false, true]);
    await expect(deletion(cluster, false)).rejects.toMatchObject({ code: "E_RISK" });

    expect(await deletion(cluster, true)).toContain("destroys a WHOLE DISK");
    expect(cluster.volumes.has(`pve1:${DISK}`)).toBe(false);
    expect(cluster.records).toEqual([]);
  });

  test("an origin snapshot keeps its hold for as long as any clone needs it", async () => {
    const cluster = new ZfsCluster().guest("pve1", []);
    cluster.volume("pve1", { [synced(1400)]: 9 }).snapshots[0]?.holds.push("tailmox");
    for (const name of [CHANGES, CHANGES.replace("003320", "003321")])
      cluster.volume("pve1", { saved: 4 }, name).origin = `${POOL}/vm-100-disk-0@${synced(1400)}`;
    await comparePass(openCluster(cluster.host("pve1")));

    await deletion(cluster, false);
    expect(cluster.hasHold("pve1")).toBe(true);
    await deletion(cluster, false);
    expect(cluster.hasHold("pve1")).toBe(false);
  });

  test("a disk that the owner has taken back needs no risk, and its entry goes", async () => {
    const cluster = await adopted();
    for (const name of [CHANGES, DISK]) cluster.volumes.delete(`pve1:${name}`);
    expect(await deletion(cluster, false)).toBe("");
    expect(cluster.records).toEqual([]);
  });
});

test.each(['{"takeo', '{"schemaVersion":2}'])(
  "the guard of leave does not read %s as no failover",
  async (text) => {
    const cluster = new ZfsCluster();
    cluster.files.set(FAILOVERS_FILE, text);
    await expect(failoversWith(cluster.host("pve1"), "pve1")).rejects.toMatchObject({ code: "E_TAKEOVER" });
  },
);

test("copy reads a replica's age from ZFS where the guest's new node has never run the job", async () => {
  const cluster = booted({ [synced(1600)]: 9 });
  const [row] = await listReplicas(openCluster(cluster.host("pve2")));
  expect(row?.replicas).toMatchObject([{ place: "pve1", time: 1600 }]);
});
