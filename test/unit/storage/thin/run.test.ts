import { expect, test } from "bun:test";
import { readSetup } from "../../../../src/pve/guests/guest.ts";
import { driver } from "../../../../src/storage/disks.ts";
import { DAMAGED_TAG } from "../../../../src/storage/thin/layout.ts";
import { syncOnce } from "../../../../src/storage/thin/run.ts";
import { failEachCommand } from "../../../sim/fail-each.ts";
import { addBackupStorage, backUp } from "../../../sim/programs/backups.ts";
import { beginBackupJob } from "../../../sim/programs/guest-tasks.ts";
import { slowFreezes } from "../../../sim/programs/quiesce.ts";
import { slowLinks } from "../../../sim/programs/zfs-streams.ts";
import { killAtEachChange, type Simulator, simulate } from "../../../sim/simulator.ts";
import { createLv, fillThinPool, lvOn, removeLv, renameLv } from "../../../sim/thin-pools.ts";
import { before, errorOf, failing, records } from "../../failover/on-simulator.ts";
import { reassign } from "../../replication/simulated.ts";
import {
  add,
  expectCurrent,
  it,
  liveData,
  namesOn,
  owner,
  pointsOn,
  replicaData,
  sync,
  THIN,
  takePoint,
  transfers,
  versionsOn,
} from "./syncing.ts";

const JOB = "100-thin0";
const keptOn = (sim: Simulator, node: string) =>
  namesOn(sim, node, /^kept-/).map((path) => lvOn(sim.node(node), path).data);

test.each(["nothing", "pve1", "pve2"])(
  "a sync that is killed at any change, while %s loses power, leaves a whole replica",
  async (node) => {
    await killAtEachChange(THIN, async (sim, interrupted) => {
      await add(sim);
      const old = liveData(sim);
      sim.write("100");
      await interrupted("pve1", sync());
      if (node !== "nothing") await sim.crash(node).then(() => sim.boot(node));
      expect<unknown[]>([old, liveData(sim)]).toContainEqual(replicaData(sim));
      await sim.wait(30_000);
      expect(sim.write("100")).toHaveLength(2);
      await sim.runJob(JOB);
      expectCurrent(sim);
      expect(records(sim)).toEqual([]);
    });
  },
);

test("a sync reports success only with a current replica, whichever command fails", () =>
  failEachCommand(THIN, async (sim, disturbed) => {
    await add(sim);
    sim.write("100");
    if (!(await disturbed(() => sim.run("pve1", sync())))) await sim.runJob(JOB);
    expectCurrent(sim);
  }));

test.each([
  ["qm snapshot 100 one; qm rollback 100 one; qm start 100", "tmx tmx"],
  ["qm resize 100 scsi1 2G", "tmx tmx"],
  ["qm set 100 --scsi2 local-lvm:1", "tmx tmx empty"],
  ["qm set 100 --delete scsi0", "tmx tmx"],
  ["qm set 100 --delete scsi0; qm set 100 --delete unused0", "tmx"],
  ["qm stop 100; qm template 100", "tmx tmx"],
])("replication continues after %s", (commands, expected) =>
  simulate(THIN, async (sim) => {
    await add(sim);
    await owner(sim, commands);
    sim.write("100");
    transfers(sim);
    await sim.runJob(JOB);
    expectCurrent(sim);
    expect([transfers(sim).join(" "), records(sim)]).toEqual([expected, []]);
  }),
);

test.each([
  ["pve2", "pve1", "pve3"],
  ["pve3", "pve2", "pve1"],
])("after Proxmox's migration to %s, the guest keeps its replica and its points", (home, target, third) =>
  simulate(THIN, async (sim) => {
    await add(sim);
    await takePoint(sim, "0100");
    await sim.runJob(JOB);
    await owner(sim, `qm migrate 100 ${home} --online --with-local-disks`);
    transfers(sim);
    await takePoint(sim, "0200");
    sim.write("100");
    await sim.runJob(JOB);
    expectCurrent(sim, home, target);
    expect(transfers(sim)).not.toContain("empty");
    for (const node of [home, target]) expect(pointsOn(sim, node)).toEqual(["0100", "0200"]);
    expect([namesOn(sim, third), records(sim)]).toEqual([[], []]);
  }),
);

