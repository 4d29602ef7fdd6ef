import { expect, test } from "bun:test";
import { linesOf } from "../../../../src/host/plan.ts";
import { restorePointsPart } from "../../../../src/restore/index.ts";
import { FAILOVERS_FILE } from "../../../../src/state/records/failover-format.ts";
import { QUEUE_FILE } from "../../../../src/state/records/initial-syncs.ts";
import { POINTS_STATE } from "../../../../src/state/records/restore-points.ts";
import { SETTINGS_STATE } from "../../../../src/state/records/settings.ts";
import { RESTORING_STATE, type RestoreSwitch, setSwitch } from "../../../../src/state/records/switches.ts";
import { RESTORE_POINTS } from "../../../../src/state/settings/keys.ts";
import { readSettings } from "../../../../src/state/settings/settings.ts";
import { readStatus } from "../../../../src/status/overview.ts";
import { pointSnapshot } from "../../../../src/storage-tools/zfs/names.ts";
import { fillPool, freePool, reservations } from "../../../sim/pool-space.ts";
import { commandList } from "../../../sim/processes.ts";
import { beginBackupJob } from "../../../sim/programs/guest-tasks.ts";
import { setOption } from "../../../sim/programs/guests.ts";
import { withGuestLock } from "../../../sim/programs/replication.ts";
import { POOL, snapshotOn, volumeOn, WRITE_BYTES } from "../../../sim/programs/zfs.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { before, failing, failover } from "../../failover/on-simulator.ts";
import { restoring } from "../with-points.ts";
import {
  applyPart,
  byHand,
  DAY_MS,
  DISK,
  days,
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

test("each node takes one point a period of its own guests, and it reaches the replica", () =>
  withSchedule("keep-hourly=2", async (sim) => {
    await sim.addGuest("101", { kind: "ct", running: false });
    await sim.addGuest("102", { on: "pve2" });
    await sim.addGuest("103", { config: "tags: web;Tailmox-No-Points\n" });
    await sim.addGuest("104", { config: "template: 1\n", running: false });
    await sim.addGuest("999998000");
    await sim.addGuest("999999500");
    expect(await timer(sim)).toEqual([]);
    const [name = ""] = pointsOf(sim);
    expect(name).toMatch(/^auto-2026010\d-\d{4}$/);
    expect(pointsOf(sim, "101")).toEqual([name]);
    expect(sim.logged(/ snapshot /).length).toBe(2);
    await timer(sim, "pve2");
    expect(pointsOf(sim, "102").length).toBe(1);
    await sim.runJob("100-0");
    expect(onDisk(sim, "pve2")).toEqual([name]);
    sim.log.length = 0;
    await timer(sim);
    expect(sim.log).toEqual([]);
  }));

test("the oldest point goes after each new one, but never a snapshot of Proxmox, and off deletes nothing", () =>
  withSchedule("keep-daily=2", async (sim) => {
    await byHand(sim, "pve1", "qm", "snapshot", "100", "auto-20200101-0000");
    await takeListedPoint(sim);
    const owned = pointsOf(sim);
    await days(sim, 2);
    const [oldest, second] = pointsOf(sim).slice(2);
    await sim.runJob("100-0");
    await days(sim, 1);
    const kept = pointsOf(sim);
    expect(kept).toEqual([...owned, second ?? "", expect.stringMatching(/^auto-/)]);
    expect(kept).not.toContain(oldest);
    await sim.runJob("100-0");
    expect([onDisk(sim), onDisk(sim, "pve2")]).toEqual([kept, kept]);
    await set(sim, RESTORE_POINTS, "off");
    await days(sim, 2);
    expect(pointsOf(sim)).toEqual(kept);
    expect(sim.node("pve1").read(POINTS_STATE.path)).toBeUndefined();
  }));

test("without the setting nothing is written, and a value that cannot be read is an error", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", GUEST);
    sim.log.length = 0;
    await timer(sim);
    expect(sim.log).toEqual([]);
    sim.node("pve1").write(SETTINGS_STATE.path, '{"settings":{"restore-points":"keep-minutely=1"}}');
    expect((await applyPart(sim))?.error?.what).toContain("restore-points has an invalid value");
  }));

test("a jump of the clock by years, and back, costs one point", () =>
  withSchedule("keep-daily=3", async (sim) => {
    await days(sim, 3);
    const [, ...kept] = pointsOf(sim);
    for (const years of [10, -20, 10]) {
      skip(sim, years * 365 * DAY_MS);
      await timer(sim);
    }
    expect(pointsOf(sim)).toEqual([
      expect.stringMatching(/^auto-2016/),
      ...kept,
      expect.stringMatching(/^auto-2036/),
    ]);
  }));

