import { expect, test } from "bun:test";
import { clock } from "../../../src/host/clock.ts";
import { readSetup } from "../../../src/pve/guests/guest.ts";
import { HA_RESOURCES } from "../../../src/pve/ha/resources.ts";
import { runDueJob } from "../../../src/services/sync.ts";
import { driver } from "../../../src/storage/disks.ts";
import { failEachCommand } from "../../sim/fail-each.ts";
import { startGuest } from "../../sim/programs/guests.ts";
import { killAtEachChange, type Simulator, simulate } from "../../sim/simulator.ts";
import { createLv, lvOn } from "../../sim/thin-pools.ts";
import { failback } from "../failover/failback/simulated.ts";
import { errorOf, expectOrder, failing, records } from "../failover/on-simulator.ts";
import { before } from "../replication/simulated.ts";
import { byHand, dataOf } from "../restore/with-points.ts";
import * as upgrading from "../upgrade/simulated.ts";
import { bringBack, configOf, failOverFrom, planned } from "./failed-over.ts";
import { disksOf, expectSettled, scenario, THIN, TWO_DISKS } from "./on-thin.ts";
import { cannotStartOn, editConfig, migrate, migration, prepare, RECORD, stateOf } from "./simulated.ts";

const DISK = "pve/vm-100-disk-0";
const PROMOTION = /^pve2: .*lvcreate .*tmxnew_/;
const REASSIGNMENT = /^pve2: mv .*100\.conf/;
const haOf = (sim: Simulator) => sim.node("pve3").read(HA_RESOURCES);

for (const kind of ["vm", "ct"] as const)
  scenario(`a ${kind} moves there and back with increments alone`, { kind, ...TWO_DISKS }, async (sim) => {
    const writes = sim.write("100");
    before(sim, /shutdown 100/, () => writes.push(...sim.write("100")));
    await migrate(sim);
    expectOrder(sim, /volumes.pl send/, /shutdown 100/, PROMOTION, REASSIGNMENT, /start 100/);
    expectOrder(sim, REASSIGNMENT, /^pve1: sync --file-system/, /start 100/);
    expectOrder(sim, /start 100/, /^pve1: .*lvremove -f pve\/vm-100/);
    await expectSettled(sim, "pve2", "pve1", writes);
    await migrate(sim, { target: "pve1" });
    await expectSettled(sim, "pve1", "pve2", writes);
    expect([records(sim), sim.logged(/ migrate 100|send .* (?:empty|unknown)/)]).toEqual([[], []]);
  });

scenario("a guest without a replica gets one first", { replicas: [] }, async (sim) => {
  const writes = sim.write("100");
  await migrate(sim, { limitMbit: 80 });
  await expectSettled(sim, "pve2", "pve1", writes);
});

scenario(
  "a stopped guest of HA keeps its state, its unused disk and its cloud-init drive",
  { running: false, ha: true },
  async (sim) => {
    for (const name of ["disk-1", "cloudinit"])
      createLv(sim.node("pve1"), `pve/vm-100-${name}`, { data: [name] });
    editConfig(
      sim,
      (text) => `${text}ide2: local-lvm:vm-100-cloudinit,media=cdrom\nunused0: local-lvm:vm-100-disk-1\n`,
    );
    const [disks, ha] = [disksOf(sim, "pve1"), haOf(sim)];
    await migrate(sim, { limitMbit: 80 });
    await sim.wait(30_000);
    expect([stateOf(sim), haOf(sim), disksOf(sim, "pve1"), disksOf(sim, "pve2")]).toEqual([
      "off on pve2",
      ha,
      [],
      disks,
    ]);
    expect(sim.whereIs("disk-1")).toContain("pve2:vm-100-disk-1");
  },
);

scenario("a guest that does not start on the target returns", { kind: "ct" }, async (sim) => {
  const writes = sim.write("100");
  cannotStartOn(sim, "pve2");
  expect(String(await errorOf(migrate(sim)))).toContain("is running on pve1");
  await expectSettled(sim, "pve1", "pve2", writes);
});

