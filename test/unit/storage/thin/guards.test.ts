/* Each test here fails without one guard or ordering of a sync that no story of an owner depends on. */

import { expect, test } from "bun:test";
import type { Cluster } from "../../../../src/cluster/cluster.ts";
import { editFailovers } from "../../../../src/state/records/failover-file.ts";
import { saveConfig } from "../../../../src/state/records/saved-configs.ts";
import { DAMAGED_TAG, HOLD_TAG } from "../../../../src/storage/thin/layout.ts";
import { syncOnce } from "../../../../src/storage/thin/run.ts";
import { makeRoom } from "../../../../src/storage/thin/thin-space.ts";
import { beginBackupJob, editConfig } from "../../../sim/programs/guest-tasks.ts";
import { moveConfig } from "../../../sim/programs/guests.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { createLv, fillThinPool, lvOn, removeLv, snapshotLv, thinPoolOn } from "../../../sim/thin-pools.ts";
import { largeWrite } from "../../../sim/world.ts";
import { before, errorOf, failing, records } from "../../failover/on-simulator.ts";
import { reassign } from "../../replication/simulated.ts";
import {
  add,
  drop,
  expectCurrent,
  it,
  listTask,
  liveData,
  namesOn,
  open,
  owner,
  pointsOn,
  replicaData,
  sync,
  THIN,
  tag,
  takePoint,
  transfers,
  versionsOn,
} from "./syncing.ts";

const JOB = "100-thin0";
const ID = { guest: "100", target: "pve2", id: JOB };
const syncsOn = (sim: Simulator, node: string) => versionsOn(sim, node).filter(({ kind }) => kind === "sync");
type Change = [what: string, change: (sim: Simulator) => unknown];

test.each<Change>([
  ["its configuration has changed", (sim) => owner(sim, "qm set 100 --memory 768")],
  ["a disk has grown", (sim) => owner(sim, "qm resize 100 scsi1 2G").then(() => sameConfig(sim))],
  ["its replica differs", (sim) => tag(sim, "pve2", /^tmx/, DAMAGED_TAG)],
  ["the replica was another node's", (sim) => tag(sim, "pve1", /^tmx/, "tmx.takenOn=pve3")],
  ["the replica was another job's", (sim) => tag(sim, "pve1", /^tmx/, "tmx.jobNumber=7")],
  ["the comparison fails", (sim) => failing(sim, /volumes\.pl written/)],
])("a guest that has written nothing gets a new version if %s", (_, change) =>
  simulate(THIN, async (sim) => {
    await add(sim, { running: false });
    const id = versionsOn(sim, "pve2").at(-1)?.id;
    await change(sim);
    await sim.runJob(JOB);
    expect(versionsOn(sim, "pve2").map((one) => one.id)).not.toContain(id);
    expectCurrent(sim);
  }),
);

/** As after lvextend by hand. */
function sameConfig(sim: Simulator): void {
  editConfig(sim.node("pve1"), "100", { scsi1: "local-lvm:vm-100-disk-1,size=1G" });
}

test.each<Change>([
  ["has a hold", (sim) => tag(sim, "pve2", /disk-1/, HOLD_TAG)],
  [
    "has a disk that the guest has used there",
    (sim) => snapshotLv(sim.node("pve2"), namesOn(sim, "pve2")[0] ?? "", "pve/vm-100-disk-0"),
  ],
])("a target that %s gets no sync, and one that gets it meanwhile keeps the old", async (_, change) => {
  for (const isLate of [false, true])
    await simulate(THIN, async (sim) => {
      await add(sim);
      sim.write("100");
      failing(sim, /systemctl start/);
      const [old] = syncsOn(sim, "pve2");
      if (isLate) before(sim, /^pve1: volumes\.pl send \S+disk-1/, () => change(sim));
      else change(sim);
      expect(await sim.run("pve1", sync())).toBe(isLate ? "stopped" : "busy");
      expect([syncsOn(sim, "pve2")[0]?.id, syncsOn(sim, "pve1").length]).toEqual([old?.id, isLate ? 2 : 1]);
    });
});