/** Each begins something to which the points give way, and returns what ends it. */
const OBSTACLES: Record<string, (sim: Simulator) => () => void> = {
  "it is locked (backup)": (sim) => beginBackupJob(sim.node("pve1"), "100"),
  "it is being replicated or migrated"(sim) {
    const { promise, resolve } = Promise.withResolvers<void>();
    void withGuestLock(sim.node("pve1"), "100", () => promise);
    return resolve;
  },
  "a restore of it is unfinished"(sim) {
    const change = { guest: "100", node: "pve1", stage: "planned", source: "", writtenOn: "pve1" };
    const restore = { of: "100", point: "last", unswitched: [], mustStart: false };
    const switches = [{ ...change, sinceMs: 0, takenMs: 0, disks: [], jobs: [], restore }];
    sim.node("pve1").write(RESTORING_STATE.path, JSON.stringify({ schemaVersion: 1, switches }));
    return () => sim.node("pve1").write(RESTORING_STATE.path, undefined);
  },
  "a tailmox command is running on pve3"(sim) {
    const process = sim.node("pve3").startProcess();
    // The timer has started the unit just before the command.
    before(sim, /systemd-run .*restore --scheduled/, () =>
      sim.node("pve3").remember(commandList).push(process),
    );
    return () => Object.assign(process, { isAlive: false });
  },
};

test.each(Object.entries(OBSTACLES))(
  "a point waits while %s, and alerts after a whole interval",
  (reason, begin) =>
    withSchedule("keep-hourly=2", async (sim) => {
      const end = begin(sim);
      expect(await timer(sim)).toEqual([]);
      skip(sim, HOUR_MS);
      const late = await timer(sim);
      expect(late).toMatchObject([{ id: "restore-point-late", level: "danger", guest: "100" }]);
      expect(late[0]?.why).toContain(reason);
      expect(await timer(sim)).toEqual(late);
      expect(pointsOf(sim)).toEqual([]);
      end();
      expect(await timer(sim)).toEqual([]);
      expect(pointsOf(sim).length).toBe(1);
    }),
);

test("a command that keeps the unit from starting for a whole interval alerts too", () =>
  withSchedule("keep-hourly=2", async (sim) => {
    await timer(sim);
    sim.node("pve2").remember(commandList).push(sim.node("pve2").startProcess());
    skip(sim, HOUR_MS);
    expect(await timer(sim)).toEqual([]);
    skip(sim, HOUR_MS);
    expect(await timer(sim)).toMatchObject([{ id: "restore-point-late" }]);
  }));

test.each([
  ["queued", 1, { stage: "queued" }],
  ["sending", 3, { stage: "sending" }],
  ["cancelled", 1, { stage: "queued", sent: ["1"], cancelled: "the guest was deleted" }],
])("a guest whose initial sync is %s gets its points without an alarm, and keeps %d", (_, count, state) =>
  withSchedule("keep-daily=1", async (sim) => {
    const sync = { guest: "100", target: "pve3", askedMs: 0, datasets: [], sent: [], ...state };
    const copies = [{ ...sync, totalBytes: 1, leftBytes: 1, mbit: 1 }];
    sim.node("pve1").write(QUEUE_FILE, JSON.stringify({ schemaVersion: 1, writtenMs: 0, copies }));
    await days(sim, 3);
    expect([await timer(sim), pointsOf(sim).length]).toEqual([[], count]);
  }),
);

test("a hibernated VM gets its points without an alarm", () =>
  withSchedule("keep-daily=2", async (sim) => {
    setOption(sim.node("pve1"), "100", "lock", "suspended");
    await days(sim, 3);
    expect([await timer(sim), pointsOf(sim).length]).toEqual([[], 2]);
  }));

test.each(["online", "offline"])(
  "a shorter retention frees a low pool at once, with the replica %s",
  (state) =>
    withSchedule("keep-daily=3", async (sim) => {
      await days(sim, 3);
      await sim.runJob("100-0");
      const newest = pointsOf(sim).slice(-1);
      if (state === "offline") await sim.crash("pve2");
      fillPool(sim.node("pve1"), 110e9);
      await days(sim, 1);
      await set(sim, RESTORE_POINTS, "keep-daily=1");
      await timer(sim);
      expect(pointsOf(sim)).toEqual(newest);
    }),
);

test("no point is taken without quorum", () =>
  withSchedule("keep-daily=2", async (sim) => {
    await sim.partition("pve1");
    await timer(sim);
    await byHand(sim, "pve1", "tailmox", "restore", "--scheduled");
    expect(sim.logged(/snapshot/)).toEqual([]);
  }));

