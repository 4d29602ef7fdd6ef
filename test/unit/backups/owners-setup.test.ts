/** How tailmox's backups get along with the owner's own jobs, defaults and nights. */

import { expect, test } from "bun:test";
import { untilIdle } from "../../sim/days.ts";
import { addBackupStorage, backUp } from "../../sim/programs/backups.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { setServer } from "../failover/from-backup/two-homes.ts";
import { statusOn } from "../health/figures/stories.ts";
import { passNight } from "../setup/home-story.ts";
import { owner } from "../setup/simulated.ts";
import {
  backUpNow,
  container,
  copiesOn,
  copyNow,
  jobsIn,
  loadPair,
  PAIR,
  problemsIn,
  promisesIn,
  setUpBackups,
  switchCopies,
} from "./pair.ts";

const JOBS = "/etc/pve/jobs.cfg";
const DEFAULTS = "/etc/vzdump.conf";
const VM = "name: house\nmemory: 512\nonboot: 1\nscsi0: local:101/vm-101-disk-0.raw,size=4G\n";
const said = (sim: Simulator) => sim.output.join(" ").replace(/\s+/g, " ");

test("the plan and an alert name the data that vzdump.conf excludes from a container's backup", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, { guests: { 100: container("100", 4), 101: VM } });
    const lines =
      '#exclude-path: /home\nexclude-path: /var/lib/docker /var/log/journal\nexclude-path: "/srv/my files"\n';
    sim.node("pve1").write(DEFAULTS, lines);
    await setUpBackups(sim);
    const lack =
      "backups of guest 100 lack /var/lib/docker and /srv/my files, which /etc/vzdump.conf on pve1";
    expect(said(sim)).toContain(lack);
    expect(await problemsIn(sim)).toMatchObject([
      { id: "backup-incomplete", level: "danger", what: expect.stringContaining(lack) },
    ]);
    sim.node("pve1").write(DEFAULTS, "exclude-path: /var/log/journal /var/cache\n");
    expect(await problemsIn(sim)).toEqual([]);
  }));

test("a container whose backup lacks such data is incomplete, and a VM beside it is protected", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, { guests: { 100: container("100", 4), 101: VM } });
    sim.node("pve1").write(DEFAULTS, "exclude-path: /var/lib/docker\n");
    await switchCopies(sim, "on");
    await backUpNow(sim);
    for (const _ of [1, 2]) await copyNow(sim);
    const { figures } = await statusOn(sim, "pve2");
    expect(figures?.guests).toMatchObject([
      { state: "partial", wouldStart: true, detail: expect.stringContaining("/var/lib/docker") },
      { state: "protected" },
    ]);
    expect(JSON.stringify(figures?.summary)).toContain(
      "would start without the files that its backups exclude",
    );
  }));

test("they also name what the owner's job excludes, if its archives are copied", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim);
    const job =
      "vzdump: own\n\tschedule 00:30\n\tall 1\n\texclude-path /srv\n\texclude-path /opt\n\tstorage local\n";
    sim.node("pve1").write(JOBS, job);
    await setUpBackups(sim);
    expect(said(sim)).toContain("lack /srv and /opt, which your backup job own excludes");
    expect(await problemsIn(sim)).toMatchObject([{ id: "backup-incomplete", guests: ["100"] }]);
  }));