test.each([
  ["the source", "pve1", /^pve1: volumes\.pl unshared \S+_sync-\S+ \S+_auto-/],
  ["the target", "pve2", /^pve2: lvm\.pl lvcreate .*tmxpart_\S+_sync-/],
])(
  "a sync takes another base if the watch of %s deletes the restore point that it has chosen",
  (_, node, command) =>
    simulate(THIN, async (sim) => {
      await add(sim, { running: false });
      await takePoint(sim, "1300");
      await sim.runJob(JOB);
      await owner(sim, "qm start 100");
      sim.write("100");
      before(sim, command, () => drop(sim, node, /_auto-/));
      transfers(sim);
      await sim.runJob(JOB);
      expect(sim.logged(command)).not.toEqual([]);
      expect(new Set(transfers(sim))).toEqual(new Set(["tmx"]));
      expectCurrent(sim);
    }),
);

it("the old sync stays if the new one is gone before the end of the run", async (sim) => {
  await add(sim);
  const old = liveData(sim);
  sim.write("100");
  before(sim, /^pve2: lvm\.pl lvrename .*disk-1/, () => {
    const [first] = namesOn(sim, "pve2", /^tmx_.*disk-0/).slice(-1);
    removeLv(sim.node("pve2"), first ?? "");
  });
  expect([await sim.run("pve1", sync()), replicaData(sim)]).toEqual(["stopped", old]);
});

it("the old sync stays if the guest changes nodes just as the new one is complete", async (sim) => {
  await add(sim);
  sim.write("100");
  before(sim, /^pve2: lvm\.pl lvrename .*disk-1/, () => reassign(sim, "pve3"));
  expect([await sim.run("pve1", sync()), syncsOn(sim, "pve2").length]).toEqual(["stopped", 2]);
});

it("a copy gets no final name once it has to stop", async (sim) => {
  await add(sim, { disks: ["local-lvm"] });
  const old = liveData(sim);
  sim.write("100");
  let isLate = false;
  before(sim, /^pve2: lvm\.pl lvchange -an/, () => {
    isLate = true;
  });
  const outcome = await sim.run("pve1", (cluster) => syncOnce(cluster, ID, { mustStop: async () => isLate }));
  expect([outcome, replicaData(sim)]).toEqual(["stopped", old]);
});

it("nothing is sent to the guest's own node, or if the caller objects", async (sim) => {
  await add(sim);
  sim.write("100");
  transfers(sim);
  expect(await sim.run("pve1", sync("pve1"))).toBe("stopped");
  expect(sim.logged(/quiesce/)).toEqual([]);
  const outcome = await sim.run("pve1", (cluster) => syncOnce(cluster, ID, { mayBegin: async () => false }));
  expect([outcome, transfers(sim)]).toEqual(["stopped", []]);
});

it("a version is visible only once its configuration is stored, on either node", async (sim) => {
  await add(sim);
  await owner(sim, "qm set 100 --memory 768");
  const lacking: string[] = [];
  // Unlike an interceptor, this also runs just before a file is written.
  sim.onChange.push(() => {
    for (const name of ["pve1", "pve2"])
      for (const { config } of versionsOn(sim, name))
        if (sim.node(name).read(`/var/lib/tailmox/thin-configs/${config}.conf`) === undefined)
          lacking.push(name);
  });
  await sim.runJob(JOB);
  expect(lacking).toEqual([]);
});

it("the target's old sync goes before the base that proves it", async (sim) => {
  await add(sim);
  failing(sim, /^pve2: lvm\.pl lvremove/);
  await errorOf(sim.run("pve1", sync()));
  expect([syncsOn(sim, "pve1").length, syncsOn(sim, "pve2").length]).toEqual([2, 2]);
});

