/** Neither archives nor vzdump's temporary files fill a file system or a pool. The simulated archives do not compress. */

import { expect, test } from "bun:test";
import { claimRoom, readRoom } from "../../../src/backups/claim-space.ts";
import { lacksRoom } from "../../../src/backups/copy.ts";
import { copyBackups } from "../../../src/services/backup-copies.ts";
import { ARCHIVES_PATH, COPIES_PATH, INCOMING_PATH } from "../../../src/state/records/backup-copies.ts";
import { removeLarge } from "../../sim/large-files.ts";
import { zfsFillOf } from "../../sim/pool-space.ts";
import { rsyncTraffic } from "../../sim/programs/archive-copies.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { fillThinPool } from "../../sim/thin-pools.ts";
import { cutPower, failOverAll } from "../failover/from-backup/two-homes.ts";
import { errorOf, failing } from "../failover/on-simulator.ts";
import { passNight } from "../setup/home-story.ts";
import {
  backUpNow,
  container,
  copiesOn,
  copyNow,
  GIB,
  LOCAL,
  lastWritesOn,
  loadPair,
  PAIR,
  type Pair,
  problemsIn,
  promisesIn,
  rootPeakOf,
  setUpBackups,
  switchCopies,
  thinOn,
  ZFS_AWAY,
} from "./pair.ts";

/** They have 40 and 4 GiB of data. */
const guests = { 100: container("100", 100), 101: container("101", 10) };
const idsOn = (sim: Simulator, node: string) => [
  ...new Set(copiesOn(sim, node).map((name) => name.split("-")[2])),
];

function use(sim: Simulator, node: string, gib: number): void {
  const root = sim.node(node).fileSystems.get("/var/lib/vz");
  if (root) root.otherBytes += gib * GIB;
}

test("a container whose archive would fit at home, but not with its temporary files, is skipped until there is room", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, { guests, home: { local: [225, 140] }, away: { local: [200, 4] } });
    await switchCopies(sim, "on");
    expect(sim.output.join()).toContain("!! The archives may not all fit on pve1");
    await passNight(sim);
    expect([idsOn(sim, "pve2"), sim.runningOn("100")]).toEqual([["101"], ["pve1"]]);
    expect(await problemsIn(sim)).toMatchObject([
      { id: "backup-copy-no-room", what: "pve1 has no room for the backup of guest 100" },
    ]);
    use(sim, "pve1", -30);
    await passNight(sim);
    expect([idsOn(sim, "pve2"), await problemsIn(sim)]).toEqual([["100", "101"], []]);
    expect(rootPeakOf(sim, "pve1")).toBeWithin(0.8, 0.9);
  }));

test("at home, an archive gives way to the next backup only once it has been copied", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, {
      guests: { 100: guests[100] },
      home: { local: [225, 110] },
      away: { local: [200, 4] },
    });
    await switchCopies(sim, "on");
    const first = sim.write("100");
    await backUpNow(sim);
    const second = sim.write("100");
    await backUpNow(sim);
    expect(lastWritesOn(sim, "pve1")).toEqual(first);
    await copyNow(sim);
    await backUpNow(sim);
    expect([lastWritesOn(sim, "pve1"), lastWritesOn(sim, "pve2")]).toEqual([second, first]);
    expect(rootPeakOf(sim, "pve1")).toBeLessThan(0.9);
  }));

test("the temporary directory of /etc/vzdump.conf counts too", () =>
  simulate(PAIR, async (sim) => {
    const storages = `${LOCAL}dir: scratch\n\tpath /mnt/scratch\n\tcontent iso\n\tnodes pve1\n`;
    await loadPair(sim, {
      storages,
      guests,
      home: { local: [500, 50], scratch: [30] },
      away: { local: [200, 4] },
    });
    sim.node("pve1").write("/etc/vzdump.conf", "#tmpdir: DIR\ntmpdir: /mnt/scratch/tmp/\n");
    sim.node("pve1").write("/mnt/scratch/tmp/.keep", "");
    await switchCopies(sim, "on");
    await passNight(sim);
    expect([idsOn(sim, "pve2"), promisesIn(sim)[0]?.obstacle?.reason]).toEqual([
      ["101"],
      expect.stringContaining("in /mnt/scratch/tmp "),
    ]);
  }));

