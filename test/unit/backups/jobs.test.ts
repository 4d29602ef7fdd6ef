/** Which guests get a backup, by which job, and what `setup` says about it. */

import { expect, test } from "bun:test";
import { withdrawHere } from "../../../src/backups/part.ts";
import { leaveCluster } from "../../../src/membership/leave/leave.ts";
import { removeFromCluster } from "../../../src/membership/remove/remove.ts";
import { ARCHIVES_PATH, BACKUP_HOOK, INCOMING_PATH } from "../../../src/state/records/backup-copies.ts";
import { untilIdle } from "../../sim/days.ts";
import { ownersJobsRun, runJobNow } from "../../sim/programs/archive-jobs.ts";
import { addBackupStorage, backUp } from "../../sim/programs/backups.ts";
import { fuseUsers } from "../../sim/programs/guest-processes.ts";
import { editConfig } from "../../sim/programs/guest-tasks.ts";
import { killAtEachChange, type Simulator, simulate } from "../../sim/simulator.ts";
import { STORAGES } from "../../sim/storage-config.ts";
import { cutPower, failOverAll, lastWrites, setServer } from "../failover/from-backup/two-homes.ts";
import { failing, OPTIONS } from "../failover/on-simulator.ts";
import { addKeysAndNames } from "../membership/simulated.ts";
import { passNight } from "../setup/home-story.ts";
import { owner, setupWork } from "../setup/simulated.ts";
import {
  backUpNow,
  container,
  copiesOn,
  copyNow,
  jobsIn,
  LOCAL,
  lastWritesOn,
  loadPair,
  NAS,
  ONLY_BACKUPS,
  PAIR,
  type Pair,
  problemsIn,
  promisesIn,
  setUpBackups,
  switchCopies,
  thinOn,
  ZFS_AWAY,
} from "./pair.ts";

const JOBS = "/etc/pve/jobs.cfg";
const THIN_VM = "name: house\nmemory: 2048\nonboot: 1\nscsi0: local-lvm:vm-100-disk-0,size=32G\n";
const BOTH_THIN = LOCAL + thinOn("pve1,pve2");
const FUSE = {
  guests: { 100: container("100", 10), 101: container("101", 10, "features: fuse=1\ntags: mine\n") },
};
const useFuse = (sim: Simulator, id = "101") => sim.node("pve1").remember(fuseUsers).add(id);
const said = (sim: Simulator) => sim.output.join("\n");
const ownersJob = (storage: string, more = "") =>
  `# mine\nvzdump: nightly\n\tschedule 00:30\n\tall 1\n\tcompress zstd\n\tstorage ${storage}\n${more}`;

test.each<[string, Pair]>([
  ["a container in a directory", {}],
  [
    "a VM on LVM-thin whose other node has only ZFS",
    {
      storages: LOCAL + thinOn("pve1") + ZFS_AWAY,
      guests: { 100: THIN_VM },
      home: { local: [68, 10], "local-lvm": [141] },
      away: { "local-zfs": [450] },
    },
  ],
  [
    "a container on ZFS whose other node has only LVM-thin",
    {
      storages: LOCAL + ZFS_AWAY.replace("pve2", "pve1") + thinOn("pve2"),
      guests: { 100: "hostname: web\nonboot: 1\nrootfs: local-zfs:subvol-100-disk-0,size=100G\n" },
      home: { "local-zfs": [140] },
    },
  ],
  [
    "a container on a NAS at home",
    { storages: BOTH_THIN + NAS, guests: { 100: container("100", 8, "", "nas") } },
  ],
])("%s starts at the other site with the data of the last night", (_, pair) =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, pair);
    expect(await setUpBackups(sim, { guide: owner(sim) })).toBe("waiting");
    await passNight(sim);
    const saved = sim.write("100");
    await passNight(sim);
    sim.write("100");
    expect([await setUpBackups(sim), await problemsIn(sim)]).toEqual(["done", []]);
    for (const { name } of sim.nodes) expect(lastWritesOn(sim, name).slice(-1)).toEqual(saved);
    await cutPower(sim);
    await sim.run("pve2", failOverAll);
    expect(lastWrites(sim, "pve2")).toEqual(saved);
  }),
);

test("the plan says what it costs, and a dry run changes nothing", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, { guests: { 100: container("100", 10, "mp0: /mnt/films,mp=/films\n") } });
    sim.log.length = 0;
    expect(await setUpBackups(sim, { dryRun: true })).toBe("missing");
    for (const cost of [
      "backs up guest 100 at 01:30",
      "then freezes the container",
      "send up to 4.3 GB, which takes 1 h 55 min at 5 Mbit/s",
      "up to 13 GB on pve1, which has room for 198 GB",
      "up to 8.6 GB on pve2, which has room for 87 GB",
      "lacks mp0",
      "can be a day or more",
    ])
      expect(said(sim)).toContain(cost);
    expect(sim.logged(/./)).toEqual([]);
  }));