it("the deletion of a point follows, even to a target that is too full for a sync", async (sim) => {
  await add(sim);
  for (const time of ["0100", "0200"]) await takePoint(sim, time);
  await sim.runJob(JOB);
  for (const path of namesOn(sim, "pve1", /auto-.*-0100/)) removeLv(sim.node("pve1"), path);
  fillThinPool(sim.node("pve2"), { data: 0.905 });
  await errorOf(sim.runJob(JOB));
  expect(pointsOn(sim, "pve2")).toEqual(["0200"]);
});

it("a clock that goes back does not reorder the versions", async (sim) => {
  await add(sim);
  sim.node("pve1").clockErrorMs = -86_400_000;
  sim.write("100");
  await sim.run("pve1", sync());
  expectCurrent(sim);
});

it("each target keeps its base, and nothing piles up for one that is off", async (sim) => {
  await add(sim, { replicas: ["pve2", "pve3"] });
  await sim.crash("pve3");
  for (let round = 0; round < 2; round++) {
    sim.write("100");
    await sim.runJob(JOB);
    expect(await errorOf(sim.run("pve1", sync("pve3")))).toBeInstanceOf(Error);
  }
  expect(versionsOn(sim, "pve1")).toHaveLength(2);
  await sim.boot("pve3");
  transfers(sim);
  await sim.runJob("100-thin1");
  expect([transfers(sim), replicaData(sim, "pve3")]).toEqual([["tmx", "tmx"], liveData(sim)]);
});

test.each(["lost", "damaged"])("checksums are compared if the base is %s", (fate) =>
  simulate(THIN, async (sim) => {
    await add(sim, { running: false });
    const replica = lvOn(sim.node("pve2"), namesOn(sim, "pve2")[1] ?? "");
    replica.data = ["wrong"];
    if (fate === "damaged") replica.lv.tags = [...replica.lv.tags, DAMAGED_TAG];
    else for (const path of namesOn(sim, "pve1")) removeLv(sim.node("pve1"), path);
    transfers(sim);
    await sim.runJob(JOB);
    expectCurrent(sim);
    expect(transfers(sim)).toEqual(["unknown", "unknown"]);
    expect(records(sim)).toMatchObject(fate === "lost" ? [] : [{ hasDiffered: true }]);
  }),
);

it("a guest that is off gets a new version only after a change", async (sim) => {
  await add(sim, { running: false });
  const [first] = versionsOn(sim, "pve2");
  await sim.runJob(JOB);
  const [second] = versionsOn(sim, "pve2");
  expect(sim.logged(/volumes\.pl (?!written).* pve\/vm-100/)).toEqual([]);
  expect(second?.id).toBe(first?.id ?? "");
  expect(second?.timeMs).toBeGreaterThan(first?.timeMs ?? 0);
  lvOn(sim.node("pve1"), "pve/vm-100-disk-1").data = ["empty", "by hand"];
  await sim.runJob(JOB);
  expectCurrent(sim);
});

it("a linked clone builds on its template's replica", async (sim) => {
  await add(sim, { running: false });
  await owner(sim, "qm template 100; qm clone 100 101");
  await sim.runJob(JOB);
  transfers(sim);
  await sim.run("pve1", sync("pve2", "101"));
  expect(transfers(sim)).toEqual(["tmx", "tmx"]);
});

test.each([{ data: 0.97 }, { metadata: 0.97 }])(
  "a source that has %j in use takes the snapshot that lets its old one go, but none as its first",
  (used) =>
    simulate(THIN, async (sim) => {
      await add(sim);
      sim.write("100");
      fillThinPool(sim.node("pve1"), used);
      await sim.run("pve1", sync());
      expectCurrent(sim);
      for (const path of namesOn(sim, "pve1")) removeLv(sim.node("pve1"), path);
      fillThinPool(sim.node("pve1"), used);
      transfers(sim);
      expect(await errorOf(sim.run("pve1", sync()))).toMatchObject({ code: "E_COPY_ROOM" });
      expect(sim.logged(/quiesce|lvcreate/)).toEqual([]);
    }),
);

