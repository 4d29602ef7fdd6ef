/** An archive belongs to a guest and to one line of its history, whatever VMID and time are in its name. */

import { expect, test } from "bun:test";
import { ARCHIVES_PATH, BACKUP_COPIES_STATE } from "../../../src/state/records/backup-copies.ts";
import { ownersJobsRun, timeZones } from "../../sim/programs/archive-jobs.ts";
import { editConfig } from "../../sim/programs/guest-tasks.ts";
import { moveConfig } from "../../sim/programs/guests.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { STORAGES } from "../../sim/storage-config.ts";
import { fillThinPool } from "../../sim/thin-pools.ts";
import { cutPower, failOverAll, lastWrites } from "../failover/from-backup/two-homes.ts";
import { errorOf, failing } from "../failover/on-simulator.ts";
import { dashboardOn } from "../health/figures/stories.ts";
import { pointsOf, restoring } from "../restore/with-points.ts";
import { passNight } from "../setup/home-story.ts";
import {
  backUpNow,
  container,
  copiesOn,
  copyNow,
  GIB,
  lastWritesOn,
  loadPair,
  PAIR,
  type Pair,
  problemsIn,
  setUpBackups,
  switchCopies,
} from "./pair.ts";

const HOUR_MS = 3_600_000;
const JOBS = "/etc/pve/jobs.cfg";
const card = (number: number) => `name=eth0,hwaddr=BC:24:11:00:00:0${number},link_down=1`;
const guests = { 100: container("100", 10, `net0: ${card(1)}\n`) };
/** Either node has room for a second archive only while that arrives. */
const TIGHT: Pair = { guests, home: { local: [60, 43] }, away: { local: [60, 43], "local-lvm": [794] } };
const OWNERS_JOB = "vzdump: own\n\tschedule 00:30\n\tall 1\n\tstorage local\n";

/** Returns the last write in the night's backup. */
async function night(sim: Simulator): Promise<string> {
  const [write = ""] = sim.write("100");
  await passNight(sim);
  return write;
}

async function firstNight(sim: Simulator, pair: Pair = { guests }): Promise<string> {
  await loadPair(sim, pair);
  await switchCopies(sim, "on");
  return night(sim);
}

async function nights(sim: Simulator, count: number): Promise<string[]> {
  const writes: string[] = [];
  while (writes.length < count) writes.push(await night(sim));
  return writes;
}

async function expectFailoverWith(sim: Simulator, write: string): Promise<void> {
  await cutPower(sim);
  await sim.run("pve2", failOverAll);
  expect(lastWrites(sim, "pve2")).toEqual([write]);
}

/** Another container has the VMID by the next run of the timer. */
const reuseVmid = (sim: Simulator) => editConfig(sim.node("pve1"), "100", { net0: card(2) });

/** What 8f9cf9ed has stored. */
function removeLabels(sim: Simulator): void {
  for (const node of sim.nodes)
    for (const path of node.find(ARCHIVES_PATH)) if (path.endsWith(".tailmox")) node.write(path, undefined);
  const [pve1, { path }] = [sim.node("pve1"), BACKUP_COPIES_STATE];
  const omitted = (key: string, value: unknown) => (["marks", "outageMs"].includes(key) ? undefined : value);
  pve1.write(path, JSON.stringify(JSON.parse(pve1.read(path) ?? ""), omitted));
}

test.each(["tailmox-backups", "own"])(
  "an archive that the job %s has made of a discarded instance does not replace the good one",
  (job) =>
    simulate(PAIR, async (sim) => {
      ownersJobsRun.add(sim);
      await loadPair(sim, { guests });
      const [pve1, pve2] = [sim.node("pve1"), sim.node("pve2")];
      if (job === "own") pve1.write(JOBS, OWNERS_JOB);
      await switchCopies(sim, "on");
      await night(sim);
      // The guest's real line is on pve2, and has a backup there that is older than the discarded one.
      const [good = ""] = sim.write("100");
      await backUpNow(sim, job);
      await copyNow(sim);
      sim.write("100");
      await backUpNow(sim, job);
      moveConfig(pve2, "100", "pve2");
      await sim.applySettings("pve2");
      moveConfig(pve1, "100", "pve1");
      for (let run = 0; run < 3; run++) await copyNow(sim);
      expect(lastWritesOn(sim, "pve2").at(-1)).toBe(good);
      sim.log.length = 0;
      await copyNow(sim);
      expect(sim.logged(/tailmox-backup-copies/)).toEqual([]);
      await expectFailoverWith(sim, await night(sim));
    }),
);