for (const [moment, command] of [
  ["promotion", PROMOTION],
  ["reassignment", REASSIGNMENT],
] as const)
  for (const isStarted of [true, false])
    scenario(
      `a guest that is ${isStarted ? "started" : "written to"} just before its ${moment} stays`,
      {},
      async (sim) => {
        before(sim, command, () => {
          const disk = lvOn(sim.node("pve1"), DISK);
          if (isStarted) startGuest(sim.node("pve1"), "100");
          else disk.data = [...disk.data, "late"];
        });
        expect(await errorOf(migrate(sim))).toMatchObject({ likely: expect.stringContaining("has changed") });
        await expectSettled(sim, "pve1", "pve2", isStarted ? [] : ["late"]);
        expect([sim.logged(/^pve2: qm start/), records(sim)]).toEqual([[], []]);
        expect(sim.logged(REASSIGNMENT)).toHaveLength(moment === "promotion" ? 0 : 1);
      },
    );

scenario("a snapshot that the plan has not named stops the migration", {}, async (sim) => {
  before(sim, /shutdown 100/, () => editConfig(sim, (text) => `${text}\n[new]\nmemory: 512\n`));
  expect(await errorOf(migrate(sim))).toMatchObject({
    likely: expect.stringContaining("differ from the plan"),
  });
  expect(stateOf(sim)).toBe("running on pve1");
});

test("after a kill at any change, a second run finishes, and keeps the snapshots as it has said", async () => {
  await killAtEachChange(THIN, async (sim, interrupted) => {
    await prepare(sim, { ...TWO_DISKS, ha: true });
    await byHand(sim, "snapshot", "100", "old");
    expect(await planned(sim, "pve2")).toContain("leaves 1 snapshot behind (old)");
    const [writes, ha] = [sim.write("100"), haOf(sim)];
    await interrupted("pve3", (cluster) => migration(cluster));
    await sim.wait(30_000);
    await migrate(sim);
    await expectSettled(sim, "pve2", "pve1", writes);
    expect(configOf(sim)).not.toContain("old");
    expect([haOf(sim), records(sim)]).toMatchObject([ha, [{ isOfMigration: true, kept: [{}, {}] }]]);
    expect(disksOf(sim, "pve1").filter((path) => /snap_kept-.*_old/.test(path))).toHaveLength(2);
  });
});

test("a stopped guest can be started after a kill at any change, and a second run takes its new data along", async () => {
  await killAtEachChange(THIN, async (sim, interrupted) => {
    await prepare(sim, { kind: "ct", running: false });
    await interrupted("pve3", (cluster) => migration(cluster));
    await byHand(sim, "start", "100");
    const writes = sim.write("100");
    await migrate(sim);
    await expectSettled(sim, "pve2", "pve1", writes);
    expect(records(sim)).toEqual([]);
  });
});

for (const node of ["pve1", "pve2"])
  for (const command of [
    /lvrename .*tmxnew_vm-100-disk-1/,
    REASSIGNMENT,
    /start 100/,
    /lvremove -f pve\/vm-100/,
  ])
    scenario(
      `a second run finishes after ${node} has lost its power at ${command}`,
      TWO_DISKS,
      async (sim) => {
        const writes = sim.write("100");
        before(sim, command, () => sim.crash(node));
        await errorOf(migrate(sim));
        await sim.boot(node);
        await sim.wait(90_000);
        expect(dataOf(sim).flat()).toEqual(expect.arrayContaining(writes));
        writes.push(...sim.write("100"));
        await migrate(sim);
        await expectSettled(sim, "pve2", "pve1", writes);
        expect(records(sim)).toEqual([]);
      },
    );

test("no command that fails loses a write", () =>
  failEachCommand(THIN, async (sim, disturbed) => {
    await prepare(sim);
    const writes = sim.write("100");
    if (!(await disturbed(() => migrate(sim)))) {
      writes.push(...sim.write("100"));
      await sim.wait(70_000);
      await migrate(sim);
    }
    await expectSettled(sim, "pve2", "pve1", writes);
  }));

