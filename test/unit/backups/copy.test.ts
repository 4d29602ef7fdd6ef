/** The copy to the other site, through failures and beside other transfers. */

import { expect, test } from "bun:test";
import { findWaiting } from "../../../src/backups/waiting.ts";
import { copyBackups } from "../../../src/services/backup-copies.ts";
import {
  ARCHIVES_PATH,
  BACKUP_COPIES_STATE,
  COPIES_UNIT,
  INCOMING_PATH,
} from "../../../src/state/records/backup-copies.ts";
import { rateOf } from "../../../src/storage/admission/decide.ts";
import type { ArchiveFile } from "../../sim/archives.ts";
import { failEachCommand } from "../../sim/fail-each.ts";
import { readLarge, writeLarge } from "../../sim/large-files.ts";
import { damagedCopies, rsyncTraffic } from "../../sim/programs/archive-copies.ts";
import { runJobNow } from "../../sim/programs/archive-jobs.ts";
import { editConfig } from "../../sim/programs/guest-tasks.ts";
import { moveConfig } from "../../sim/programs/guests.ts";
import { connectTo, playHostNetworks } from "../../sim/programs/host-networks.ts";
import { isActive } from "../../sim/programs/systemd.ts";
import { killAtEachChange, type Simulator, simulate } from "../../sim/simulator.ts";
import { limitUplinks, ratesOf } from "../../sim/uplink.ts";
import { largeWrite, siteOf } from "../../sim/world.ts";
import { bootHome, cutPower, failOverAll } from "../failover/from-backup/two-homes.ts";
import { before, failing } from "../failover/on-simulator.ts";
import { mark } from "../health/changed-hosts/homes.ts";
import { passNight } from "../setup/home-story.ts";
import {
  backUpNow,
  container,
  copiesOn,
  copyNow,
  GIB,
  jobsIn,
  lastWritesOn,
  loadPair,
  PAIR,
  type Pair,
  problemsIn,
  promisesIn,
  switchCopies,
} from "./pair.ts";

function writeLots(sim: Simulator, bytes: number, id = "100"): string {
  const write = largeWrite(`data ${sim.nextSerial()}`, bytes);
  for (const disk of sim.node("pve1").running.get(id) ?? []) disk.data = [...disk.data, write];
  return write;
}

/** pve2 has last night's archive, and tonight's has 1 GiB more. Returns the last write in each. */
async function secondNight(sim: Simulator, pair?: Pair): Promise<[string, string]> {
  await loadPair(sim, pair);
  await switchCopies(sim, "on");
  const [first = ""] = sim.write("100");
  await passNight(sim);
  const second = writeLots(sim, GIB);
  await backUpNow(sim);
  sim.clock.leap(10);
  rsyncTraffic.delete(sim);
  return [first, second];
}

function expectCopied(sim: Simulator, write: string): void {
  expect([lastWritesOn(sim, "pve2").at(-1), sim.node("pve2").find(INCOMING_PATH)]).toEqual([write, []]);
  expect(promisesIn(sim)[0]).toMatchObject({ last: { archive: copiesOn(sim, "pve2", "100").at(-1) } });
  expect(promisesIn(sim)[0]?.obstacle).toBeUndefined();
}

test("the owner is told to remove a lock that a backup has left, which makes every later one fail", () =>
  simulate(PAIR, async (sim) => {
    await secondNight(sim);
    editConfig(sim.node("pve1"), "100", { lock: "backup" });
    expect(await problemsIn(sim)).toMatchObject([
      { id: "backup-copy-failed", level: "danger", guest: "100", fix: "on pve1: pct unlock 100" },
    ]);
    editConfig(sim.node("pve1"), "100", { lock: undefined });
    runJobNow(sim.node("pve1"), "tailmox-backups");
    await sim.wait(4_000);
    expect(sim.node("pve1").read("/etc/pve/nodes/pve1/lxc/100.conf")).toContain("lock: backup");
    expect(await problemsIn(sim)).toEqual([]);
  }));

