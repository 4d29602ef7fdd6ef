import { expect, test } from "bun:test";
import { diagnoseCluster } from "../../../../src/health/doctor.ts";
import { readLeftPoints } from "../../../../src/restore/index.ts";
import { RESTORE_POINTS } from "../../../../src/state/settings/keys.ts";
import { pointSnapshot } from "../../../../src/storage-tools/zfs/names.ts";
import { withGuestLock } from "../../../sim/programs/replication.ts";
import { POOL } from "../../../sim/programs/zfs.ts";
import { killAtSomeChanges, type Simulator, simulate } from "../../../sim/simulator.ts";
import { failback } from "../../failover/failback/simulated.ts";
import { before, expectRefusal, failover, OPTIONS } from "../../failover/on-simulator.ts";
import { testFailover } from "../../failover/test-one-node.ts";
import { dataOf, expectAt, namesOf, configOf as parsed, restoring } from "../with-points.ts";
import {
  byHand,
  configOf,
  DAY_MS,
  days,
  editConfig,
  GUEST,
  HOUR_MS,
  onDisk,
  pointsOf,
  set,
  skip,
  takeListedPoint,
  timer,
  withSchedule,
} from "./on-simulator.ts";

const STORED = "/etc/pve/priv/tailmox-saved";
const qm = (sim: Simulator, verb: string, ...args: string[]) =>
  byHand(sim, "pve1", "qm", verb, "100", ...args);
const deleteAll = restoring("scheduled", { action: "delete" });

/** Takes two points, with 1 and 2 cores, and replicates them. The guest has 3 cores and more data afterwards. */
async function takeTwo(sim: Simulator) {
  const at = async (cores: number) => {
    sim.write("100");
    await days(sim, 1);
    await qm(sim, "set", "--cores", String(cores + 1));
    return { name: pointsOf(sim).at(-1) ?? "", data: dataOf(sim) };
  };
  await qm(sim, "set", "--cores", "1");
  const points = [await at(1), await at(2)] as const;
  sim.write("100");
  await sim.runJob("100-0");
  return points;
}

test("a point leaves the configuration alone, and a rollback deletes only the later ones", () =>
  withSchedule("keep-daily=5", async (sim) => {
    const config = configOf(sim);
    await days(sim, 1);
    expect(configOf(sim)).toBe(config);
    await qm(sim, "snapshot", "mine");
    const earlier = pointsOf(sim);
    await takeTwo(sim);
    await qm(sim, "rollback", "mine");
    expect(pointsOf(sim)).toEqual(earlier);
    expect((await namesOf(sim)).sort()).toEqual([...earlier, "replica"].sort());
    await sim.runJob("100-0");
    await days(sim, 1);
    expect(sim.node("pve1").find(STORED)).toHaveLength(2);
  }));

test("no point lands in a rollback that begins at the last moment", () =>
  withSchedule("keep-daily=5", async (sim) => {
    before(
      sim,
      /zfs snapshot/,
      () => void withGuestLock(sim.node("pve1"), "100", () => sim.clock.sleep(5_000)),
    );
    expect(await timer(sim)).toEqual([]);
    expect([pointsOf(sim), sim.node("pve1").find(STORED)]).toEqual([[], []]);
  }));

test("without a job, no point follows a snapshot of the owner, and the advice brings the points back", () =>
  withSchedule(
    "keep-daily=5",
    async (sim) => {
      await qm(sim, "snapshot", "mine");
      expect(await timer(sim)).toMatchObject([
        {
          id: "restore-point-unfit",
          level: "advice",
          fix: expect.stringContaining("restore 100 mine --delete"),
        },
      ]);
      await qm(sim, "rollback", "mine");
      await sim.run("pve1", restoring("mine", { action: "delete" }));
      expect([await timer(sim), pointsOf(sim).length]).toEqual([[], 1]);
    },
    { replicas: [] },
  ));

test("after a snapshot of the owner, the points leave out a disk with replicate=0", () =>
  withSchedule("keep-daily=5", async (sim) => {
    editConfig(sim, (text) => text.replace("disk-1", "disk-1,replicate=0"));
    await qm(sim, "snapshot", "mine");
    expect(await timer(sim)).toMatchObject([{ what: expect.stringContaining("no restore points of scsi1") }]);
    expect([onDisk(sim).length, onDisk(sim, "pve1", `${POOL}/vm-100-disk-1`)]).toEqual([2, ["mine"]]);
    await qm(sim, "rollback", "mine");
  }));