test("a guest that could not be renewed at the other site is not copied, and setup then makes room in the thin pool", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, { guests, away: { local: [94, 4], "local-lvm": [794] } });
    await switchCopies(sim, "on");
    await passNight(sim);
    expect(idsOn(sim, "pve2")).toEqual(["101"]);
    expect(await problemsIn(sim)).toMatchObject([
      { what: "pve2 has no room for the backup of guest 100", fix: expect.stringContaining("tailmox setup") },
    ]);
    await setUpBackups(sim);
    expect(idsOn(sim, "pve2")).toEqual(["101"]);
    await copyNow(sim);
    await passNight(sim);
    expect([idsOn(sim, "pve2"), await problemsIn(sim), await setUpBackups(sim)]).toEqual([
      ["100", "101"],
      [],
      "done",
    ]);
    expect(rootPeakOf(sim, "pve2")).toBeLessThan(0.1);

    // df knows nothing of this. The older archives give way to it first.
    fillThinPool(sim.node("pve2"), { data: 0.87 });
    await sim.applySettings();
    fillThinPool(sim.node("pve2"), { data: 0.87 });
    const [large, small] = [lastWritesOn(sim, "pve2"), sim.write("101")];
    sim.write("100");
    await passNight(sim);
    expect([lastWritesOn(sim, "pve2"), lastWritesOn(sim, "pve2", "101").slice(-1)]).toEqual([large, small]);
    expect(await problemsIn(sim)).toMatchObject([{ id: "backup-copy-no-room", guest: "100" }]);
    expect(sim.node("pve2").recordOf("pve/data").peak).toBeLessThan(0.9);
  }));

test("while the thin volume is not mounted, nothing is copied there, and setup mounts it again", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, { guests });
    await setUpBackups(sim);
    const away = sim.node("pve2");
    removeLarge(away, COPIES_PATH);
    away.write("/etc/fstab", "");
    for (const name of ["dump", "not-mounted"]) away.write(`${COPIES_PATH}/${name}`, "it is not mounted");
    await passNight(sim);
    expect(idsOn(sim, "pve2")).toEqual([]);
    expect((await problemsIn(sim)).map(({ what }) => what)).toContain(
      "the thin volume with the archives is not mounted on pve2",
    );
    await setUpBackups(sim);
    await copyNow(sim);
    expect([idsOn(sim, "pve2"), await problemsIn(sim)]).toEqual([["100", "101"], []]);
  }));

test("setup creates no thin volume for a directory on which the owner has mounted a disk", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, {
      storages: `dir: tailmox-backups\n\tpath ${COPIES_PATH}\n\tcontent backup\n\n${LOCAL}${thinOn("pve2")}`,
      guests,
      away: { local: [94, 4], "local-lvm": [794], "tailmox-backups": [30] },
    });
    sim.node("pve2").write(`${COPIES_PATH}/lost+found`, "");
    await setUpBackups(sim);
    expect(sim.output.join()).toContain("The archives may not all fit on pve2");
    expect(sim.output.join()).not.toContain("thin volume");
  }));

test("on ZFS, the limit is that of the whole pool", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, { storages: LOCAL + ZFS_AWAY, guests, away: { "local-zfs": [1000, 850] } });
    await switchCopies(sim, "on");
    await passNight(sim);
    expect([idsOn(sim, "pve2"), await problemsIn(sim)]).toMatchObject([
      ["101"],
      [{ id: "backup-copy-no-room" }],
    ]);
    expect(zfsFillOf(sim.node("pve2"))).toBeLessThan(0.9);
  }));

test("a copy is given up if something else takes the space meanwhile", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, { guests: { 100: container("100", 50) } });
    await switchCopies(sim, "on");
    await backUpNow(sim);
    await sim.applySettings();
    while (!rsyncTraffic.get(sim)) await sim.wait(1_000);
    use(sim, "pve2", 72);
    await sim.wait(60_000);
    expect([idsOn(sim, "pve2"), sim.node("pve2").find(INCOMING_PATH)]).toEqual([[], []]);
    expect(promisesIn(sim)[0]?.obstacle).toMatchObject({ code: "no-room", node: "pve2" });
  }));

/** Both nodes have the archive of guest 100, which has 4 GiB. */
async function copyOnce(sim: Simulator, pair?: Pair): Promise<void> {
  await loadPair(sim, pair);
  await switchCopies(sim, "on");
  await backUpNow(sim);
  await copyNow(sim);
}

type Claim = [
  what: string,
  stays: boolean,
  given: { node?: string; path?: string; gib?: number; mark?: string },
];

test.each<Claim>([
  ["that has been copied", false, {}],
  ["that would not free enough", true, { gib: 5 }],
  ["in another file system", true, { path: "/mnt/scratch" }],
  ["from the other site", true, { node: "pve2" }],
  ["that the owner has protected", true, { mark: ".tar.gz.protected" }],
  ["that the owner has made", true, { mark: ".log" }],
])("when space is short, an archive %s stays: %p", (_, stays, { node = "pve1", path, gib = 2, mark }) =>
  simulate(PAIR, async (sim) => {
    const storages = `${LOCAL}dir: scratch\n\tpath /mnt/scratch\n\tcontent iso\n\tnodes pve1\n`;
    await copyOnce(sim, { storages, home: { local: [225, 18], scratch: [30] }, away: { local: [94, 4] } });
    sim.node("pve1").write("/mnt/scratch/.keep", "");
    if (mark)
      sim.node(node).write(`${ARCHIVES_PATH}/${copiesOn(sim, node)[0]?.replace(".tar.gz", mark)}`, "");
    if (mark === ".log")
      sim.node(node).write(`${ARCHIVES_PATH}/${copiesOn(sim, node)[0]}.tailmox`, undefined);
    const claiming = sim.run(node, async (cluster) => {
      const { bytes } = await readRoom(cluster, cluster.here, path);
      await claimRoom(cluster, cluster.here, bytes + gib * GIB, path);
    });
    expect([lacksRoom(await errorOf(claiming)), idsOn(sim, node)]).toEqual([stays, stays ? ["100"] : []]);
  }),
);