test("a node that has returned at another location gets no copy until the owner confirms its move", () =>
  simulate(PAIR, async (sim) => {
    playHostNetworks(sim);
    const [first, second] = await secondNight(sim);
    sim.node("pve2").sync();
    await sim.crash("pve2");
    connectTo(sim.node("pve2"), siteOf(7, "192.168.2"));
    await sim.boot("pve2");
    await copyNow(sim);
    expect([lastWritesOn(sim, "pve2"), sim.node("pve2").find(INCOMING_PATH)]).toEqual([[first], []]);
    await sim.run("pve1", mark("back", "pve2"));
    await copyNow(sim);
    expectCopied(sim, second);
  }));

test("only the difference is sent", () =>
  simulate(PAIR, async (sim) => {
    const [, second] = await secondNight(sim);
    await copyNow(sim);
    expectCopied(sim, second);
    expect(rsyncTraffic.get(sim)).toBe(GIB);
  }));

test("wherever the service is killed, pve2 has a complete archive, and the copy resumes", async () => {
  const kills = await killAtEachChange(PAIR, async (sim, interrupted) => {
    const writes = await secondNight(sim);
    await interrupted("pve1", copyBackups);
    expect([[writes[0]], writes]).toContainEqual<unknown>(lastWritesOn(sim, "pve2"));
    await copyNow(sim);
    expectCopied(sim, writes[1]);
    expect(rsyncTraffic.get(sim)).toBeLessThanOrEqual(1.25 * GIB);
  });
  expect(kills).toBeGreaterThan(10);
});

test("any command of the copy may fail", () =>
  failEachCommand(
    PAIR,
    async (sim, disturbed) => {
      const [, second] = await secondNight(sim);
      await disturbed(() => sim.run("pve1", copyBackups, { isService: true }));
      expect(lastWritesOn(sim, "pve2")).not.toBeEmpty();
      await copyNow(sim);
      expectCopied(sim, second);
    },
    { always: /list-archives|pvesm free|receive-archive|change-pve/ },
  ));

test.each(["pve1", "pve2"])(
  "a power cut of %s in the middle keeps the previous copy and the progress",
  (name) =>
    simulate(PAIR, async (sim) => {
      const [first, second] = await secondNight(sim);
      await sim.applySettings();
      while ((rsyncTraffic.get(sim) ?? 0) < GIB / 2) await sim.wait(1_000);
      await sim.wait(1_000);
      await sim.crash(name);
      await sim.wait(60_000);
      expect(lastWritesOn(sim, "pve2")).toEqual([first]);
      await sim.boot(name);
      await copyNow(sim);
      expectCopied(sim, second);
      expect(rsyncTraffic.get(sim)).toBeLessThanOrEqual(1.25 * GIB);
    }),
);

test("what a power cut leaves of a backup is never copied, and is deleted before the next one", () =>
  simulate(PAIR, async (sim) => {
    const [, second] = await secondNight(sim);
    const pve1 = sim.node("pve1");
    runJobNow(pve1, "tailmox-backups");
    await sim.wait(20_000);
    await sim.crash("pve1");
    await bootHome(sim);
    // Proxmox removes this lock when it starts the guests.
    editConfig(pve1, "100", { lock: undefined });
    const unfinished = () => pve1.list(ARCHIVES_PATH).filter((name) => /\.(?:dat|tmp|protected)$/.test(name));
    expect(unfinished()).toHaveLength(4);
    await copyNow(sim);
    expectCopied(sim, second);
    await backUpNow(sim);
    expect(unfinished()).toEqual([]);
  }));

test("a node that has been off for weeks gets only the newest archive, without an error meanwhile", () =>
  simulate(PAIR, async (sim) => {
    await secondNight(sim);
    await sim.crash("pve2");
    for (let night = 0; night < 21; night++) await passNight(sim);
    const newest = writeLots(sim, GIB);
    await passNight(sim);
    expect([lastWritesOn(sim, "pve1").at(-1), await problemsIn(sim)]).toEqual([newest, []]);
    await sim.boot("pve2");
    await copyNow(sim);
    expectCopied(sim, newest);
    expect(rsyncTraffic.get(sim)).toBe(2 * GIB);
  }));

test("a damaged copy never replaces the previous one, and is reported if that goes on", () =>
  simulate(PAIR, async (sim) => {
    const [first, second] = await secondNight(sim);
    damagedCopies.add(sim);
    await copyNow(sim);
    expect(await problemsIn(sim)).toEqual([]);
    for (let round = 0; round < 4; round++) await copyNow(sim);
    expect(lastWritesOn(sim, "pve2")).toEqual([first]);
    expect(await problemsIn(sim)).toMatchObject([
      { id: "backup-copy-failed", guest: "100", why: expect.stringContaining("differs") },
    ]);
    damagedCopies.delete(sim);
    await copyNow(sim);
    expectCopied(sim, second);
  }));