test.each(["pve1", "pve2"])("when %s is short of space, no point is taken, and that alerts", (name) =>
  withSchedule("keep-daily=2", async (sim) => {
    await days(sim, 2);
    const kept = pointsOf(sim);
    fillPool(sim.node(name), 115e9);
    await days(sim, 1);
    const problems = await timer(sim);
    expect(problems).toMatchObject([{ id: "restore-point-space", level: "danger" }]);
    expect(problems[0]?.why).toContain(`the ZFS pool rpool on ${name}`);
    expect(problems[0]?.fix).toContain("tailmox restore 100 --list");
    expect(JSON.stringify(await sim.run("pve3", (cluster) => readStatus(cluster, 0)))).toContain(
      "guest 100 gets no more restore points",
    );
    fillPool(sim.node(name), 105e9);
    expect(await timer(sim)).toEqual(problems);
    expect(pointsOf(sim)).toEqual(kept);
    freePool(sim.node(name));
    expect(await timer(sim)).toEqual([]);
    expect(pointsOf(sim)).toEqual([kept[1] ?? "", expect.any(String)]);
  }),
);

test("the space that a snapshot of a thick volume takes at once is counted", () =>
  withSchedule("keep-daily=2", async (sim) => {
    sim.write("100");
    reservations.set(volumeOn(sim.node("pve1"), DISK), 1e9);
    fillPool(sim.node("pve1"), 120e9 + WRITE_BYTES / 2);
    expect(await timer(sim)).toMatchObject([{ id: "restore-point-space" }]);
    freePool(sim.node("pve1"), WRITE_BYTES);
    expect(await timer(sim)).toEqual([]);
  }));

test("a point that fails alerts, prunes nothing, holds up no other guest, and is tried again later", () =>
  withSchedule("keep-daily=1", async (sim) => {
    await sim.addGuest("101");
    await timer(sim);
    const first = pointsOf(sim);
    const mend = failing(sim, /zfs snapshot \S+-100-/);
    await days(sim, 1);
    expect(await timer(sim)).toMatchObject([
      { id: "restore-point-failed", why: expect.stringContaining("it broke") },
    ]);
    expect(sim.logged(/zfs snapshot \S+-100-/).length).toBe(2);
    expect(pointsOf(sim)).toEqual(first);
    expect(pointsOf(sim, "101")).not.toEqual(first);
    mend();
    skip(sim, HOUR_MS / 2);
    expect(await timer(sim)).toEqual([]);
    expect(pointsOf(sim)).not.toEqual(first);
  }));

/** Each makes something depend on the point, on the second disk. */
const DEPENDENTS: Record<string, (sim: Simulator, snapshot: string) => unknown> = {
  "a clone": (sim, snapshot) => byHand(sim, "pve1", "zfs", "clone", snapshot, "rpool/elsewhere"),
  "another tool's hold": (sim, snapshot) => byHand(sim, "pve1", "zfs", "hold", "backup", snapshot),
  "a clone on the replica": (sim, snapshot) => byHand(sim, "pve2", "zfs", "clone", snapshot, `${POOL}/look`),
  "a hold on the replica": (sim, snapshot) => byHand(sim, "pve2", "zfs", "hold", "backup", snapshot),
  "saved data on a third node"(sim, snapshot) {
    const origin = snapshotOn(sim.node("pve1"), snapshot).guid;
    const kept = [
      { node: "pve3", dataset: `${POOL}/kept-100-20260101-000000-vm-100-disk-1`, bytes: 1, origin },
    ];
    const record = { guest: "100", lost: "pve3", keeper: "pve1", takenMs: 1, copiedMs: 1, pools: [POOL] };
    const takeovers = [{ ...record, jobs: [], mustStart: false, stage: "kept", kept }];
    sim.node("pve1").write(FAILOVERS_FILE, JSON.stringify({ schemaVersion: 1, takeovers, rehearsals: [] }));
  },
};

test.each(Object.entries(DEPENDENTS))("a point with %s is not pruned, and the others are", (_, depend) =>
  withSchedule("keep-daily=1", async (sim) => {
    await timer(sim);
    const [needed = ""] = pointsOf(sim);
    await sim.runJob("100-0");
    await depend(sim, `${POOL}/vm-100-disk-1@${pointSnapshot(needed)}`);
    await days(sim, 2);
    expect(pointsOf(sim)).toEqual([needed, expect.any(String)]);
    expect(sim.logged(/zfs destroy/).length).toBe(2);
    await sim.runJob("100-0");
    expect(onDisk(sim, "pve2")).toEqual(pointsOf(sim));
  }),
);

