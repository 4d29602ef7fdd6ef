/** An old backup is no protection, whatever has ended the newer ones, and every view says so. */

import { expect, test } from "bun:test";
import { ARCHIVES_PATH } from "../../../src/state/records/backup-copies.ts";
import { runAdvice } from "../../sim/advice.ts";
import { Routine } from "../../sim/days.ts";
import { removeLarge } from "../../sim/large-files.ts";
import { ownersJobsRun } from "../../sim/programs/archive-jobs.ts";
import { addBackupStorage, backUp } from "../../sim/programs/backups.ts";
import { fuseUsers } from "../../sim/programs/guest-processes.ts";
import { editConfig } from "../../sim/programs/guest-tasks.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import {
  backUpNow,
  container,
  copiesOn,
  copyNow,
  jobsIn,
  LOCAL,
  loadPair,
  ONLY_BACKUPS,
  PAIR,
  setUpBackups,
  switchCopies,
  thinOn,
} from "../backups/pair.ts";
import { setServer } from "../failover/from-backup/two-homes.ts";
import { untilSynced } from "../replication/simulated.ts";
import { passNight } from "../setup/home-story.ts";
import { runSetup } from "../setup/simulated.ts";
import { dashboardOn, statusOn } from "./figures/stories.ts";

const JOBS = "/etc/pve/jobs.cfg";
const FUSE = { guests: { 100: container("100", 4, "features: fuse=1\ntags: tailmox-backup-stop\n") } };
const weeklyJob = (storage: string) => `vzdump: own\n\tschedule sun 01:00\n\tall 1\n\tstorage ${storage}\n`;

async function viewsOf(sim: Simulator): Promise<{ state: string | undefined; findings: unknown }> {
  const [status, page] = [await statusOn(sim, "pve2"), await dashboardOn(sim, "pve2")];
  const [state] = page.guests?.map((one) => one.state) ?? [];
  expect(/1 of 1 guest is protected|The guest is protected/.test(status.text)).toBe(state === "protected");
  const findings = status.cluster?.findings.filter(
    ({ id, level }) => id.startsWith("backup") && level === "danger",
  );
  return { state, findings: findings?.map(({ id }) => id) };
}

const PROTECTED = { state: "protected", findings: [] };

async function passHours(sim: Simulator, hours: number): Promise<void> {
  sim.clock.leap(hours * 60);
  await sim.applySettings();
}

async function withNightlyCopy(sim: Simulator): Promise<void> {
  await loadPair(sim, FUSE);
  sim.node("pve1").remember(fuseUsers).add("100");
  await switchCopies(sim, "on");
  await passNight(sim);
  await sim.applySettings();
  expect(await viewsOf(sim)).toEqual(PROTECTED);
}

test("a container that has lost the tag for its shutdown raises an alert, until the tag is back", () =>
  simulate(PAIR, async (sim) => {
    await withNightlyCopy(sim);
    editConfig(sim.node("pve1"), "100", { tags: undefined });
    await sim.applySettings();
    const routine = new Routine(sim, 360);
    await routine.passDays(2.5);
    expect(await viewsOf(sim)).toEqual({ state: "behind", findings: ["backup-needs-stop"] });
    const alerts = routine.monitors.sent.filter(({ kind }) => kind === "alert");
    expect(alerts.map(({ title, text }) => `${title} ${text}`)).toEqual([
      expect.stringMatching(/FUSE was in use.*tailmox-backup-stop/s),
    ]);
    // The tag alone does not make the old backup count.
    editConfig(sim.node("pve1"), "100", { tags: "tailmox-backup-stop" });
    await sim.applySettings();
    expect((await viewsOf(sim)).state).not.toBe("protected");
    await passNight(sim);
    await sim.applySettings();
    expect(await viewsOf(sim)).toEqual(PROTECTED);
  }));

test("a container that is given FUSE keeps its backups, and raises an alert when it uses FUSE at night", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim);
    await switchCopies(sim, "on");
    await passNight(sim);
    editConfig(sim.node("pve1"), "100", { features: "fuse=1" });
    await passNight(sim);
    await sim.applySettings();
    expect(await viewsOf(sim)).toEqual(PROTECTED);
    sim.node("pve1").remember(fuseUsers).add("100");
    await passNight(sim);
    expect(await viewsOf(sim)).toEqual({ state: "protected", findings: ["backup-needs-stop"] });
  }));