test("a backup on the NAS at home does not make the stage done", () =>
  simulate(PAIR, async (sim) => {
    addBackupStorage(sim);
    await sim.addGuest("100");
    await setServer(sim, "vault", "home");
    backUp(sim, "100");
    expect(await setUpBackups(sim)).toBe("missing");
    await setServer(sim, "vault", "parents");
    expect(await setUpBackups(sim)).toBe("done");
  }));

test("the job follows the guests, and keeps what the owner has changed in it and around it", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, {
      storages: BOTH_THIN,
      guests: {
        100: container("100", 4),
        101: `${THIN_VM.replaceAll("100", "101")}tags: tailmox-no-replica\n`,
        102: container("102", 4, "template: 1\n"),
      },
    });
    const pve1 = sim.node("pve1");
    const mine = "# mine\nvzdump: weekly\n\tschedule sun 04:00\n\tvmid 101\n\tstorage local\n";
    pve1.write(JOBS, mine);
    await switchCopies(sim, "on");
    expect(jobsIn(sim)["tailmox-backups"]).toMatchObject({
      vmid: "100",
      "prune-backups": "keep-last=1",
      compress: "gzip",
      performance: "max-workers=1",
    });
    pve1.write(JOBS, pve1.read(JOBS)?.replace("01:30", "04:15"));
    await sim.addGuest("200", {
      on: "pve2",
      kind: "ct",
      disks: [],
      config: "rootfs: local:200/vm-200-disk-0.raw,size=1G\n",
    });
    await sim.applySettings();
    expect(jobsIn(sim)["tailmox-backups"]).toMatchObject({ vmid: "100,200", schedule: "04:15" });
    expect(promisesIn(sim)).toMatchObject([
      { guest: "100", to: "pve2", schedule: "04:15" },
      { guest: "200", to: "pve1" },
    ]);
    editConfig(pve1, "100", { tags: "tailmox-no-backup" });
    pve1.write("/etc/pve/nodes/pve2/lxc/200.conf", undefined);
    await sim.applySettings();
    expect([pve1.read(JOBS)?.trimEnd(), promisesIn(sim)]).toEqual([mine.trimEnd(), []]);
  }));

test.each([
  ["pve1", "pve2"],
  ["pve2", "pve1"],
])("the job keeps the owner's schedule when its only guest moves from %s to %s", (from, to) =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, { guests: {} });
    const [pve1, pathOn] = [sim.node("pve1"), (node: string) => `/etc/pve/nodes/${node}/lxc/200.conf`];
    const config = "rootfs: local:200/vm-200-disk-0.raw,size=1G\n";
    await sim.addGuest("200", { on: from, kind: "ct", disks: [], config });
    await switchCopies(sim, "on");
    pve1.write(JOBS, pve1.read(JOBS)?.replace("01:30", "04:15"));
    pve1.write(pathOn(from), undefined);
    pve1.write(pathOn(to), config);
    await sim.applySettings();
    expect(jobsIn(sim)["tailmox-backups"]).toMatchObject({ vmid: "200", schedule: "04:15" });
    expect(promisesIn(sim)).toMatchObject([{ from: to, to: from }]);
  }),
);

test("when everything matches, the timer writes nothing", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim);
    await switchCopies(sim, "on");
    await passNight(sim);
    await sim.applySettings();
    sim.log.length = 0;
    await copyNow(sim);
    expect(sim.logged(/backup|jobs\.cfg|change-pve|attempts/)).toEqual([]);
  }));

test("the archives of the owner's job at home are copied, and neither they nor the job change", () =>
  simulate(PAIR, async (sim) => {
    ownersJobsRun.add(sim);
    await loadPair(sim, { storages: LOCAL + thinOn("pve2") + NAS });
    const pve1 = sim.node("pve1");
    pve1.write(JOBS, ownersJob("nas"));
    await setUpBackups(sim);
    expect(said(sim)).toContain("compresses with zstd, so most of each archive is sent every time");
    await passNight(sim);
    const saved = sim.write("100");
    await passNight(sim);
    expect([pve1.read(JOBS), pve1.find("/mnt/pve/nas/dump").length]).toEqual([ownersJob("nas"), 2]);
    expect([copiesOn(sim, "pve1"), lastWritesOn(sim, "pve2").slice(-1)]).toEqual([[], saved]);
    sim.devices.splice(0);
    expect(await problemsIn(sim)).toMatchObject([{ what: "the backups in nas cannot be listed on pve1" }]);
  }));