test.each<Change>([
  ["under a hold", (sim) => tag(sim, "pve1", /disk-1/, HOLD_TAG)],
  ["being read", (sim) => open(sim, "pve1", /^tmx.*disk-1/)],
])("the source keeps all disks of an old sync that is %s", (_, change) =>
  simulate(THIN, async (sim) => {
    await add(sim);
    change(sim);
    await sim.runJob(JOB);
    expect(syncsOn(sim, "pve1")).toHaveLength(2);
  }),
);

it("another target's base is no point, and goes once that node has no job or has left", async (sim) => {
  await add(sim, { replicas: ["pve2", "pve3"] });
  await sim.runJob(JOB);
  expect([syncsOn(sim, "pve1").length, syncsOn(sim, "pve2").length]).toEqual([2, 1]);
  const base = new RegExp(`${syncsOn(sim, "pve3")[0]?.name}`);
  tag(sim, "pve1", base, "tmx.takenFor=gone");
  await sim.runJob(JOB);
  expect(syncsOn(sim, "pve1")).toHaveLength(1);
});

test.each([
  ["a member whose job has ended", "100-thin1", "pve3"],
  ["an initial sync to a node that has left", undefined, "gone"],
])("the base for %s goes", (_, id, peer) =>
  simulate(THIN, async (sim) => {
    await add(sim);
    await sim.run("pve1", (cluster) => syncOnce(cluster, { guest: "100", target: "pve3", id }));
    tag(sim, "pve1", new RegExp(`${syncsOn(sim, "pve3")[0]?.name}`), `tmx.takenFor=${peer}`);
    await sim.run("pve1", (cluster) => syncOnce(cluster, ID));
    expect(syncsOn(sim, "pve1").map(({ takenFor }) => takenFor)).toEqual(["pve2"]);
  }),
);

it("a replica without a job stays on a node on which the guest has never been", async (sim) => {
  await add(sim);
  await sim.run("pve1", sync("pve3"));
  await sim.runJob(JOB);
  expect(syncsOn(sim, "pve3")).toHaveLength(1);
});

it("a former node keeps its replica if a job has it as the target", async (sim) => {
  await add(sim, { replicas: ["pve2", "pve3"] });
  await owner(sim, "qm migrate 100 pve3 --online --with-local-disks");
  await sim.wait(120_000);
  tag(sim, "pve2", /^tmx/, "tmx.former=pve1");
  await sim.runJob(JOB);
  expect(replicaData(sim, "pve1")).toEqual(liveData(sim, "pve3"));
});

it("no version is taken for a target that has given the guest to another node", async (sim) => {
  await add(sim);
  const target = sim.node("pve2");
  target.db = target.db.clone();
  moveConfig(target, "100", "pve2");
  expect([await sim.run("pve1", sync()), syncsOn(sim, "pve1").length]).toEqual(["busy", 1]);
});

it("a command may use the room that a job has to leave", async (sim) => {
  await add(sim);
  sim.write("100");
  fillThinPool(sim.node("pve2"), { data: 0.905 });
  await sim.run("pve1", (cluster) => syncOnce(cluster, ID, { purpose: "command" }));
  expectCurrent(sim);
});

it("the base of an initial sync to another node stays, although it has no job yet", async (sim) => {
  await add(sim);
  await sim.run("pve1", sync("pve3"));
  await sim.runJob(JOB);
  expect(syncsOn(sim, "pve1").map(({ takenFor }) => takenFor)).toEqual(["pve3", "pve2"]);
});

it("a point that cannot be sent fails the run, and one that is stopped ends it", async (sim) => {
  await add(sim, { running: false });
  for (const time of ["0100", "0200"]) await takePoint(sim, time);
  const repair = failing(sim, /^pve2: lvm\.pl lvcreate .*_auto-/);
  expect(await errorOf(sim.runJob(JOB))).toMatchObject({ code: "E_COPY_FAILED" });
  repair();
  transfers(sim);
  await sim.run("pve1", (cluster) => syncOnce(cluster, ID, { mustStop: async () => true }));
  expect([transfers(sim).length, pointsOn(sim, "pve2")]).toEqual([1, []]);
  await sim.runJob(JOB);
  expect(pointsOn(sim, "pve2")).toEqual(["0100", "0200"]);
});