test.each([
  ["has labels", () => undefined],
  ["is from 8f9cf9ed", removeLabels],
])("the last archive of a deleted guest that %s outlasts the backups of its successor", (_, change) =>
  simulate(PAIR, async (sim) => {
    const old = await firstNight(sim);
    change(sim);
    reuseVmid(sim);
    await sim.applySettings();
    await nights(sim, 10);
    const newest = await night(sim);
    for (const node of ["pve1", "pve2"]) expect(lastWritesOn(sim, node)[0]).toBe(old);
    await expectFailoverWith(sim, newest);
  }),
);

test("the dashboard does not list a deleted guest's archive among the points of its successor", () =>
  simulate(PAIR, async (sim) => {
    await firstNight(sim);
    reuseVmid(sim);
    await sim.applySettings();
    await nights(sim, 2);
    const all = await pointsOf(sim);
    const own = all.flatMap(({ isOfDeleted, timeMs }) => (isOfDeleted ? [] : Math.floor(timeMs / 1000)));
    expect(own.length).toBeLessThan(all.length);
    const shown = (await dashboardOn(sim, "pve2")).guests?.[0];
    expect(new Set(shown?.points.map(({ time }) => time))).toEqual(new Set(own));
  }));

test.each([
  ["has a label", () => undefined],
  ["is from 8f9cf9ed", removeLabels],
])("a deleted guest's archive that %s is not copied, listed or unpacked as its successor's", (_, change) =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, { guests });
    await switchCopies(sim, "on");
    await backUpNow(sim);
    change(sim);
    reuseVmid(sim);
    for (let run = 0; run < 2; run++) await copyNow(sim);
    expect(copiesOn(sim, "pve2")).toEqual([]);
    await night(sim);
    const points = await pointsOf(sim);
    expect(points.map(({ isOfDeleted }) => isOfDeleted)).toEqual([false, false, true]);
    sim.log.length = 0;
    const error = await errorOf(sim.run("pve2", restoring(points[2]?.name)));
    expect([error, sim.logged(/./)]).toMatchObject([
      { code: "E_RESTORE_POINT", message: "the VMID 100 is not free" },
      [],
    ]);
  }),
);

test("the archives of an owner's job are told apart by the guest that is in them", () =>
  simulate(PAIR, async (sim) => {
    ownersJobsRun.add(sim);
    await loadPair(sim, { guests });
    sim.node("pve1").write(JOBS, OWNERS_JOB);
    await nights(sim, 3);
    reuseVmid(sim);
    await nights(sim, 2);
    expect((await pointsOf(sim)).map(({ isOfDeleted }) => Number(isOfDeleted))).toEqual([0, 0, 1, 1, 1]);
  }));

test("an archive from 8f9cf9ed is restored, and stays while nothing says whose it is", () =>
  simulate(PAIR, async (sim) => {
    const old = await firstNight(sim);
    const [name] = copiesOn(sim, "pve2");
    removeLabels(sim);
    const repair = failing(sim, new RegExp(`extractconfig.*${name}`));
    await nights(sim, 10);
    for (const node of ["pve1", "pve2"]) expect(lastWritesOn(sim, node)[0]).toBe(old);
    repair();
    // Its label comes last, which must not make it the newest.
    const [newest = ""] = sim.write("100");
    await backUpNow(sim);
    const broken = failing(sim, /receive-archive/);
    await copyNow(sim);
    expect(await pointsOf(sim)).not.toContainEqual(expect.objectContaining({ isOfDeleted: true }));
    broken();
    await copyNow(sim);
    await expectFailoverWith(sim, newest);
  }));

test("a failover restores an archive from 8f9cf9ed", () =>
  simulate(PAIR, async (sim) => {
    const old = await firstNight(sim);
    removeLabels(sim);
    await sim.applySettings();
    await expectFailoverWith(sim, old);
  }));

test.each([
  [24 * 365, { guests }],
  [24 * 365, TIGHT],
  [-24 * 365, { guests }],
])("one backup under a clock that is off by %i hours displaces no later one", (hours, pair) =>
  simulate(PAIR, async (sim) => {
    await firstNight(sim, pair);
    const backUp = async (errorMs: number) => {
      const [write = ""] = sim.write("100");
      sim.node("pve1").clockErrorMs = errorMs;
      await backUpNow(sim);
      sim.node("pve1").clockErrorMs = 0;
      await copyNow(sim);
      for (const node of ["pve1", "pve2"]) expect(lastWritesOn(sim, node)).toContain(write);
      return write;
    };
    await backUp(hours * HOUR_MS);
    await backUp(0);
    await expectFailoverWith(sim, await backUp(0));
  }),
);