test.each<[string, (sim: Simulator) => unknown, string[]]>([
  ["resumes", () => undefined, ["prepare"]],
  ["begins again without room for a second basis", (sim) => use(sim, "pve2", 70), ["rm", "prepare"]],
  ["is given up without room for the archive", (sim) => use(sim, "pve2", 74), ["rm"]],
  ["stays while the room is unknown", (sim) => failing(sim, /^pve2: df /), []],
])("an interrupted copy %s", (_, change, expected) =>
  simulate(PAIR, async (sim) => {
    await copyOnce(sim);
    await backUpNow(sim);
    sim.node("pve2").write(`${INCOMING_PATH}/100/lock`, "");
    change(sim);
    sim.log.length = 0;
    await sim.run("pve1", copyBackups, { isService: true });
    expect<unknown>(sim.log.flatMap((line) => / (rm|prepare) /.exec(line)?.[1] ?? [])).toEqual(expected);
  }),
);

const TRIO = { ...PAIR, nodes: 3, qdevice: false, namedSites: { home: ["pve1"], parents: ["pve2", "pve3"] } };

test("no other node gets the copy after a mere failure, or once the first copy has arrived", () =>
  simulate(TRIO, async (sim) => {
    const repair = failing(sim, /^pve2: receive-archive/);
    await copyOnce(sim);
    repair();
    await copyNow(sim);
    await backUpNow(sim);
    use(sim, "pve2", 78);
    await copyNow(sim);
    expect([idsOn(sim, "pve2"), idsOn(sim, "pve3")]).toEqual([["100"], []]);
  }));

test("the copies go to a third node once theirs has been off for more than a night", () =>
  simulate(TRIO, async (sim) => {
    await loadPair(sim);
    await switchCopies(sim, "on");
    await passNight(sim);
    await sim.crash("pve2");
    const newest = sim.write("100");
    await passNight(sim);
    expect(idsOn(sim, "pve3")).toEqual([]);
    sim.clock.leap(6 * 60);
    await copyNow(sim);
    expect([lastWritesOn(sim, "pve3"), promisesIn(sim)[0]?.to]).toEqual([newest, "pve3"]);
  }));

test("a first copy does not wait for a node that is off, if another one is on", () =>
  simulate(TRIO, async (sim) => {
    await loadPair(sim);
    await switchCopies(sim, "on");
    await sim.crash("pve2");
    await passNight(sim);
    expect(idsOn(sim, "pve3")).toEqual(["100"]);
  }));

test("a first copy goes to another node if the first one has no room", () =>
  simulate(TRIO, async (sim) => {
    await loadPair(sim);
    use(sim, "pve2", 78);
    await switchCopies(sim, "on");
    await passNight(sim);
    await passNight(sim);
    expect([idsOn(sim, "pve2"), idsOn(sim, "pve3"), await problemsIn(sim)]).toEqual([[], ["100"], []]);
  }));

test("a container without a size is measured, and is not backed up while that fails", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, {
      guests: { 100: "hostname: ct100\nrootfs: local:100/subvol-100-disk-0.subvol,size=0T\n" },
    });
    await switchCopies(sim, "on");
    const repair = failing(sim, /du -sx/);
    await backUpNow(sim);
    expect([idsOn(sim, "pve1"), promisesIn(sim)[0]?.obstacle?.code]).toEqual([[], "failed"]);
    repair();
    await backUpNow(sim);
    expect([idsOn(sim, "pve1"), promisesIn(sim)[0]?.obstacle]).toEqual([["100"], undefined]);
  }));

test.each([
  [50, ["pve2"]],
  [85, []],
])(
  "such a container, whose small archive unpacks to %i GiB, is restored on %j with 90 GiB free",
  (gib, nodes) =>
    simulate(PAIR, async (sim) => {
      await loadPair(sim, {
        guests: { 100: "hostname: ct100\nonboot: 1\nrootfs: local:100/subvol-100-disk-0.subvol,size=0T\n" },
      });
      sim.interceptors.push((line) =>
        line.includes("check-archive.sh") ? { stdout: `${gib * GIB}\n` } : undefined,
      );
      await switchCopies(sim, "on");
      await passNight(sim);
      await cutPower(sim);
      await sim.run("pve2", failOverAll);
      expect(sim.runningOn("100")).toEqual(nodes);
    }),
);