const runService = (sim: Simulator) => sim.run("pve1", copyBackups, { isService: true });

/** A copy begins, and fails before it has sent anything. */
async function interruptCopy(sim: Simulator): Promise<void> {
  const repair = failing(sim, /receive-archive\.sh prepare/);
  await runService(sim);
  repair();
}

/** Puts the newest archive of pve1 on a node, with another name or content. */
function placeArchive(sim: Simulator, node: string, change: Partial<ArchiveFile>, name?: string): void {
  const own = copiesOn(sim, "pve1").at(-1);
  const file = readLarge<ArchiveFile>(sim.node("pve1"), `${ARCHIVES_PATH}/${own}`);
  writeLarge<ArchiveFile>(sim.node(node), `${ARCHIVES_PATH}/${name ?? own}`, file && { ...file, ...change });
}

test("nothing is copied until /etc/pve is known to be current, nor for a guest that has left", () =>
  simulate(PAIR, async (sim) => {
    const [first] = await secondNight(sim);
    const repair = failing(sim, /^pve1: touch -c \/etc\/pve/);
    await runService(sim);
    repair();
    moveConfig(sim.node("pve2"), "100", "pve2");
    await runService(sim);
    expect(lastWritesOn(sim, "pve2")).toEqual([first]);
  }));

test("a copy stops when its promise ends", () =>
  simulate(PAIR, async (sim) => {
    const [first] = await secondNight(sim);
    before(sim, /send-archive/, () => sim.node("pve1").write(BACKUP_COPIES_STATE.path, undefined));
    await runService(sim);
    expect(lastWritesOn(sim, "pve2")).toEqual([first]);
  }));

test("the previous copy stays if the new one is gone again", () =>
  simulate(PAIR, async (sim) => {
    const [first] = await secondNight(sim);
    sim.interceptors.push((line) => (line.includes("receive-archive.sh publish") ? {} : undefined));
    await runService(sim);
    expect([lastWritesOn(sim, "pve2"), promisesIn(sim)[0]?.obstacle?.code]).toEqual([[first], "failed"]);
  }));

test("a file that has only the archive's name is replaced", () =>
  simulate(PAIR, async (sim) => {
    const [, second] = await secondNight(sim);
    placeArchive(sim, "pve2", { bytes: 1_000, disks: [] });
    await runService(sim);
    expectCopied(sim, second);
  }));

test("a first copy is sent although the other node has an archive from a wrong clock", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim);
    await switchCopies(sim, "on");
    await backUpNow(sim);
    placeArchive(sim, "pve2", {}, "vzdump-lxc-100-2099_01_01-01_30_00.tar.gz");
    await runService(sim);
    expect(copiesOn(sim, "pve2")).toHaveLength(2);
  }));

test("an interrupted copy goes on with its own archive as long as that exists", () =>
  simulate(PAIR, async (sim) => {
    await secondNight(sim);
    await interruptCopy(sim);
    await backUpNow(sim);
    const { waiting } = await sim.run("pve1", (cluster) => findWaiting(cluster, "pve1"));
    expect(waiting).toMatchObject([{ archive: { name: copiesOn(sim, "pve1").at(-2) } }]);
  }));

test("an archive that a power failure has cut off is not copied, even after an interrupted copy, and the next one is", () =>
  simulate(PAIR, async (sim) => {
    const writes = await secondNight(sim);
    await interruptCopy(sim);
    sim.write("100");
    await backUpNow(sim);
    placeArchive(sim, "pve1", { isCutOff: true });
    for (let run = 0; run < 2; run++) await copyNow(sim);
    expect(lastWritesOn(sim, "pve2")).toEqual(writes);
    expect(sim.log.join()).toContain("cannot be read to its end");
    const [third = ""] = sim.write("100");
    await backUpNow(sim);
    await copyNow(sim);
    expectCopied(sim, third);
  }));