test.each([
  ["on", "\texclude-path /srv\n", "", "lack /srv, which your backup job own excludes"],
  ["off", "\texclude-path /srv\n", "", "lack /srv, which your backup job own excludes"],
  ["off", "", "exclude-path: /srv\n", "lack /srv, which /etc/vzdump.conf on pve1 excludes"],
] as const)(
  "with the copies %s, a container is incomplete if the owner's job at another site has %j and the defaults %j",
  (value, option, defaults, lack) =>
    simulate(PAIR, async (sim) => {
      await loadPair(sim, { guests: { 100: container("100", 4), 101: VM } });
      addBackupStorage(sim, "pbs");
      await setServer(sim, "vault", "parents");
      const job = "vzdump: own\n\tschedule 00:30\n\tall 1\n\tstorage vault\n";
      const statesWith = async (jobs: string, text: string) => {
        sim.node("pve1").write(JOBS, jobs);
        sim.node("pve1").write(DEFAULTS, text);
        await sim.applySettings();
        return (await statusOn(sim, "pve2")).figures?.guests;
      };
      for (const id of ["100", "101"]) backUp(sim, id);
      await statesWith(job, "");
      await switchCopies(sim, value);
      expect(await statesWith(job + option, defaults)).toMatchObject([
        { state: "partial", detail: expect.stringContaining(lack) },
        { state: "protected" },
      ]);
      expect(await statesWith(`${job}\texclude-path /var/cache\n`, "")).toMatchObject([
        { state: "protected" },
        { state: "protected" },
      ]);
    }),
);

test('a run that has waited for quorum until the afternoon shuts no guest down, but "Run now" does', () =>
  simulate({ ...PAIR, qdevice: false }, async (sim) => {
    await loadPair(sim, { guests: { 100: container("100", 4, "tags: tailmox-backup-stop\n") } });
    await switchCopies(sim, "on");
    await passNight(sim);
    await sim.crash("pve2");
    await sim.wait(120_000);
    sim.clock.leap(36 * 60);
    await sim.boot("pve2");
    await sim.wait(120_000);
    await untilIdle(sim);
    expect(sim.logged(/in the mode stop/)).toHaveLength(1);
    expect(sim.logged(/vzdump 100 failed/)).toHaveLength(1);
    expect(promisesIn(sim)[0]?.obstacle?.reason).toContain("was not shut down for its backup");
    await sim.wait(60_000);
    await backUpNow(sim, "tailmox-backups-stop");
    expect(sim.logged(/in the mode stop/)).toHaveLength(2);
    expect([promisesIn(sim)[0]?.obstacle, sim.runningOn("100")]).toEqual([undefined, ["pve1"]]);
  }));

/** With 1000 GiB, of which 400 are used, a backup takes five hours. The owner's job writes to a backup server at home. */
async function besideOwnersJob(sim: Simulator, gib: number, schedule: string, more = ""): Promise<void> {
  const sizes = { local: [4_000, 18] } as const;
  await loadPair(sim, {
    guests: { 100: container("100", gib) },
    home: sizes,
    away: { ...sizes, "local-lvm": [2_000] },
  });
  addBackupStorage(sim, "pbs");
  await setServer(sim, "vault", "home");
  sim.node("pve1").write(JOBS, `vzdump: own\n\tschedule ${schedule}\n\tall 1\n\tstorage vault\n${more}`);
}

test.each([
  [1_000, "02:00", "", "02:15"],
  [1_000, "sun 02:00,30", "", "02:45"],
  [1_000, "21:00", "", "01:30"],
  [1_000, "02:00", "\tlockwait 1440\n", "01:30"],
  [1_000, "02:00", "\tnode pve2\n", "01:30"],
  [10, "02:00", "", "01:30"],
])("with %d GiB and a job of the owner at %s %j, tailmox's job begins at %s", (gib, schedule, more, start) =>
  simulate(PAIR, async (sim) => {
    await besideOwnersJob(sim, gib, schedule, more);
    await setUpBackups(sim);
    expect(said(sim)).toContain(`backs up guest 100 at ${start}`);
    expect(said(sim)).not.toContain("may make your");
    expect([jobsIn(sim)["tailmox-backups"]?.schedule, jobsIn(sim).own?.schedule]).toEqual([start, schedule]);
  }),
);

test("if no time of the night helps, the plan and doctor say so", () =>
  simulate(PAIR, async (sim) => {
    await besideOwnersJob(sim, 1_000, "hourly");
    await setUpBackups(sim);
    expect(said(sim)).toContain("!! tailmox's backups at 01:30 may make your backup job own fail on pve1");
    await passNight(sim);
    expect(await problemsIn(sim)).toMatchObject([{ id: "backup-blocks-job" }]);
  }));