it("the target keeps a point that only it still has, unless that is of an earlier guest", async (sim) => {
  await add(sim);
  for (const time of ["0100", "0200"]) {
    await takePoint(sim, time);
    await sim.run("pve1", ({ here }) =>
      saveConfig(here, { guest: "100", point: `auto-20260105-${time}` }, "memory: 512\n"),
    );
  }
  await sim.runJob(JOB);
  drop(sim, "pve1", /_auto-/);
  tag(sim, "pve2", /0100$/, "tmx.history=0123");
  await sim.runJob(JOB);
  expect(pointsOn(sim, "pve2")).toEqual(["0200"]);
});

test.each<Change>([
  ["a disk of the guest", (sim) => createLv(sim.node("pve1"), "pve/vm-100-disk-7")],
  ["versions of an earlier guest", (sim) => tag(sim, "pve1", /^tmx/, "tmx.history=0123")],
])("a former node that has %s keeps its points", (_, change) =>
  simulate(THIN, async (sim) => {
    await add(sim);
    await takePoint(sim, "0100");
    await owner(sim, "qm migrate 100 pve3 --online --with-local-disks");
    before(sim, /^pve3: volumes\.pl send/, () => change(sim));
    await sim.runJob(JOB);
    expect(pointsOn(sim, "pve1")).toEqual(["0100"]);
  }),
);

it("a former node is cleared when it returns, although the sync that names it was interrupted", async (sim) => {
  await add(sim);
  // The node deletes its syncs by itself, but not its points.
  await takePoint(sim, "0100");
  const repair = failing(sim, /^pve2: lvm\.pl lvchange --addtag tmx\.former/);
  await owner(sim, "qm migrate 100 pve3 --online --with-local-disks");
  await sim.crash("pve1");
  await sim.wait(30_000);
  await errorOf(sim.runJob(JOB));
  repair();
  await sim.runJob(JOB);
  await sim.boot("pve1");
  await sim.runJob(JOB);
  expect(namesOn(sim, "pve1")).toEqual([]);
});

it("a replica that is newer than the guest's copy is saved if its node cannot say where the data went", async (sim) => {
  await add(sim);
  await owner(sim, "qm migrate 100 pve3 --online --with-local-disks");
  await sim.crash("pve1");
  await sim.wait(30_000);
  await sim.runJob(JOB);
  expect([namesOn(sim, "pve2", /^kept-/).length, records(sim).length]).toEqual([2, 1]);
});

test.each<Change>([
  ["six hours have passed", (sim) => Object.assign(sim.node("pve1"), { clockErrorMs: 7 * 3_600_000 })],
  [
    "the guest has other volumes",
    (sim) => Object.assign(lvOn(sim.node("pve1"), "pve/vm-100-disk-1").lv, { uuid: "new" }),
  ],
])("a sync that did not fit is measured again once %s", (_, change) =>
  simulate(THIN, async (sim) => {
    await add(sim);
    sim.write("100");
    fillThinPool(sim.node("pve2"), { data: 0.905 });
    await errorOf(sim.runJob(JOB));
    change(sim);
    transfers(sim);
    await errorOf(sim.runJob(JOB));
    expect(sim.logged(/quiesce/)).toHaveLength(1);
  }),
);

it("an initial sync that does not fit keeps its snapshot", async (sim) => {
  await add(sim, { replicas: [] });
  fillThinPool(sim.node("pve2"), { data: 0.905 });
  expect(await errorOf(sim.run("pve1", sync()))).toMatchObject({ code: "E_COPY_ROOM" });
  expect(syncsOn(sim, "pve1")).toHaveLength(1);
});