test("the backups count after the disk of a replicated guest has moved into a directory", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, {
      storages: LOCAL + thinOn("pve1,pve2"),
      guests: { 100: "name: house\nmemory: 512\nonboot: 1\nscsi0: local-lvm:vm-100-disk-0,size=6G\n" },
    });
    await runSetup(sim, { skip: ONLY_BACKUPS.skip.filter((id) => id !== "replication") });
    await untilSynced(sim);
    await runAdvice(sim, "on pve1: qm disk move 100 scsi0 local --delete 1");
    await sim.applySettings();
    await passNight(sim);
    await sim.applySettings();
    expect(copiesOn(sim, "pve2")).toHaveLength(1);
    expect(await viewsOf(sim)).toEqual(PROTECTED);
  }));

const disableJob = (sim: Simulator) =>
  sim.node("pve1").write(JOBS, sim.node("pve1").read(JOBS)?.replace("\tschedule", "\tenabled 0\n\tschedule"));

test.each<[string, (sim: Simulator) => unknown, string[]]>([
  ["its job is disabled", disableJob, ["backup-copy-late"]],
  ["the owner switches the copies off", (sim) => switchCopies(sim, "off"), []],
  [
    "the owner leaves it out",
    (sim) => editConfig(sim.node("pve1"), "100", { tags: "tailmox-no-backup" }),
    [],
  ],
])("a guest is out of date two days after %s", (_, end, findings) =>
  simulate(PAIR, async (sim) => {
    await withNightlyCopy(sim);
    await end(sim);
    await passHours(sim, 48);
    expect(await viewsOf(sim)).toEqual({ state: "behind", findings });
  }),
);

test("a first copy that is deleted is missed the next day", () =>
  simulate(PAIR, async (sim) => {
    await withNightlyCopy(sim);
    disableJob(sim);
    for (const name of copiesOn(sim, "pve2")) removeLarge(sim.node("pve2"), `${ARCHIVES_PATH}/${name}`);
    await passHours(sim, 24);
    expect(await viewsOf(sim)).toEqual({ state: "unprotected", findings: ["backup-copy-late"] });
  }));

test.each([
  ["has been deleted", ""],
  ["is weekly", weeklyJob("vault")],
  ["fails", weeklyJob("vault").replace("sun ", "")],
])("a backup of the owner's offsite job that %s protects for less than three days", (_, job) =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim);
    addBackupStorage(sim, "pbs");
    await setServer(sim, "vault", "parents");
    sim.node("pve1").write(JOBS, job);
    backUp(sim, "100");
    await passHours(sim, 60);
    expect(await viewsOf(sim)).toEqual(PROTECTED);
    await passHours(sim, 12);
    expect(await viewsOf(sim)).toEqual({ state: "behind", findings: ["backup-late"] });
    expect(await setUpBackups(sim, { dryRun: true })).toBe("missing");
  }),
);

test("a job that has never made an archive is reported once it has failed", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim);
    sim.node("pve1").write(JOBS, weeklyJob("local"));
    await sim.applySettings();
    expect((await viewsOf(sim)).findings).toEqual([]);
    sim
      .node("pve1")
      .write("/var/log/vzdump/lxc-100.log", "2026-01-05 01:00:00 ERROR: Backup of VM 100 failed - full\n");
    await sim.applySettings();
    expect((await viewsOf(sim)).findings).toEqual(["backup-late"]);
  }));

test("a guest whose owner's job is weekly gets a nightly backup too", () =>
  simulate(PAIR, async (sim) => {
    ownersJobsRun.add(sim);
    await loadPair(sim);
    sim.node("pve1").write(JOBS, weeklyJob("local"));
    await setUpBackups(sim);
    expect(sim.output.join("\n")).toContain("It does not back up guest 100 every day, but at sun 01:00");
    expect(jobsIn(sim)["tailmox-backups"]?.vmid).toBe("100");
    for (const _ of [1, 2, 3]) await passNight(sim);
    await sim.applySettings();
    expect(await viewsOf(sim)).toEqual(PROTECTED);
  }));

test("the weekly archive of a container that may not be shut down is copied, and is soon out of date", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, { guests: { 100: container("100", 4, "features: fuse=1\n") } });
    sim.node("pve1").write(JOBS, `${weeklyJob("local")}\tmode stop\n`);
    await setUpBackups(sim);
    expect(sim.output.join("\n")).toContain("!! That job runs only at sun 01:00");
    await backUpNow(sim, "own");
    await copyNow(sim);
    await passHours(sim, 1);
    expect(await viewsOf(sim)).toEqual(PROTECTED);
    await passHours(sim, 48);
    expect(await viewsOf(sim)).toEqual({ state: "behind", findings: ["backup-copy-late"] });
  }));
