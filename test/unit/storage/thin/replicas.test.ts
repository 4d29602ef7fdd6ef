import { expect, test } from "bun:test";
import { readQueue } from "../../../../src/replication/queue.ts";
import { runSyncService } from "../../../../src/services/copy.ts";
import { driver } from "../../../../src/storage/disks.ts";
import { WRITE_BYTES } from "../../../sim/pool-space.ts";
import { quiesceUnits } from "../../../sim/programs/quiesce.ts";
import { startUnit, stopUnit } from "../../../sim/programs/systemd.ts";
import { slowLinks } from "../../../sim/programs/zfs-streams.ts";
import { killAtEachChange, type Simulator, simulate } from "../../../sim/simulator.ts";
import { fillThinPool, lvsOn, removeLv, thinPoolOn } from "../../../sim/thin-pools.ts";
import { before, errorOf, expectRefusal } from "../../failover/on-simulator.ts";
import { remove, replicate, until, untilSynced } from "../../replication/simulated.ts";
import {
  add,
  expectCurrent,
  it,
  liveData,
  namesOn,
  owner,
  replicaData,
  sync,
  THIN,
  transfers,
} from "./syncing.ts";

const UNIT = "tailmox-copy.service";
const jobs = (sim: Simulator) => sim.run("pve1", ({ replication }) => replication.jobs());
const leftovers = (sim: Simulator) =>
  sim.nodes.flatMap(({ name }) => [
    ...namesOn(sim, name),
    ...sim.node(name).list("/var/lib/tailmox/thin-configs"),
  ]);

/** Ends when half of the first disk has arrived. */
async function begin(sim: Simulator): Promise<void> {
  await add(sim, { replicas: [] });
  for (let count = 0; count < 9; count++) sim.write("100");
  slowLinks.add(sim);
  await sim.run("pve1", replicate());
  await until(() => namesOn(sim, "pve2").length > 0);
  await sim.wait(5_000);
}

test("an initial sync whose node loses power at any change ends with an enabled job", async () => {
  await killAtEachChange(THIN, async (sim, interrupted) => {
    await add(sim, { replicas: [] });
    sim.interceptors.push((line) => (line.endsWith(`systemctl start ${UNIT}`) ? {} : undefined));
    await sim.run("pve1", replicate({ schedule: "2:30", limitMbit: 2 }));
    await interrupted("pve1", runSyncService);
    await sim.crash("pve1");
    await sim.boot("pve1");
    await untilSynced(sim);
    expectCurrent(sim);
    expect(await jobs(sim)).toMatchObject([{ isEnabled: true, schedule: "2:30", limitMbit: 2 }]);
  });
});

it("an initial sync that gives way to other work needs the owner only if that goes on", async (sim) => {
  await add(sim, { replicas: [] });
  const units = sim.node("pve1").remember(quiesceUnits);
  units.set("tailmox-snapshot-100", "tailmox is taking a copy of its directories");
  await sim.run("pve1", replicate());
  const troubleAfter = async (ms: number) => {
    await sim.wait(ms);
    return (await sim.run("pve1", ({ here }) => readQueue(here)))[0]?.trouble;
  };
  expect(await troubleAfter(30_000)).toEqual({
    sinceMs: expect.any(Number),
    what: "tailmox is taking a copy of its directories",
  });
  expect((await troubleAfter(6 * 60_000))?.fix).toContain("tailmox doctor");
  units.clear();
  await untilSynced(sim);
  expectCurrent(sim);
});

test.each(["keeps", "loses"])(
  "an interrupted initial sync that %s its snapshots sends nothing twice",
  (fate) =>
    simulate(THIN, async (sim) => {
      await begin(sim);
      stopUnit(sim.node("pve1"), UNIT);
      if (fate === "loses") for (const path of namesOn(sim, "pve1")) removeLv(sim.node("pve1"), path);
      await sim.wait(5_000);
      slowLinks.delete(sim);
      startUnit(sim.node("pve1"), UNIT);
      await untilSynced(sim);
      expectCurrent(sim);
      expect(thinPoolOn(sim.node("pve1")).sentBytes).toBe(20 * WRITE_BYTES);
    }),
);

test.each([
  ["qm stop 100; qm destroy 100", false],
  ["qm migrate 100 pve3 --online --with-local-disks", false],
  ["qm migrate 100 pve2 --online --with-local-disks", false],
  ["qm stop 100; qm template 100", true],
  ["qm set 100 --delete scsi0; qm set 100 --delete unused0", true],
  ["qm snapshot 100 one; qm rollback 100 one", true],
])("after %s, an initial sync continues: %p", (commands, continues) =>
  simulate(THIN, async (sim) => {
    await begin(sim);
    await owner(sim, commands);
    await sim.wait(60_000);
    slowLinks.delete(sim);
    await untilSynced(sim);
    if (continues) expectCurrent(sim);
    else expect([leftovers(sim), await jobs(sim)]).toEqual([[], []]);
  }),
);

it("nothing is taken or sent outside the time window", async (sim) => {
  await add(sim, { replicas: [] });
  const hour = (new Date(sim.clock.now()).getHours() + 3) % 24;
  await sim.run("pve1", replicate({ window: `${hour}:00-${hour}:30` }));
  await sim.wait(120_000);
  expect(leftovers(sim)).toEqual([]);
});