test("once the job is gone, points stay until Proxmox rolls back past them", () =>
  withSchedule("keep-daily=5", async (sim) => {
    await qm(sim, "snapshot", "mine");
    await timer(sim);
    await byHand(sim, "pve1", "pvesr", "delete", "100-0", "--force", "1");
    expect((await timer(sim)).map(({ id }) => id)).not.toContain("restore-point-rollback");
    expect(pointsOf(sim)).toHaveLength(2);
    await qm(sim, "rollback", "mine");
    expect(pointsOf(sim)).toEqual(["mine"]);
  }));

test.each([
  ["the tag", (sim: Simulator) => qm(sim, "set", "--tags", "tailmox-no-points")],
  ["the setting", (sim: Simulator) => set(sim, RESTORE_POINTS, "off")],
  ["a template", (sim: Simulator) => qm(sim, "stop").then(() => qm(sim, "template"))],
])("the points that %s leaves behind are reported after a week, and one command deletes them", (_, exclude) =>
  withSchedule("keep-daily=5", async (sim) => {
    await days(sim, 2);
    await exclude(sim);
    expect(await timer(sim)).toEqual([]);
    skip(sim, 8 * DAY_MS);
    expect(await timer(sim)).toMatchObject([
      {
        id: "restore-point-old",
        level: "advice",
        fix: expect.stringContaining("restore 100 scheduled --delete"),
      },
    ]);
    await sim.run("pve2", deleteAll);
    expect([await timer(sim), pointsOf(sim), sim.node("pve1").find(STORED)]).toEqual([[], [], []]);
    await expectRefusal(sim, "E_NO_POINT", "pve1", deleteAll);
  }),
);

test("a point of 4a6c74f8 is the owner's snapshot, which can be restored and stays until it is deleted", () =>
  withSchedule("keep-daily=3", async (sim) => {
    const [old, data] = [await takeListedPoint(sim), dataOf(sim)];
    await takeTwo(sim);
    const { saved } = await sim.run("pve1", restoring(old));
    await expectAt(sim, data);
    await sim.run("pve1", restoring(saved, { action: "delete" }));
    await days(sim, 3);
    expect([pointsOf(sim)[0], pointsOf(sim).length]).toEqual([old, 4]);
    await sim.run("pve1", restoring(old, { action: "delete" }));
    expect([configOf(sim).includes("auto-"), pointsOf(sim).length, onDisk(sim)]).toEqual([
      false,
      3,
      pointsOf(sim),
    ]);
  }));

test("a guest goes back to a point with its settings and forward again, wherever that is killed", async () => {
  const kills = await killAtSomeChanges({}, async (sim, interrupted) => {
    await sim.addGuest("100", GUEST);
    await set(sim, RESTORE_POINTS, "keep-daily=5");
    await qm(sim, "snapshot", "before");
    const [first, second] = await takeTwo(sim);
    await qm(sim, "snapshot", "after");
    await interrupted("pve1", restoring(first.name));
    await sim.run("pve1", restoring(first.name));
    await expectAt(sim, first.data);
    expect(Object.fromEntries(parsed(sim).settings)).toMatchObject({ cores: "1", parent: "before" });
    expect(pointsOf(sim)).toEqual(["before", first.name]);
    await days(sim, 1);
    await sim.run("pve2", restoring(second.name));
    await expectAt(sim, second.data);
    expect(parsed(sim).settings.get("cores")).toBe("2");
  });
  expect(kills).toBeGreaterThan(8);
});

test("at 20:10, yesterday is the point from before midnight", () =>
  withSchedule(
    "keep-daily=5",
    async (sim) => {
      const now = 1000 * sim.seconds;
      skip(sim, new Date(now).setHours(24, 3) - now);
      for (const ms of [DAY_MS - HOUR_MS / 4, HOUR_MS / 4, 20 * HOUR_MS]) {
        await timer(sim);
        skip(sim, ms);
      }
      await sim.run("pve1", restoring("yesterday", { dryRun: true }));
      expect(sim.output.join(" ")).toMatch(
        /"yesterday" means .* 23:59, which is auto-\d+-23\d\d, from 20 h ago/,
      );
    },
    { replicas: [] },
  ));

