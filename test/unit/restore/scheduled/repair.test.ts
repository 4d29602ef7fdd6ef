import { expect, test } from "bun:test";
import { runScheduledPoints } from "../../../../src/services/restore-points.ts";
import { RESTORE_POINTS } from "../../../../src/state/settings/keys.ts";
import { readStatus } from "../../../../src/status/overview.ts";
import { originSnapshot } from "../../../../src/storage-tools/zfs/names.ts";
import { activeTasks, busyDatasets, hangingGuests } from "../../../sim/programs/snapshots.ts";
import { POOL, snapshotOn } from "../../../sim/programs/zfs.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { failing } from "../../failover/on-simulator.ts";
import {
  byHand,
  configOf,
  DAY_MS,
  DISK,
  days,
  GUEST,
  onDisk,
  pointsOf,
  set,
  skip,
  timer,
  withSchedule,
} from "./on-simulator.ts";

const SECOND = `${POOL}/vm-100-disk-1`;
const CLONE = `${POOL}/mounted-100-mine-vm-100-disk-1`;

function expectFree(sim: Simulator): void {
  expect(configOf(sim)).not.toMatch(/^(?:lock|snapstate|unused\d):/m);
}

/** Leaves `qm snapshot` hanging after the first disk. Returns its process. */
async function beginSnapshot(sim: Simulator) {
  const node = sim.node("pve1");
  const process = node.startProcess();
  node.remember(hangingGuests).add("100");
  void sim.exec(node, process, ["qm", "snapshot", "100", "mine"]);
  await sim.wait(40_000);
  expect(configOf(sim)).toContain("lock: snapshot\n");
  return process;
}

/** Kills the unit after each of its changes in turn. The timer must then reach the state that `check` expects. */
async function killAtEach(prepare: (sim: Simulator) => Promise<unknown>, check: (sim: Simulator) => unknown) {
  for (let changes = 1; ; changes++) {
    const outcome = await simulate({}, async (sim) => {
      await sim.addGuest("100", GUEST);
      await prepare(sim);
      const ended = await sim.runUntilKilled("pve1", changes, runScheduledPoints, { isService: true });
      expect(await timer(sim)).toEqual([]);
      expectFree(sim);
      await check(sim);
      return ended;
    });
    if (outcome !== "killed") return changes - 1;
  }
}

test("a run that is killed at any change leaves the guest free, and the next ones catch up", async () => {
  const prepare = async (sim: Simulator) => {
    await set(sim, RESTORE_POINTS, "keep-daily=1");
    await timer(sim);
    skip(sim, DAY_MS);
  };
  const kills = await killAtEach(prepare, async (sim) => {
    await days(sim, 1);
    expect(sim.node("pve1").find("/etc/pve/priv/tailmox-saved")).toHaveLength(1);
    expect(pointsOf(sim).length).toBe(1);
    expect([onDisk(sim), onDisk(sim, "pve1", SECOND)]).toEqual([pointsOf(sim), pointsOf(sim)]);
  });
  expect(kills).toBeGreaterThan(3);
});

/** The owner deletes their snapshot "mine" while `keep` has made something depend on it. */
async function failToDelete(sim: Simulator, ...keep: string[]): Promise<void> {
  await byHand(sim, "pve1", "qm", "snapshot", "100", "mine");
  await sim.runJob("100-0");
  await byHand(sim, "pve1", "zfs", ...keep);
  await expect(byHand(sim, "pve1", "qm", "delsnapshot", "100", "mine")).rejects.toThrow("busy");
  expect(configOf(sim)).toContain("lock: snapshot-delete");
}

