import { expect, test } from "bun:test";
import { basename } from "node:path/posix";
import { parseSections } from "../../../../src/pve/files/section-file.ts";
import { type ArchiveFile, archivesOn, folderOn } from "../../../sim/archives.ts";
import { untilIdle } from "../../../sim/days.ts";
import { writeLarge } from "../../../sim/large-files.ts";
import { runJobNow } from "../../../sim/programs/archive-jobs.ts";
import { contentOf } from "../../../sim/programs/backups.ts";
import type { Joins } from "../../../sim/programs/join.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { STORAGES } from "../../../sim/storage-config.ts";
import { before, codeOf, expectCluster, fail, prepareHosts, runUp, skipForecast } from "../up/simulated.ts";

/* pve2 joins pve1, whose job for all guests keeps one archive of container 100. */

const JOBS = "/etc/pve/jobs.cfg";
const join = (sim: Simulator, more = {}) => runUp(sim, "pve2", { join: "pve1", ...more });
const jobFor = (id: string, more = "") => `vzdump: ${id}\n\tschedule 02:00\n\tall 1\n${more}\n`;
const KEEP_ONE = "\tprune-backups keep-last=1\n";

const withHosts = (body: (sim: Simulator, joins: Joins) => Promise<void>) =>
  simulate({ nodes: 1, standalone: 1 }, async (sim) => {
    await addContainer(sim, "100", "pve1");
    sim.node("pve1").write(JOBS, jobFor("home", KEEP_ONE));
    skipForecast(sim);
    await body(sim, prepareHosts(sim));
  });

const addContainer = (sim: Simulator, id: string, on: string) =>
  sim.addGuest(id, {
    on,
    kind: "ct",
    running: false,
    config: `net9: hwaddr=BC:24:11:00:0${on.at(-1)}:${id.slice(1)}\n`,
  });

function addStorage(sim: Simulator, node: string, text: string): void {
  const others = (sim.node(node).read(STORAGES) ?? "").replace(/^dir: local\n(?:\t.*\n)*/m, "");
  sim.node(node).write(STORAGES, `${others}\n${text}\n`);
}

/** Gives guest `id` of the node `of` archives from these days of 2020, on each node of `on`. */
function addArchives(
  sim: Simulator,
  of: string,
  id: string,
  days: number[],
  { on = [of], storage = "local", as = id } = {},
) {
  const { disks, ...content } = contentOf(sim.node(of), id);
  return days.map((day) => {
    const name = `vzdump-lxc-${as}-2020_01_0${day}-02_00_00.tar`;
    const file = {
      ...content,
      id: as,
      seconds: Date.UTC(2020, 0, day) / 1000,
      bytes: 1000,
      disks: [...disks],
    };
    for (const node of on.map((one) => sim.node(one)))
      writeLarge<ArchiveFile>(node, `${folderOn(node, storage)}/${name}`, file);
    return name;
  });
}

async function runAllJobs(sim: Simulator): Promise<void> {
  for (const node of sim.nodes)
    for (const { id } of parseSections(node.read(JOBS) ?? "")) runJobNow(node, id);
  await untilIdle(sim);
}

/** Moves a stopped container, as a failover does. */
function move(sim: Simulator, id: string, from: string, to: string): void {
  const [source, target] = [sim.node(from), sim.node(to)];
  const config = source.read(`/etc/pve/nodes/${from}/lxc/${id}.conf`);
  for (const [name, volume] of source.volumes) if (name.includes(`-${id}-`)) target.volumes.set(name, volume);
  source.write(`/etc/pve/nodes/${from}/lxc/${id}.conf`, undefined);
  source.write(`/etc/pve/nodes/${to}/lxc/${id}.conf`, config);
}

const namesOn = (sim: Simulator, node: string, id: string, storage = "local") =>
  archivesOn(sim.node(node), storage, id).map((path) => basename(path));
const protectedOn = (sim: Simulator, node: string, storage = "local") =>
  archivesOn(sim.node(node), storage).flatMap((path) =>
    sim.node(node).has(`${path}.protected`) ? basename(path) : [],
  );
const planOf = (sim: Simulator) => sim.output.join(" ").replace(/\s+/g, " ");

test("each host's guests keep their own job and retention", () =>
  withHosts(async (sim) => {
    await addContainer(sim, "200", "pve2");
    sim.node("pve2").write(JOBS, jobFor("away", "\tprune-backups keep-last=5\n"));
    const old = addArchives(sim, "pve2", "200", [1, 2, 3, 4]);
    addArchives(sim, "pve1", "100", [1, 2]);
    await join(sim);
    await runAllJobs(sim);
    expect(namesOn(sim, "pve2", "200")).toEqual([...old, expect.any(String)]);
    expect(namesOn(sim, "pve1", "100")).toEqual([expect.not.stringContaining("2020")]);
    expect(sim.nodes.flatMap(({ name }) => protectedOn(sim, name))).toEqual([]);
  }));