test.each([
  ["writes to another site", "parents", "", []],
  ["writes to a backup server at home", "home", "", ["100"]],
  ["is disabled", "parents", "\tenabled 0\n", ["100"]],
  ["runs only on another node", "parents", "\tnode pve2\n", ["100"]],
])("if the owner's job %s, these guests need tailmox's job", (_, site, more, guests) =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim);
    addBackupStorage(sim, "pbs");
    await setServer(sim, "vault", site);
    sim.node("pve1").write(JOBS, ownersJob("vault", more));
    await switchCopies(sim, "on");
    expect<unknown>(jobsIn(sim)["tailmox-backups"]?.vmid?.split(",") ?? []).toEqual(guests);
  }),
);

test.each([
  ["Enter", true],
  ["--yes", false],
])("%s never lets a backup stop or freeze a container that is using FUSE", (_, hasTerminal) =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, FUSE);
    useFuse(sim);
    await setUpBackups(sim, hasTerminal ? { guide: owner(sim) } : {});
    expect(said(sim)).toContain("!! FUSE is in use in guest 101");
    expect(sim.logged(/vzdump 101/)).toEqual([]);
    await passNight(sim);
    expect([...new Set(sim.logged(/in the mode/))]).toEqual(["pve1: vzdump 100 in the mode suspend"]);
    expect(await problemsIn(sim)).toMatchObject([
      { id: "backup-needs-stop", level: "danger", guests: ["101"] },
    ]);
    editConfig(sim.node("pve1"), "101", { tags: "tailmox-backup-stop" });
    expect(await problemsIn(sim)).toEqual([]);
  }),
);

test("a container that only allows FUSE is backed up while it runs, and nobody is asked for a shutdown", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, FUSE);
    await setUpBackups(sim, { guide: owner(sim, [/Which may be shut down/, "+101"]) });
    expect(said(sim)).toContain("FUSE is allowed in guest 101");
    await passNight(sim);
    expect([...new Set(sim.logged(/101 in the mode/))]).toEqual(["pve1: vzdump 101 in the mode suspend"]);
    expect(copiesOn(sim, "pve2", "101")).not.toEqual([]);
    expect(await problemsIn(sim)).toEqual([]);
  }));

test("a container that begins to use FUSE during its backup is not frozen, and keeps its archive", () =>
  simulate(PAIR, async (sim) => {
    const home = sim.node("pve1");
    await loadPair(sim, { guests: { 101: FUSE.guests[101] } });
    await switchCopies(sim, "on");
    await passNight(sim);
    const before = copiesOn(sim, "pve1");
    runJobNow(home, "tailmox-backups");
    // The hook protects the archive when it has admitted the backup.
    while (!home.has(`${ARCHIVES_PATH}/${before[0]}.protected`)) await sim.wait(100);
    const users = useFuse(sim);
    await untilIdle(sim);
    expect([copiesOn(sim, "pve1"), sim.runningOn("101")]).toEqual([before, ["pve1"]]);
    expect(await problemsIn(sim)).toMatchObject([{ id: "backup-needs-stop" }]);
    users.clear();
    await passNight(sim);
    expect([copiesOn(sim, "pve2").length, await problemsIn(sim)]).toEqual([2, []]);
  }));

test("a container is not frozen if it is not known whether it is using FUSE", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, FUSE);
    await switchCopies(sim, "on");
    failing(sim, /find-fuse-server/);
    await backUpNow(sim);
    expect(sim.logged(/in the mode/)).toEqual(["pve1: vzdump 100 in the mode suspend"]);
    expect(promisesIn(sim)[1]?.obstacle?.code).toBe("failed");
  }));

test("with the owner's yes, a container that is using FUSE is stopped for its backup, until the tag is removed", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, FUSE);
    useFuse(sim);
    await setUpBackups(sim, { guide: owner(sim, [/Which may be shut down/, "+101"]) });
    expect(said(sim)).toContain("!! The backup shuts down guest 101 every night");
    expect(sim.node("pve1").read("/etc/pve/nodes/pve1/lxc/101.conf")).toContain(
      "tags: mine;tailmox-backup-stop\n",
    );
    await passNight(sim);
    expect([copiesOn(sim, "pve2", "101").length, sim.runningOn("101")]).toEqual([1, ["pve1"]]);
    // The job starts before the timer has noticed.
    editConfig(sim.node("pve1"), "101", { tags: "mine" });
    await backUpNow(sim, "tailmox-backups-stop");
    expect(sim.logged(/101 in the mode/)).toEqual(["pve1: vzdump 101 in the mode stop"]);
  }));