it("a point is taken once, and none while the guest is locked or has no configuration", async (sim) => {
  await add(sim);
  const first = await takePoint(sim, "0100");
  expect(await takePoint(sim, "0100")).toEqual(first);
  beginBackupJob(sim.node("pve1"), "100");
  expect([await takePoint(sim, "0200"), pointsOn(sim, "pve1")]).toEqual(["busy", ["0100"]]);
});

it("a point of that name from an earlier guest is not taken for the present guest's", async (sim) => {
  await add(sim);
  await takePoint(sim, "0100");
  await sim.runJob(JOB);
  for (const field of ["tmx.history=0123", "tmx.serial=0"]) tag(sim, "pve1", /0100$/, field);
  expect(await takePoint(sim, "0100")).toBe("busy");
});

test.each<[string, string, number]>([
  ["a point", "tmx.takenOn=pve1", 0],
  ["a sync", "tmx.takenFor=pve2", 1],
  ["another node", "tmx.takenOn=pve3", 1],
])("a new point clears only its own kind of unfinished version: one of %s", (_, field, staying) =>
  simulate(THIN, async (sim) => {
    await add(sim);
    await takePoint(sim, "0100");
    drop(sim, "pve1", /disk-1.*0100$/);
    tag(sim, "pve1", /0100$/, field);
    await takePoint(sim, "0200");
    expect(namesOn(sim, "pve1", /0100$/)).toHaveLength(staying);
  }),
);

it("a point that fails or finds the guest changed is never visible, and leaves no volume", async (sim) => {
  await add(sim);
  const repair = failing(sim, /lvrename/);
  expect(await errorOf(takePoint(sim, "0100"))).toMatchObject({ code: expect.stringMatching(/^E_/) });
  expect(namesOn(sim, "pve1", /_auto-/)).toEqual([]);
  repair();
  sim.onThinSnapshot = (node) => editConfig(node, "100", { memory: "768" });
  expect([await takePoint(sim, "0200"), namesOn(sim, "pve1", /_auto-/)]).toEqual(["changed", []]);
});

it("the configuration of a version lacks the lock of the migration that has taken it", async (sim) => {
  await add(sim);
  editConfig(sim.node("pve1"), "100", { lock: "migrate" });
  await takePoint(sim, "0100");
  const [sync, point] = versionsOn(sim, "pve1");
  expect(point).toMatchObject({ kind: "point", config: sync?.config });
});

it("no point is taken during a task that changes a disk without a lock", async (sim) => {
  await add(sim);
  listTask(sim, "pve1", "resize", true);
  expect([await takePoint(sim, "0100"), pointsOn(sim, "pve1")]).toEqual(["busy", []]);
});

it("a guest without versions gets a point while its target is off", async (sim) => {
  await add(sim);
  drop(sim, "pve1", /^tmx/);
  await sim.crash("pve2");
  await sim.wait(30_000);
  await takePoint(sim, "0100");
  expect(pointsOn(sim, "pve1")).toEqual(["0100"]);
});

it("a point with a disk that is now skipped stays on its node", async (sim) => {
  await add(sim);
  await takePoint(sim, "0100");
  editConfig(sim.node("pve1"), "100", { scsi1: "local-lvm:vm-100-disk-1,size=1G,replicate=0" });
  await sim.runJob(JOB);
  expect([pointsOn(sim, "pve1"), pointsOn(sim, "pve2")]).toEqual([["0100"], []]);
});

it("a sync fails if the points that it has deleted have freed nothing", async (sim) => {
  await add(sim);
  await takePoint(sim, "0100");
  await sim.runJob(JOB);
  const node = sim.node("pve2");
  lvOn(node, namesOn(sim, "pve2", /0100$/)[0] ?? "").data = [
    largeWrite("old", 0.1 * thinPoolOn(node).dataBytes),
  ];
  fillThinPool(node, { data: 0.905 });
  sim.interceptors.push((line) => {
    if (line.startsWith("pve2: lvm.pl lvremove"))
      thinPoolOn(node).otherData = 0.905 * thinPoolOn(node).dataBytes;
    return undefined;
  });
  const needs = [{ dataset: "lvmthin:local-lvm/vm-100-disk-0", bytes: 1 }];
  const making = sim.run("pve2", ({ here }) => makeRoom(here, needs, { purpose: "sync" }));
  expect([await errorOf(making), pointsOn(sim, "pve2")]).toMatchObject([{ code: "E_COPY_ROOM" }, []]);
});