test.each([
  ["keeps everything", "", 5],
  ["has a retention in /etc/vzdump.conf", "prune-backups: keep-last=3\n", 3],
])("the retention of the cluster's storage does not reach a host that %s", (_, defaults, kept) =>
  withHosts(async (sim) => {
    await addContainer(sim, "200", "pve2");
    const local = "dir: local\n\tpath /var/lib/vz\n\tcontent backup\n";
    addStorage(sim, "pve1", local + KEEP_ONE);
    addStorage(sim, "pve2", local);
    sim.node("pve1").write(JOBS, jobFor("home"));
    sim.node("pve2").write(JOBS, jobFor("away"));
    sim.node("pve2").write("/etc/vzdump.conf", defaults);
    addArchives(sim, "pve2", "200", [1, 2, 3, 4]);
    addArchives(sim, "pve1", "100", [1, 2]);
    await join(sim);
    expect(planOf(sim)).toContain('storage "local" keeps all backups that are made by hand');
    await runAllJobs(sim);
    expect([namesOn(sim, "pve1", "100").length, namesOn(sim, "pve2", "200").length]).toEqual([1, kept]);
  }),
);

test("a guest that moves does not prune the archives of a renumbered or a deleted guest with its VMID", () =>
  withHosts(async (sim) => {
    for (const id of ["100", "200"]) await addContainer(sim, id, "pve2");
    sim.node("pve2").write(JOBS, jobFor("away", KEEP_ONE));
    const renumbered = addArchives(sim, "pve2", "100", [1, 2]);
    const deleted = addArchives(sim, "pve1", "100", [1, 2], { as: "200" });
    addArchives(sim, "pve1", "100", [1], { as: "101" });
    await join(sim, { renumber: true });
    expect(planOf(sim)).toContain(
      '2 archives of the former guest 100 in "local" on pve2 are marked as protected',
    );
    expect([...sim.node("pve1").db.guests.keys()].sort()).toEqual(["100", "102", "200"]);
    move(sim, "100", "pve1", "pve2");
    move(sim, "200", "pve2", "pve1");
    await runAllJobs(sim);
    expect(namesOn(sim, "pve2", "100")).toEqual([...renumbered, expect.any(String)]);
    expect(namesOn(sim, "pve1", "200")).toEqual([...deleted, expect.any(String)]);
  }));

test("in a folder that both hosts use, only the renumbered guest's archives are protected", () =>
  withHosts(async (sim) => {
    await addContainer(sim, "100", "pve2");
    for (const { name } of sim.nodes) addStorage(sim, name, "dir: nas\n\tpath /mnt/nas\n\tcontent backup\n");
    sim.node("pve1").write(JOBS, jobFor("home", `\tstorage nas\n${KEEP_ONE}`));
    const common = { on: ["pve1", "pve2"], storage: "nas" };
    const renumbered = addArchives(sim, "pve2", "100", [2], common);
    addArchives(sim, "pve1", "100", [1, 3, 4], common);
    await join(sim, { renumber: true });
    expect(protectedOn(sim, "pve2", "nas")).toEqual(renumbered);
    expect(sim.node("pve1").read(JOBS)).toContain("\texclude 101\n");
  }));

test("a join that is rolled back leaves the jobs and the archives as they were, and the next one protects them", () =>
  withHosts(async (sim, joins) => {
    await addContainer(sim, "100", "pve2");
    const old = addArchives(sim, "pve2", "100", [1, 2]);
    joins.isCorosyncBlocked = true;
    expect(await codeOf(join(sim, { renumber: true }))).toMatch(/^E_JOIN/);
    expect([sim.node("pve1").read(JOBS), protectedOn(sim, "pve2")]).toEqual([jobFor("home", KEEP_ONE), []]);
    joins.isCorosyncBlocked = false;
    await join(sim);
    expect(protectedOn(sim, "pve2")).toEqual(old);
  }));

test("a run that ends between the join and the protection is finished by the next", () =>
  withHosts(async (sim) => {
    await addContainer(sim, "100", "pve2");
    const old = addArchives(sim, "pve2", "100", [1]);
    before(sim, /--protected/, () => {
      throw new Error("killed");
    });
    await expect(join(sim, { renumber: true })).rejects.toThrow();
    expect(protectedOn(sim, "pve2")).toEqual([]);
    await join(sim);
    expect(protectedOn(sim, "pve2")).toEqual(old);
    expectCluster(sim, "pve1", "pve2");
  }));

test.each([
  [/--protected/, "could not be marked as protected"],
  [/--content backup/, 'the archives in "local" on pve2 cannot be listed'],
])("the owner is told if %p fails", (command, expected) =>
  withHosts(async (sim) => {
    await addContainer(sim, "100", "pve2");
    addArchives(sim, "pve2", "100", [1]);
    fail(sim, command);
    await join(sim, { renumber: true });
    expect(planOf(sim)).toContain(expected);
  }),
);