it("a sync that does not fit into the target is not sent, and the guest is not paused for it again", async (sim) => {
  await add(sim);
  sim.write("100");
  fillThinPool(sim.node("pve2"), { data: 0.905 });
  transfers(sim);
  expect(await errorOf(sim.runJob(JOB))).toBeDefined();
  expect([transfers(sim), versionsOn(sim, "pve1").length]).toEqual([[], 1]);
  const again = sim.run("pve1", (cluster) => syncOnce(cluster, { guest: "100", target: "pve2", id: JOB }));
  expect(await errorOf(again)).toMatchObject({ code: "E_COPY_ROOM" });
  expect(sim.logged(/quiesce|lvcreate/)).toEqual([]);
  fillThinPool(sim.node("pve2"), { data: 0.5 });
  await sim.runJob(JOB);
  expectCurrent(sim);
});

it("a sync gives way to a backup, even to one that begins at the last moment", async (sim) => {
  await add(sim);
  before(sim, /quiesce\.pl run/, () => beginBackupJob(sim.node("pve1"), "100"));
  expect([await sim.run("pve1", sync()), await sim.run("pve1", sync())]).toEqual(["busy", "busy"]);
  expectCurrent(sim);
});

it("a sync that has to wait for a restore point names that point", async (sim) => {
  await add(sim);
  sim.write("100");
  const reasons: string[] = [];
  const onWait = (reason: string) => void reasons.push(reason);
  const id = { guest: "100", target: "pve2" };
  slowFreezes.add(sim);
  const point = takePoint(sim, "0100");
  await sim.wait(5_000);
  expect(await sim.run("pve1", (cluster) => syncOnce(cluster, id, { onWait }))).toBe("busy");
  expect(reasons).toEqual(["tailmox is taking the restore point auto-20260105-0100"]);
  expect(await point).toMatchObject({ kind: "point" });
});

it("a transfer ends once the target regards another node as the owner", async (sim) => {
  await add(sim);
  const old = liveData(sim);
  sim.write("100");
  slowLinks.add(sim);
  before(sim, /volumes\.pl send/, () => reassign(sim, "pve3"));
  expect([await sim.run("pve1", sync()), replicaData(sim)]).toEqual(["stopped", old]);
});

test.each(["lists", "has forgotten"])(
  "the replica of a guest is saved once after a restore that Proxmox %s",
  async (memory) => {
    await killAtEachChange(
      THIN,
      async (sim, interrupted) => {
        const vault = addBackupStorage(sim);
        await add(sim);
        backUp(sim, "100");
        sim.write("100");
        await sim.runJob(JOB);
        const lost = liveData(sim);
        await owner(
          sim,
          `qm stop 100; qmrestore ${vault.backups[0]?.volid} 100 --force 1 --storage local-lvm`,
        );
        if (memory !== "lists")
          for (const name of ["index", "active"]) sim.node("pve1").write(`/var/log/pve/tasks/${name}`, "");
        await sim.wait(60_000);
        await interrupted("pve1", sync());
        await sim.runJob(JOB);
        expectCurrent(sim);
        expect(keptOn(sim, "pve2")).toEqual(lost);
        expect(records(sim)).toHaveLength(1);
      },
      memory === "lists" ? 1 : 100,
    );
  },
);

test.each([
  ["pve3", true],
  ["pve2", false],
])("after a failover to pve2, with the newest replica on %s, that of pve3 is saved: %p", (newest, isSaved) =>
  simulate(THIN, async (sim) => {
    await add(sim, { replicas: ["pve2", "pve3"] });
    sim.write("100");
    await sim.run("pve1", sync(newest));
    const lost = liveData(sim);
    await sim.crash("pve1");
    await sim.run("pve2", async (cluster) => {
      const guest = await readSetup(await cluster.config(), "100");
      await driver.promote(cluster, cluster.here, guest);
      await cluster.guests.reassign(cluster.here, guest);
    });
    await sim.runJob("100-thin1");
    expect([replicaData(sim, "pve3"), keptOn(sim, "pve3")]).toEqual([
      liveData(sim, "pve2"),
      isSaved ? lost : [],
    ]);
  }),
);