it("a former node keeps its versions while a failover of the guest is open", async (sim) => {
  await add(sim);
  await takePoint(sim, "0100");
  await owner(sim, "qm migrate 100 pve3 --online --with-local-disks");
  const outage = { guest: "100", fromNode: "gone", serviceNode: "gone", takenMs: 1e12, copiedMs: 1e12 };
  await sim.run("pve3", async (cluster) => {
    await editFailovers(cluster.here, "note a failover", () => [
      { ...outage, pools: [], savedDisks: [], jobs: [], cause: "failover", stage: "away" },
    ]);
    await syncOnce(cluster, ID);
  });
  expect(pointsOn(sim, "pve1")).toEqual(["0100"]);
});

it("a volume on the target that only has the name of a disk does not hold a sync up", async (sim) => {
  await add(sim);
  createLv(sim.node("pve2"), "pve/vm-100-disk-0");
  expect(await sim.run("pve1", sync())).toMatchObject({ timeMs: expect.any(Number) });
});

it("no version is taken of a guest whose configuration is empty", async (sim) => {
  await add(sim);
  sim.node("pve1").write("/etc/pve/nodes/pve1/qemu-server/100.conf", "");
  expect(await sim.run("pve1", sync())).toBe("busy");
});

it("a first sync stops earlier in LVM's list than the syncs of the replicas that exist", async (sim) => {
  await add(sim);
  await sim.addGuest("101");
  for (let at = 0; at < 385; at++) createLv(sim.node("pve2"), `pve/other-${at}`);
  expect(await errorOf(sim.run("pve1", sync("pve2", "101")))).toMatchObject({ code: "E_COPY_ROOM" });
  sim.write("100");
  await sim.runJob(JOB);
  expect(replicaData(sim)).toEqual(liveData(sim));
});

it("a job without a replica takes no further snapshot while its first sync does not fit into LVM's list", async (sim) => {
  await add(sim);
  drop(sim, "pve2", /^tmx/);
  for (let at = 0; at < 385; at++) createLv(sim.node("pve2"), `pve/other-${at}`);
  sim.write("100");
  const run = (cluster: Cluster) => syncOnce(cluster, { id: JOB, guest: "100", target: "pve2" });
  expect(await errorOf(sim.run("pve1", run))).toMatchObject({ code: "E_COPY_ROOM" });
  sim.log.length = 0;
  expect(await errorOf(sim.run("pve1", run))).toMatchObject({ code: "E_COPY_ROOM" });
  expect(sim.logged(/^pve1: .*(?:lvcreate|lvremove|quiesce)/)).toEqual([]);
});

it("points give way to a sync only until it fits, even if their gain could not be measured", async (sim) => {
  await add(sim);
  for (const time of ["0100", "0200", "0300"]) await takePoint(sim, time).then(() => sim.wait(1_000));
  const node = sim.node("pve1");
  // The volumes of one point take just enough of the metadata, of which LVM reserves a quarter at this size.
  Object.assign(thinPoolOn(node), { metadataBytes: 2 ** 22 });
  fillThinPool(node, { metadata: 0.902 * 0.75 });
  const needs = [{ dataset: "lvmthin:local-lvm/vm-100-disk-0", bytes: 1 }];
  await sim.run("pve1", ({ here }) => makeRoom(here, needs, { purpose: "sync" }));
  expect(pointsOn(sim, "pve1")).toEqual(["0200", "0300"]);
});