it("only the changes follow a seed over the network", async (sim) => {
  await add(sim, { replicas: [] });
  await sim.run("pve1", async (cluster) => {
    const read = async () =>
      driver.readReplica(cluster, await cluster.config(), { guest: "100", target: "pve2" });
    await (await read()).beginSeed();
    for (const stream of (await read()).seedStreams().flat())
      await cluster.here.change({ what: "seed", undo: "" }, (writer) => stream.write(stream.read(writer)));
    expect((await read()).seedStreams()).toEqual([]);
  });
  sim.write("100");
  transfers(sim);
  await sim.run("pve1", sync());
  expectCurrent(sim);
  expect(transfers(sim)).toEqual(["tmx", "tmx"]);
});

it("a dry run names what differs from ZFS, and changes nothing", async (sim) => {
  await add(sim, { replicas: [], ha: true });
  await owner(sim, "qm snapshot 100 before");
  await sim.run("pve1", async (cluster, ui) => {
    await replicate({ dryRun: true, limitMbit: 2 })(cluster, ui);
    expect(ui.gate.passed).toBe(0);
  });
  const plan = sim.output.join("\n");
  for (const text of [
    "HA cannot start",
    "only on pve1: before",
    "never deletes saved data",
    "starts on pve2",
  ])
    expect(plan).toContain(text);
  expect(plan).not.toMatch(/8 Mbit|lvmthin:/);
});

test.each(["pve1", "pve2"])("an unsafe kernel on %s needs the named risk", (node) =>
  simulate(THIN, async (sim) => {
    await add(sim, { replicas: [] });
    sim.interceptors.push((line) =>
      line === `${node}: uname -r` ? { stdout: "6.14.8-2-pve\n" } : undefined,
    );
    await expectRefusal(sim, "E_COPY_STORAGE", "pve1", replicate());
    await sim.run("pve1", replicate({ mayRiskKernel: true }));
    await untilSynced(sim);
    expectCurrent(sim);
  }),
);

it("a third node that is off is no obstacle", async (sim) => {
  await add(sim, { replicas: [] });
  await sim.crash("pve3");
  expect(await sim.run("pve1", replicate())).toMatchObject({ outcome: "queued" });
});

it("a target that is nearly full is refused", async (sim) => {
  await add(sim, { replicas: [] });
  fillThinPool(sim.node("pve2"), { data: 0.91 });
  await expectRefusal(sim, "E_COPY_ROOM", "pve1", replicate());
});

it("repeating the command enables the job and runs it", async (sim) => {
  await add(sim);
  sim.write("100");
  await sim.run("pve1", ({ replication }) => replication.setEnabled(["100-thin0"], false));
  await sim.run("pve3", replicate());
  await sim.wait(90_000);
  expectCurrent(sim);
});

test.each(["a job", "an initial sync"])(
  "the removal of %s can be repeated after a kill at any change",
  async (what) => {
    await killAtEachChange(THIN, async (sim, interrupted) => {
      await (what === "a job" ? add(sim) : begin(sim));
      await interrupted("pve3", remove());
      await sim.run("pve3", remove());
      expect([namesOn(sim, "pve1"), namesOn(sim, "pve2"), await jobs(sim)]).toEqual([[], [], []]);
    });
  },
);

it("a removal continues if one of its volumes has just been deleted", async (sim) => {
  await add(sim);
  const node = sim.node("pve2");
  before(sim, /^pve2: .*lvremove/, () =>
    removeLv(node, lvsOn(node).find((one) => one.includes("tmx_")) ?? ""),
  );
  await sim.run("pve1", remove());
  expect(namesOn(sim, "pve2")).toEqual([]);
});

it("replication continues from a replica that was kept", async (sim) => {
  await add(sim);
  await sim.run("pve1", remove({ keep: true }));
  sim.write("100");
  await sim.wait(300_000);
  transfers(sim);
  await sim.run("pve1", replicate());
  await untilSynced(sim);
  expectCurrent(sim);
  expect(transfers(sim)).not.toContain("empty");
});

it("a removal leaves the replica of a guest that has lost a disk", async (sim) => {
  await add(sim, { running: false });
  const data = liveData(sim);
  removeLv(sim.node("pve1"), "pve/vm-100-disk-1");
  await sim.run("pve1", remove());
  expect(replicaData(sim)).toEqual(data);
});

test("the advice for a guest that has moved to ZFS works", () =>
  simulate({ storage: "both" }, async (sim) => {
    await add(sim, { disks: ["local-lvm"] });
    await owner(sim, "qm move-disk 100 scsi0 local-zfs --delete 1");
    expect(await errorOf(sim.runJob("100-thin0"))).toMatchObject({
      fix: expect.stringContaining("tailmox replicate --remove 100 pve2; tailmox replicate 100 pve2"),
    });
    await sim.run("pve1", remove());
    await sim.run("pve1", replicate());
    await untilSynced(sim);
    expect([leftovers(sim), await jobs(sim)]).toMatchObject([[], [{ kind: "zfs" }]]);
  }));