test("an upgrade moves a guest away and back, unless that would cost it its snapshots", () =>
  simulate(THIN, async (sim) => {
    await upgrading.prepare(sim);
    await byHand(sim, "snapshot", "200", "old");
    expect((await upgrading.failure(sim, { move: ["200"] })).likely).toContain("snapshots on LVM-thin");
    await byHand(sim, "delsnapshot", "200", "old");
    const [write] = sim.write("200");
    await upgrading.upgrade(sim, { move: ["200"] });
    expectOrder(sim, /^pve3: qm start 200/, /\(reboot/, /^pve2: qm start 200/);
    expect(sim.whereIs(write)).toContain("pve2:vm-200-disk-0");
  }));

scenario(
  "a failover takes over from a handover whose source fails, and the guest fails back",
  {},
  async (sim) => {
    const writes = sim.write("100");
    before(sim, PROMOTION, () => sim.crash("pve1"));
    await errorOf(migrate(sim));
    await failOverFrom(sim);
    writes.push(...sim.write("100"));
    await bringBack(sim);
    expect(await sim.run("pve3", failback())).toMatchObject({ left: [] });
    await expectSettled(sim, "pve1", "pve2", writes);
  },
);

scenario("an old disk that is written to before it can be removed is saved and reported", {}, async (sim) => {
  const repair = failing(sim, /lvremove -f pve\/vm-100/);
  await errorOf(migrate(sim));
  expect(stateOf(sim)).toBe("running on pve2, recorded");
  repair();
  lvOn(sim.node("pve1"), DISK).data = ["late"];
  await migrate(sim);
  await expectSettled(sim, "pve2", "pve1", []);
  expect(records(sim)).toMatchObject([{ stage: "kept", detected: true }]);
  expect(sim.whereIs("late").join()).toStartWith("pve1:kept-");
});

scenario("no scheduled sync begins during a handover", {}, async (sim) => {
  const handover = { from: "pve1", to: "pve2", savedMs: clock.now() };
  sim
    .node("pve1")
    .write(RECORD, JSON.stringify({ schemaVersion: 1, ...handover, way: "off", startedMs: 1, handover }));
  await sim.run("pve1", (cluster) => runDueJob(cluster, "100-thin0"));
  expect(sim.logged(/lvm\.pl/)).toEqual([]);
});

scenario("a container's new disks equal its last sync until it starts", { kind: "ct" }, async (sim) => {
  await migrate(sim);
  expect(sim.logged(/clear_mmp/)).toEqual([]);
});

scenario(
  "syncs resume after a handover was abandoned with disks on both nodes",
  { running: false },
  async (sim) => {
    await sim.wait(70_000);
    const handover = { from: "pve1", to: "pve2", savedMs: clock.now() - 3_600_000 };
    sim
      .node("pve1")
      .write(RECORD, JSON.stringify({ schemaVersion: 1, ...handover, way: "off", startedMs: 1, handover }));
    await sim.run("pve3", async (cluster) =>
      driver.promote(cluster, await cluster.node("pve2"), await readSetup(await cluster.config(), "100")),
    );
    await byHand(sim, "start", "100");
    const writes = sim.write("100");
    for (let round = 0; round < 2; round++) {
      await sim.run("pve1", (cluster) => runDueJob(cluster, "100-thin0"));
      await sim.wait(70_000);
    }
    expect([disksOf(sim, "pve2"), records(sim)]).toEqual([[], []]);
    expect(sim.whereIs(writes[0]).join()).toContain("pve2:tmx_");
    await migrate(sim);
    await expectSettled(sim, "pve2", "pve1", writes);
  },
);

scenario(
  "a snapshot that includes a shared disk is not left behind",
  { disks: ["local-lvm", "shared"] },
  async (sim) => {
    const text = configOf(sim) ?? "";
    editConfig(sim, () => `${text}\n[old]\n${text}`);
    expect(await errorOf(migrate(sim))).toMatchObject({
      fix: expect.stringContaining("qm delsnapshot 100 old"),
    });
    editConfig(sim, () => text);
    await migrate(sim);
    expect(stateOf(sim)).toBe("running on pve2");
  },
);