test.each([9, -9])(
  "a backup from a zone that is %i hours ahead has its true age as soon as it arrives",
  (hours) =>
    simulate(PAIR, async (sim) => {
      timeZones.set(sim.node("pve1"), hours);
      await firstNight(sim);
      expect((await dashboardOn(sim, "pve2")).guests?.map(({ state }) => state)).toEqual(["protected"]);
      const ages = (await pointsOf(sim)).map(({ timeMs }) =>
        Math.round((sim.clock.now() - timeMs) / HOUR_MS),
      );
      expect(ages.map(Math.abs)).toEqual([0, 0]);
    }),
);

test("both nodes keep the last two nights, and one more that is at most a week old", () =>
  simulate(PAIR, async (sim) => {
    const writes = [await firstNight(sim)];
    const ages = new Set<number>();
    while (writes.length < 16) {
      writes.push(await night(sim));
      const kept = lastWritesOn(sim, "pve2");
      expect([kept.length, kept.slice(-2), lastWritesOn(sim, "pve1")]).toEqual([
        Math.min(writes.length, 3),
        writes.slice(-2),
        kept,
      ]);
      if (kept.length === 3) ages.add(writes.length - 1 - writes.indexOf(kept[0] ?? ""));
    }
    expect([Math.min(...ages), Math.max(...ages)]).toEqual([2, 6]);
    for (const node of sim.nodes) expect(node.list(ARCHIVES_PATH).length).toBeLessThanOrEqual(7);
  }));

test("a retention that the owner has given tailmox's job holds on the guest's node", () =>
  simulate(PAIR, async (sim) => {
    await firstNight(sim);
    const pve1 = sim.node("pve1");
    pve1.write(JOBS, pve1.read(JOBS)?.replace("keep-last=1", "keep-last=14"));
    await nights(sim, 5);
    expect([copiesOn(sim, "pve1").length, copiesOn(sim, "pve2").length]).toEqual([6, 3]);
  }));

test("older archives give way when their file system fills up, the oldest first, and the newest never", () =>
  simulate(PAIR, async (sim) => {
    const writes = [await firstNight(sim), ...(await nights(sim, 2))];
    const root = sim.node("pve2").fileSystems.get("/var/lib/vz");
    const keptAfter = async (gib: number) => {
      if (root) root.otherBytes += gib * GIB;
      await sim.applySettings();
      return lastWritesOn(sim, "pve2");
    };
    // It has 94 GiB, of which 16 are used. A guest can be restored there, so the lower limit applies.
    expect([await keptAfter(38), await keptAfter(4), await keptAfter(20)]).toEqual([
      writes,
      writes.slice(1),
      writes.slice(2),
    ]);
    const newest = await night(sim);
    await sim.applySettings();
    expect([lastWritesOn(sim, "pve2"), await problemsIn(sim)]).toEqual([[newest], []]);
  }));

test("older archives also leave room for guests on a storage with the content types of Proxmox VE 9.3", () =>
  simulate(PAIR, async (sim) => {
    const writes = [await firstNight(sim), ...(await nights(sim, 2))];
    const pve2 = sim.node("pve2");
    pve2.write(STORAGES, pve2.read(STORAGES)?.replace("backup,images,rootdir", "backup,vm-vol,ct-vol"));
    const root = pve2.fileSystems.get("/var/lib/vz");
    if (root) root.otherBytes += 42 * GIB;
    await sim.applySettings();
    expect(lastWritesOn(sim, "pve2")).toEqual(writes.slice(1));
  }));

test("in a thin pool, older archives leave the room that a failover needs", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, { guests, away: { local: [10, 4], "local-lvm": [100] } });
    await setUpBackups(sim);
    await nights(sim, 3);
    fillThinPool(sim.node("pve2"), { data: 0.5 });
    await sim.applySettings();
    expect(copiesOn(sim, "pve2")).toHaveLength(3);
    const pve1 = sim.node("pve1");
    editConfig(pve1, "100", { rootfs: "local:100/vm-100-disk-0.raw,size=45G" });
    await sim.applySettings();
    expect(copiesOn(sim, "pve2")).toHaveLength(1);
  }));