test("a copy that the owner has protected stays", () =>
  simulate(PAIR, async (sim) => {
    const writes = await secondNight(sim);
    sim.node("pve2").write(`${ARCHIVES_PATH}/${copiesOn(sim, "pve2")[0]}.protected`, "");
    for (let night = 0; night < 9; night++) await passNight(sim);
    expect([lastWritesOn(sim, "pve2")[0], promisesIn(sim)[0]?.obstacle]).toEqual([writes[0], undefined]);
  }));

test("archives that the owner has made in tailmox's storage stay on both nodes, and the nightly ones do not", () =>
  simulate(PAIR, async (sim) => {
    await secondNight(sim);
    const base = `${ARCHIVES_PATH}/vzdump-lxc-100-2020_01_01-12_00_00`;
    for (const node of sim.nodes) {
      writeLarge(node, `${base}.tar.zst`, { bytes: 1_000 });
      node.write(`${base}.log`, "INFO: Finished Backup of VM 100\n");
    }
    for (let night = 0; night < 9; night++) await passNight(sim);
    for (const node of sim.nodes) {
      expect(copiesOn(sim, node.name)).toEqual([
        expect.stringContaining("2020"),
        expect.any(String),
        expect.any(String),
        promisesIn(sim)[0]?.last?.archive ?? "",
      ]);
      expect(node.has(`${base}.tar.zst.protected`)).toBe(false);
    }
  }));

test("after a failover, the backups go the other way, and the failed node sends no old one", () =>
  simulate(PAIR, async (sim) => {
    await secondNight(sim);
    await cutPower(sim);
    await sim.run("pve2", failOverAll);
    await sim.applySettings();
    const away = sim.write("100");
    await passNight(sim);
    expect(jobsIn(sim, "pve2")["tailmox-backups"]?.vmid).toBe("100");
    await bootHome(sim);
    await copyNow(sim);
    for (const { name } of sim.nodes) expect(lastWritesOn(sim, name).slice(-1)).toEqual(away);
  }));

async function slowFirstCopy(sim: Simulator, guests: Pair["guests"], mbit: number): Promise<void> {
  await loadPair(sim, { guests });
  await switchCopies(sim, "on");
  await backUpNow(sim);
  limitUplinks(sim, mbit);
  await sim.applySettings();
}

test("without traffic shaping a copy takes half of the link, and it stops when the setting is switched off", () =>
  simulate(PAIR, async (sim) => {
    await slowFirstCopy(sim, { 100: container("100", 10) }, 10);
    await sim.wait(10_000);
    const startMs = sim.clock.monotonic();
    await sim.wait(60_000);
    for (const mbit of ratesOf(sim.node("pve1"), startMs, 20)) expect(mbit).toBeWithin(4.5, 5.1);
    await switchCopies(sim, "off");
    await sim.wait(30_000);
    await sim.applySettings();
    expect([isActive(sim.node("pve1"), COPIES_UNIT), sim.node("pve2").find(INCOMING_PATH)]).toEqual([
      false,
      [],
    ]);
  }));

test("a long first copy lets a smaller archive pass, and then goes on", () =>
  simulate(PAIR, async (sim) => {
    await slowFirstCopy(sim, { 100: container("100", 6), 101: container("101", 0.05) }, 10);
    await sim.wait(5 * 60_000);
    const newer = sim.write("101");
    await backUpNow(sim);
    while (lastWritesOn(sim, "pve2", "101").at(-1) !== newer[0]) await sim.wait(10_000);
    expect(copiesOn(sim, "pve2", "100")).toEqual([]);
    await sim.wait(30_000);
    expect(isActive(sim.node("pve1"), COPIES_UNIT)).toBe(true);
  }));

test("a replica's sync goes before a backup, however large it is, and a backup before restore points", () => {
  const link = { limitMbit: 20, proxmoxMbit: 0, linkMbit: undefined };
  const [sync, backup, point] = (["current", "backup", "history"] as const).map((kind, index) => ({
    id: kind,
    guest: kind,
    to: "pve2",
    kind,
    leftBytes: 1e9 / 10 ** index,
  }));
  if (!sync || !backup || !point) throw new Error("a demand is missing");
  expect([rateOf(sync, [backup], link), rateOf(backup, [sync], link)]).toEqual([16, 4]);
  expect(rateOf(backup, [point], link)).toBeGreaterThan(19);
});