test.each([
  ["a clone", DISK, ["clone", `${DISK}@mine`, CLONE], ["destroy", CLONE]],
  ["a hold of tailmox", SECOND, ["hold", "tailmox", `${SECOND}@mine`], undefined],
])(
  "the owner's deletion of a snapshot with %s is finished, wherever that is killed",
  async (_, disk, keep, end) => {
    let guid = "";
    const prepare = async (sim: Simulator) => {
      await failToDelete(sim, ...keep);
      guid = snapshotOn(sim.node("pve1"), `${disk}@mine`).guid;
    };
    const kills = await killAtEach(prepare, async (sim) => {
      const origin = originSnapshot(guid);
      const left = (node: string) => [DISK, SECOND].flatMap((one) => onDisk(sim, node, one));
      await sim.runJob("100-0");
      expect([pointsOf(sim), left("pve1"), left("pve2")]).toEqual([[], [origin], [origin]]);
      await byHand(sim, "pve1", "zfs", ...(end ?? ["release", "tailmox", `${disk}@${origin}`]));
      await sim.runJob("100-0");
      expect([left("pve1"), left("pve2")]).toEqual([[], []]);
    });
    expect(kills).toBeGreaterThan(3);
  },
);

test("status says that the guest is locked until the deletion is finished", () =>
  withSchedule("off", async (sim) => {
    const notes = async () =>
      (await sim.run("pve2", (cluster) => readStatus(cluster, 0))).situation?.notes.join(" ");
    await failToDelete(sim, "clone", `${DISK}@mine`, CLONE);
    expect(await notes()).toContain("has locked guest 100");
    // An open console must not count as work on the snapshot.
    sim
      .node("pve1")
      .remember(activeTasks)
      .add({ type: "vncproxy", id: "100", process: { isAlive: true } });
    await timer(sim);
    expect(await notes()).not.toContain("locked");
  }));

test("a busy dataset leaves no lock, alerts, stops no new point, and its snapshot goes later", () =>
  withSchedule("keep-daily=1", async (sim) => {
    await failToDelete(sim, "clone", `${DISK}@mine`, CLONE);
    const busy = sim.node("pve1").remember(busyDatasets).add(SECOND);
    sim.interceptors.push((line) =>
      busy.size > 0 && line.includes(`zfs destroy -d ${SECOND}@mine`)
        ? { exitCode: 1, stderr: `cannot destroy snapshot ${SECOND}@mine: dataset is busy` }
        : undefined,
    );
    expect(await timer(sim)).toMatchObject([
      { id: "restore-point-leftover", why: expect.stringContaining("busy") },
    ]);
    expect(configOf(sim)).not.toContain("lock:");
    await timer(sim);
    expect(pointsOf(sim)).toEqual(["mine", expect.stringMatching(/^auto-/)]);
    busy.clear();
    expect(await timer(sim)).toEqual([]);
    expectFree(sim);
    expect([pointsOf(sim).length, onDisk(sim, "pve1", SECOND)]).toEqual([1, pointsOf(sim)]);
  }));

test("the guest is unlocked even if the origin cannot be renamed", () =>
  withSchedule("off", async (sim) => {
    await failToDelete(sim, "clone", `${DISK}@mine`, CLONE);
    const mend = failing(sim, /zfs rename/);
    expect(await timer(sim)).toMatchObject([
      { id: "restore-point-leftover", why: expect.stringContaining("zfs rename") },
    ]);
    expect(configOf(sim)).not.toContain("lock:");
    mend();
    expect(await timer(sim)).toEqual([]);
    expectFree(sim);
  }));

test.each([
  [
    "interrupted snapshot",
    async (sim: Simulator) => Object.assign(await beginSnapshot(sim), { isAlive: false }),
  ],
  [
    "deletion that fails at another tool's hold",
    (sim: Simulator) => failToDelete(sim, "hold", "backup", `${DISK}@mine`),
  ],
  [
    "deletion that fails at a clone of the owner",
    (sim: Simulator) => failToDelete(sim, "clone", `${DISK}@mine`, `${POOL}/experiment`),
  ],
])("the owner's own %s is left alone", (_, prepare) =>
  withSchedule("keep-daily=1", async (sim) => {
    await timer(sim);
    await set(sim, RESTORE_POINTS, "off");
    await prepare(sim);
    const config = configOf(sim);
    await timer(sim);
    expect(configOf(sim)).toBe(config);
    expect(sim.logged(/systemd-run .*--scheduled/).length).toBe(1);
  }),
);