test("a container that has got FUSE since the job was written is not frozen, and one that is off is backed up", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, { guests: { 100: container("100", 4), 101: container("101", 4) } });
    await switchCopies(sim, "on");
    editConfig(sim.node("pve1"), "100", { features: "fuse=1" });
    useFuse(sim, "100");
    sim.node("pve1").running.delete("101");
    await backUpNow(sim);
    expect(sim.logged(/in the mode/)).toEqual(["pve1: vzdump 101 in the mode stop"]);
  }));

test.each([
  [JOBS, "vzdump: tailmox-backups\n\tschedule 03:00\n\tvmid 999\n\tstorage local\n"],
  [STORAGES, `${LOCAL}dir: tailmox-backups\n\tpath /mnt/mine\n\tcontent backup\n`],
])("an entry of the owner with tailmox's ID stays as it is in %s", (path, text) =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim);
    sim.node("pve1").write(path, text);
    await switchCopies(sim, "on");
    expect((await problemsIn(sim))[0]?.what).toContain("is not tailmox's");
    expect([sim.node("pve1").read(path), promisesIn(sim)]).toEqual([text, []]);
  }),
);

test("the stage ends well wherever it is killed", async () => {
  const kills = await killAtEachChange(PAIR, async (sim, interrupted) => {
    await loadPair(sim, { ...FUSE, away: { local: [10, 4], "local-lvm": [794] } });
    useFuse(sim);
    const guide = owner(sim, [/Which may be shut down/, "+101"]);
    await interrupted("pve2", setupWork(sim, { ...ONLY_BACKUPS, guide }));
    await setUpBackups(sim, { guide });
    await sim.applySettings();
    await sim.wait(60_000);
    await passNight(sim);
    for (const id of ["100", "101"]) expect(copiesOn(sim, "pve2", id)).not.toEqual([]);
  });
  expect(kills).toBeGreaterThan(5);
});

async function withCopies(sim: Simulator): Promise<void> {
  addKeysAndNames(sim);
  await loadPair(sim);
  await switchCopies(sim, "on");
  await passNight(sim);
  sim.node("pve2").write(`${INCOMING_PATH}/100/lock`, "");
  sim.output.length = 0;
}

function expectEnded(sim: Simulator, ...nodes: readonly string[]): void {
  for (const name of nodes)
    expect([name, jobsIn(sim, name), sim.node(name).find(INCOMING_PATH)]).toEqual([name, {}, []]);
  expect([copiesOn(sim, "pve1").length, copiesOn(sim, "pve2").length]).toEqual([1, 1]);
}

test("switching it off ends the job, and keeps the archives", () =>
  simulate(PAIR, async (sim) => {
    await withCopies(sim);
    await switchCopies(sim, "off");
    expectEnded(sim, "pve1", "pve2");
    expect([promisesIn(sim), sim.node("pve1").read(BACKUP_HOOK)]).toEqual([[], undefined]);
    expect(said(sim)).toContain("The archives stay");
  }));

test("the package's removal ends this node's part of the job", () =>
  simulate(PAIR, async (sim) => {
    await withCopies(sim);
    await sim.run("pve1", withdrawHere, { isService: true });
    await sim.applySettings("pve2");
    expectEnded(sim, "pve1", "pve2");
  }));

test.each([
  ["pve1", "The last backups of guest 100 stay in the storage tailmox-backups on pve2"],
  ["pve2", "The backups of guest 100 are no longer copied to pve2"],
])("if %s leaves, the job ends on both hosts, and the archives stay", (name, warning) =>
  simulate({ ...PAIR, qdevice: false }, async (sim) => {
    await withCopies(sim);
    await sim.run(name, (cluster, ui) => leaveCluster(cluster, { ...OPTIONS, acceptRisks: [] }, ui));
    await sim.applySettings();
    expectEnded(sim, "pve1", "pve2");
    expect([sim.node(name).read(BACKUP_HOOK), said(sim)]).toEqual([
      undefined,
      expect.stringContaining(warning),
    ]);
  }),
);

test("after the removal of the node with the copies, they go to another one", () =>
  simulate(
    {
      ...PAIR,
      nodes: 3,
      qdevice: false,
      namedSites: { home: ["pve1"], parents: ["pve2"], office: ["pve3"] },
    },
    async (sim) => {
      await withCopies(sim);
      await sim.crash("pve2");
      await sim.run("pve1", (cluster, ui) =>
        removeFromCluster(cluster, { ...OPTIONS, acceptRisks: [], node: "pve2", plane: undefined }, ui),
      );
      expect(said(sim)).toContain("no longer copied to pve2");
      await copyNow(sim);
      expect([promisesIn(sim)[0]?.to, copiesOn(sim, "pve3")]).toEqual(["pve3", copiesOn(sim, "pve1")]);
    },
  ));