test("a point whose settings are lost, or whose disk was moved, says what stays as it is", () =>
  withSchedule("keep-daily=5", async (sim) => {
    const [first, second] = await takeTwo(sim);
    await qm(sim, "move-disk", "scsi1", "shared", "--delete", "1");
    const moved = parsed(sim).settings.get("scsi1");
    await expectRefusal(sim, "E_RISK", "pve1", restoring(second.name));
    await sim.run("pve1", restoring(second.name, { acceptRisks: ["missing-data"] }));
    expect(parsed(sim).settings.get("scsi1")).toBe(moved);
    sim.node("pve1").write(`${STORED}/100-${first.name}.conf`, undefined);
    await sim.run("pve1", restoring(first.name, { acceptRisks: ["missing-data"] }));
    expect(sim.output.join(" ")).toContain("The settings of that time are missing");
    expect([dataOf(sim)[0], parsed(sim).settings.get("cores")]).toEqual([first.data[0], "2"]);
  }));

test("a point starts beside its guest, and can be deleted once that clone is gone", () =>
  withSchedule("keep-daily=5", async (sim) => {
    const [first, second] = await takeTwo(sim);
    await sim.run("pve1", restoring(first.name, { as: "900" }));
    expect([dataOf(sim, "900"), parsed(sim, "900").settings.get("cores")]).toEqual([first.data, "1"]);
    await expectRefusal(sim, "E_RESTORE_POINT", "pve1", restoring(first.name, { action: "delete" }));
    for (const verb of ["stop", "destroy"]) await byHand(sim, "pve1", "qm", verb, "900");
    await sim.run("pve2", restoring(first.name, { action: "delete" }));
    expect(await namesOf(sim)).toEqual(["replica", second.name]);
  }));

test("a failover and its test start from a point", () =>
  withSchedule("keep-daily=5", async (sim) => {
    const [{ name, data }] = await takeTwo(sim);
    await sim.run("pve2", (cluster, ui) =>
      testFailover(cluster, { ...OPTIONS, from: name, waitMs: 60_000 }, ui),
    );
    expect(sim.logged(new RegExp(`zfs clone .*@${pointSnapshot(name)} `))).toHaveLength(2);
    await sim.crash("pve1");
    await sim.run("pve2", failover({ from: name }));
    expect([dataOf(sim), parsed(sim).settings.get("cores")]).toEqual([data, "1"]);
    await sim.boot("pve1");
    await sim.run("pve2", failback());
    await expectAt(sim, data);
  }));

test("a deleted guest comes back from a point under another VMID, although its replica's node was off", () =>
  withSchedule("keep-daily=5", async (sim) => {
    await sim.addGuest("101");
    const [first] = await takeTwo(sim);
    await sim.wait(60_000);
    await sim.crash("pve2");
    await qm(sim, "stop");
    await qm(sim, "destroy", "--purge");
    await days(sim, 1);
    await sim.boot("pve2");
    await sim.wait(120_000);
    await days(sim, 1);
    await sim.run("pve2", restoring(first.name, { as: "200" }));
    expect([dataOf(sim, "200"), parsed(sim, "200").settings.get("cores")]).toEqual([first.data, "1"]);
    await days(sim, 1);
    expect(
      sim
        .node("pve1")
        .find(STORED)
        .filter((path) => path.includes("100-auto")),
    ).toEqual([]);
  }));

test("on a standalone host, doctor reports the points that block a rollback, and its advice frees it", () =>
  simulate({ nodes: 0, standalone: 1 }, async (sim) => {
    await sim.addGuest("100");
    await qm(sim, "snapshot", "mine");
    await byHand(
      sim,
      "pve1",
      "zfs",
      "snapshot",
      `${POOL}/vm-100-disk-0@${pointSnapshot("auto-20260105-1200")}`,
    );
    const doctor = () =>
      sim.run("pve1", (cluster) =>
        diagnoseCluster(cluster, 8_000, { comparesSettings: true, readLeftovers: readLeftPoints }),
      );
    const { findings, lines } = await doctor();
    expect(findings).toMatchObject([
      { id: "restore-point-rollback", fix: expect.stringContaining("restore 100 scheduled --delete") },
    ]);
    expect(lines.join(" ")).toContain("keep Proxmox from rolling");
    await sim.run("pve1", restoring("scheduled", { action: "delete" }));
    expect((await doctor()).findings).toEqual([]);
    await qm(sim, "rollback", "mine");
  }));