test("while the replica's node is offline, points are taken, and only those that it cannot have are pruned", () =>
  withSchedule("keep-daily=1", async (sim) => {
    await timer(sim);
    const [sent = ""] = pointsOf(sim);
    await sim.runJob("100-0");
    await sim.crash("pve2");
    await days(sim, 3);
    expect(pointsOf(sim)).toEqual([sent, expect.any(String)]);
    await sim.boot("pve2");
    await sim.wait(120_000);
    await days(sim, 1);
    expect(pointsOf(sim).length).toBe(1);
  }));

test.each(["pve1", "pve2"])("the replica's only base stays when %s has lost the job's snapshot", (name) =>
  withSchedule("keep-daily=1", async (sim) => {
    await timer(sim);
    const [base = ""] = pointsOf(sim);
    await sim.runJob("100-0");
    const volume = volumeOn(sim.node(name), DISK);
    volume.snapshots = volume.snapshots.filter((one) => one.name === pointSnapshot(base));
    await days(sim, 1);
    expect(await timer(sim)).toEqual([]);
    expect(sim.logged(/zfs destroy/)).toEqual([]);
    await sim.runJob("100-0");
    await days(sim, 1);
    expect(pointsOf(sim).length).toBe(1);
  }),
);

test("a replica that cannot be read stops the pruning", () =>
  withSchedule("keep-daily=1", async (sim) => {
    await timer(sim);
    failing(sim, /^pve2: zfs list .*clones/);
    await days(sim, 1);
    expect(pointsOf(sim).length).toBe(2);
    expect(await timer(sim)).toMatchObject([{ id: "restore-point-prune" }]);
  }));

test("a guest that has failed over gets points on its new node, where they do not pile up, and keeps the earlier ones", () =>
  withSchedule("keep-daily=1", async (sim) => {
    await timer(sim);
    await sim.runJob("100-0");
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    const earlier = pointsOf(sim);
    for (const _ of [1, 2, 3]) {
      skip(sim, DAY_MS);
      await timer(sim, "pve2");
    }
    expect(pointsOf(sim)).toEqual([...earlier, expect.any(String)]);
  }));

test("the points from before a failover cannot be deleted, even if the clock of the failed node was ahead", () =>
  withSchedule("keep-daily=1", async (sim) => {
    sim.node("pve1").clockErrorMs = 2 * HOUR_MS;
    await timer(sim, "pve1");
    await sim.runJob("100-0");
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    const earlier = pointsOf(sim);
    const deletion = sim.run("pve2", restoring("scheduled", { action: "delete" }));
    await expect(deletion).rejects.toMatchObject({ likely: expect.stringContaining("a failover") });
    expect(pointsOf(sim)).toEqual(earlier);
  }));

test("the point to which an interrupted restore is going back cannot be deleted", () =>
  withSchedule("keep-daily=1", async (sim) => {
    await timer(sim);
    await sim.runJob("100-0");
    const [point = ""] = pointsOf(sim);
    await sim.run("pve1", ({ here }) => {
      const change: RestoreSwitch = {
        ...{
          kind: "restore",
          guest: "100",
          of: "100",
          point,
          node: "pve1",
          writtenOn: "pve1",
          stage: "planned",
        },
        ...{ sinceMs: 0, takenMs: 0, disks: [], jobs: [], unswitched: [], mustStart: true },
      };
      return setSwitch(here, change, change);
    });
    for (const name of [point, "scheduled"])
      await expect(sim.run("pve1", restoring(name, { action: "delete" }))).rejects.toMatchObject({
        fix: expect.stringContaining(`tailmox restore 100 ${point}`),
      });
  }));

test("the preview and the findings name the guests that cannot have points, and what a lower count deletes", () =>
  withSchedule("keep-daily=3", async (sim) => {
    await sim.addGuest("101", { kind: "ct", config: "mp0: /dev/sdb1,mp=/data\n" });
    await expect(byHand(sim, "pve1", "pct", "snapshot", "101", "try")).rejects.toThrow("not available");
    await days(sim, 3);
    expect(await timer(sim)).toMatchObject([{ id: "restore-point-unfit", level: "advice", guest: "101" }]);
    expect(pointsOf(sim, "101")).toEqual([]);
    const lines = await sim.run("pve2", async (cluster) => {
      const present = await readSettings(cluster.here);
      const settings = present.with([[RESTORE_POINTS, "keep-daily=1"]]);
      return restorePointsPart.preview?.({ cluster, node: "pve2", settings }, present);
    });
    for (const words of [
      "every day",
      "tailmox-no-points",
      "the web interface does not",
      "not a backup",
      "2 existing points",
      "guest 101: mp0 is the passed-through disk",
    ])
      expect(linesOf(lines ?? []).join("\n")).toContain(words);
  }));