it("the versions follow a guest that gets another VMID", async (sim) => {
  await add(sim, { running: false });
  for (const disk of [0, 1]) renameLv(sim.node("pve1"), `pve/vm-100-disk-${disk}`, `pve/vm-200-disk-${disk}`);
  const name = (id: number, disk: number) => `lvmthin:local-lvm/vm-${id}-disk-${disk}`;
  await sim.run("pve1", async (cluster) => {
    for (const disk of [0, 0, 1])
      await driver.renumber(cluster.here, [await cluster.node("pve2")], name(100, disk), name(200, disk));
  });
  for (const node of ["pve1", "pve2"])
    expect(versionsOn(sim, node, "200")).toMatchObject([{ job: "200-thin0" }]);
});

it("empty disks in the place of a lost pool's replace neither the replica nor its points", async (sim) => {
  await add(sim, { running: false, disks: ["local-lvm"] });
  const node = sim.node("pve1");
  lvOn(node, "pve/vm-100-disk-0").data = ["precious"];
  await takePoint(sim, "0100");
  await sim.runJob(JOB);
  for (const path of namesOn(sim, "pve1", /./)) removeLv(node, path);
  expect(await errorOf(sim.run("pve1", sync()))).toMatchObject({ code: "E_COPY_STORAGE" });
  expect([pointsOn(sim, "pve2"), records(sim)]).toEqual([["0100"], []]);
  createLv(node, "pve/vm-100-disk-0");
  await sim.runJob(JOB);
  expect(keptOn(sim, "pve2")).toEqual([["precious"]]);
  expect(namesOn(sim, "pve2", /^tmx_kept-.*0100$/)).toHaveLength(1);
});

it("a former node that cannot be cleared does not fail the sync", async (sim) => {
  await add(sim);
  await owner(sim, "qm migrate 100 pve3 --online --with-local-disks");
  failing(sim, /^pve1: lvm\.pl/);
  await sim.runJob(JOB);
  expectCurrent(sim, "pve3");
});

it("points, and then syncs, stop before the volume group cannot list any more volumes", async (sim) => {
  await add(sim);
  const addVolumes = (count: number) => {
    for (let at = 0; at < count; at++) createLv(sim.node("pve1"), `pve/other-${count}-${at}`);
  };
  addVolumes(370);
  expect(await errorOf(takePoint(sim, "0100"))).toMatchObject({ code: "E_COPY_ROOM" });
  await sim.runJob(JOB);
  addVolumes(80);
  expect(await errorOf(sim.run("pve1", sync()))).toMatchObject({ code: "E_COPY_ROOM" });
});

it("a sync keeps to the rate of its job", async (sim) => {
  await add(sim, { disks: ["local-lvm"] });
  lvOn(sim.node("pve1"), "pve/vm-100-disk-0").data = ["x".repeat(250_000)];
  const startMs = sim.clock.now();
  await sim.run("pve1", (cluster) => syncOnce(cluster, { guest: "100", target: "pve2", limitMbit: 0.1 }));
  expect(sim.clock.now() - startMs).toBeWithin(20_000, 30_000);
  expectCurrent(sim);
});

it("the time of the last sync is known on a node where the job has not run yet", async (sim) => {
  await add(sim);
  const syncedMs = versionsOn(sim, "pve1").at(-1)?.timeMs ?? Number.NaN;
  failing(sim, /^pve2: .*(?:quiesce|lvm)\.pl/);
  await owner(sim, "qm migrate 100 pve2 --online --with-local-disks");
  const { lastSync } = await sim.run("pve2", async (cluster) =>
    driver.readReplica(cluster, await cluster.config(), { guest: "100", target: "pve1" }),
  );
  expect(lastSync).toBe(Math.floor(syncedMs / 1000));
});