test("the job also gives way to a later job of the owner, unless the owner has chosen its time", () =>
  simulate(PAIR, async (sim) => {
    await besideOwnersJob(sim, 1_000, "21:00");
    await switchCopies(sim, "on");
    const startAfter = async (from: string, to: string) => {
      sim.node("pve1").write(JOBS, sim.node("pve1").read(JOBS)?.replace(from, to));
      await sim.applySettings();
      return jobsIn(sim)["tailmox-backups"]?.schedule;
    };
    expect([await startAfter("21:00", "03:00"), await startAfter("03:15", "02:30")]).toEqual([
      "03:15",
      "02:30",
    ]);
  }));

test("the job mails only its failures, also if an earlier release has made it, unless the owner chooses otherwise", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim);
    await switchCopies(sim, "on");
    const jobWith = async (lines: string) => {
      const text = sim.node("pve1").read(JOBS) ?? "";
      sim.node("pve1").write(JOBS, text.replace(/(?:\t(?:mail|notification).*\n)+/, lines));
      await sim.applySettings();
      return jobsIn(sim)["tailmox-backups"];
    };
    const onlyFailures = {
      "notification-mode": "legacy-sendmail",
      mailnotification: "failure",
      mailto: "root",
    };
    expect(jobsIn(sim)["tailmox-backups"]).toMatchObject(onlyFailures);
    expect(await jobWith("")).toMatchObject(onlyFailures);
    const chosen = await jobWith("\tnotification-mode notification-system\n");
    expect([chosen?.["notification-mode"], chosen?.mailto]).toEqual(["notification-system", undefined]);
  }));

test("the plan says that a backup slows a VM down, and what starting one that is off does to its node", () =>
  simulate(PAIR, async (sim) => {
    const vm = (id: string, more = "") => VM.replaceAll("101", id) + more;
    const gpu = "hostpci0: 0000:01:00.0\n";
    sim.node("pve1").write("/var/lib/vz/snippets/gpu.sh", "#!/bin/sh\n");
    await loadPair(sim, {
      guests: {
        101: vm("101", gpu),
        102: vm("102", `${gpu}hookscript: local:snippets/gpu.sh\n`),
        103: vm("103"),
      },
    });
    for (const id of ["102", "103"]) sim.node("pve1").running.delete(id);
    await setUpBackups(sim, { dryRun: true });
    expect(said(sim)).toMatch(/The disk writes of guests 101.* can be much slower/);
    expect(said(sim).match(/Each backup starts \D*\d+/g)).toEqual([expect.stringContaining("102")]);
    expect(said(sim)).toContain("That runs its hookscript and claims its PCI devices");
  }));

test.each([
  ["Enter", (sim: Simulator) => ({ guide: owner(sim) }), ["pve1: vzdump 100 in the mode suspend"]],
  ["a no", (sim: Simulator) => ({ guide: owner(sim, [/first backup/, "no"]) }), []],
  ["--yes", () => ({}), []],
])("after a setup with %s, these first backups are made and copied at once", (_, runOf, backups) =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, {
      guests: { 100: container("100", 4), 101: container("101", 4, "tags: tailmox-backup-stop\n") },
    });
    await setUpBackups(sim, runOf(sim));
    await untilIdle(sim);
    expect(copiesOn(sim, "pve2")).toHaveLength(backups.length);
    await sim.applySettings();
    await untilIdle(sim);
    expect<unknown>(sim.logged(/in the mode/)).toEqual(backups);
  }),
);

test("a first backup that would make the owner's next job fail is not offered", () =>
  simulate(PAIR, async (sim) => {
    await besideOwnersJob(sim, 1_000, "hourly");
    const guide = owner(sim);
    await setUpBackups(sim, { guide });
    expect(guide.asked.filter((one) => one.includes("first backup"))).toEqual([]);
  }));
