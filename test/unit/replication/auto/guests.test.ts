import { expect, test } from "bun:test";
import { applySettings } from "../../../../src/settings/apply.ts";
import { QUEUE_FILE } from "../../../../src/state/records/initial-syncs.ts";
import { REPLICAS_STATE } from "../../../../src/state/records/replicas.ts";
import { RESTORES_STATE } from "../../../../src/state/records/restores.ts";
import { UPGRADE_RECORD } from "../../../../src/state/records/upgrade.ts";
import { AUTO_REPLICATE, REPLICATE_WINDOW } from "../../../../src/state/settings/keys.ts";
import { withMark } from "../../../../src/testbed/vms.ts";
import { setVersion } from "../../../sim/programs/guest-identity.ts";
import { beginBackupJob } from "../../../sim/programs/guest-tasks.ts";
import { JOBS } from "../../../sim/programs/replication.ts";
import { volumeOn } from "../../../sim/programs/zfs.ts";
import { killAtEachChange, simulate } from "../../../sim/simulator.ts";
import { before, DISK, jobsText, queueText, remove, replicate, snapshotsOn, until } from "../simulated.ts";
import {
  AUTO,
  applyPart,
  auto,
  editGuest,
  jobs,
  laterWindow,
  SETTINGS,
  set,
  settle,
  shell,
  TWO_SITES,
  TWO_TARGETS,
  tagged,
  tick,
  untilIdle,
  withAuto,
} from "./simulated.ts";

test("--auto replicates present and future guests offsite with its schedule and rate, until it is turned off", () =>
  simulate(TWO_SITES, async (sim) => {
    await sim.addGuest("100");
    const [write] = sim.write("100");
    await sim.run("pve2", auto({ schedule: "hourly", limitMbit: 40 }));
    await untilIdle(sim);
    expect(sim.whereIs(write)).toContain("pve3:vm-100-disk-0");
    await sim.addGuest("300", { on: "pve3", kind: "ct" });
    sim.log.length = 0;
    expect(await tick(sim)).toEqual([]);
    await untilIdle(sim);
    expect(sim.logged(/^pve[12]: .*(?:bin\/tailmox|systemctl)/)).toEqual([]);
    await set(sim, [AUTO_REPLICATE, "off"]);
    await sim.addGuest("101");
    expect(await settle(sim)).toEqual([]);
    expect(jobs(sim, SETTINGS)).toEqual(["100-0 pve3 hourly 5", "300-0 pve1 hourly 5"]);
  }));

test("its plan says what goes where and what does not, and it refuses to saturate the uplink", () =>
  simulate(TWO_SITES, async (sim) => {
    await sim.addGuest("100");
    await sim.addGuest("101", { config: tagged("") });
    await sim.addGuest("102", { config: "unused1: local-lvm:vm-102-disk-1\n", running: false });
    sim.log.length = 0;
    await sim.run("pve3", auto({ dryRun: true, window: "23:00-07:00" }));
    const plan = sim.output.join("\n");
    expect(plan).toMatch(/from pve1 to pve3 at 80 Mbit\/s: .* only during 23:00-07:00\n +guest 100/);
    expect(plan).toContain("Skipping guest 101: it has the tag tailmox-no-replica.");
    expect(plan).toMatch(
      /!! Cannot replicate guest 102: the storage local-lvm of unused1 is not defined.*\n +Fix: /,
    );
    const refusal = await sim.run("pve3", auto({ limitMbit: undefined })).catch((error: unknown) => error);
    expect(refusal).toMatchObject({ code: "E_BANDWIDTH_UNKNOWN" });
    expect(sim.logged(/./)).toEqual([]);
  }));

test("excluded, unfinished and temporary guests are skipped silently, and an idle run starts no program", () =>
  withAuto(async (sim) => {
    const mark = withMark("", {
      vmid: 104,
      uuid: null,
      name: "t",
      stage: "ready",
      snapshot: "s",
      devices: [],
    });
    await sim.addGuest("100", { config: "lock: create\n", running: false });
    await sim.addGuest("101", { config: tagged("") });
    await sim.addGuest("102", { disks: [], config: "efidisk0: local-zfs:vm-102-disk-0\n", running: false });
    await sim.addGuest("103", { disks: ["shared"] });
    await sim.addGuest("104", { config: `${mark.replaceAll(":", "%3A").replace(/^/gm, "#")}\n` });
    const clone = "tags: tailmox-rehearsal\nscsi0: local-zfs:vm-999999000-rehearsal-0\n";
    await sim.addGuest("999999000", { disks: [], config: clone, running: false });
    await sim.addGuest("106");
    const restore = { guest: "9", tool: "qm", from: "pve2", node: "pve1", vmid: "106", isTest: true };
    const restores = [{ ...restore, backup: "a:b", storage: "a", foreign: [] }];
    sim.node("pve1").write(RESTORES_STATE.path, JSON.stringify({ schemaVersion: 1, restores, timings: [] }));
    expect(await settle(sim)).toEqual([]);
    expect(jobs(sim)).toEqual([]);
    editGuest(sim, "100", (text) => text.replace("lock: create\n", ""));
    await sim.addGuest("107", { disks: [], config: "scsi0: local-lvm:vm-107-disk-0\n", running: false });
    expect(await settle(sim)).toMatchObject([{ id: "not-replicated", level: "advice" }]);
    expect(jobs(sim)).toEqual(["100-0 pve3"]);
    const commands: string[] = [];
    sim.interceptors.push((line) => void commands.push(line));
    sim.log.length = 0;
    await tick(sim);
    expect([...commands, ...sim.logged(/./)]).toEqual([]);
    // A clone of a test VM inherits its notes, but is the owner's.
    await sim.addGuest("108", { config: `${mark.replaceAll(":", "%3A").replace(/^/gm, "#")}\n` });
    await settle(sim);
    expect(jobs(sim)).toContainEqual(expect.stringMatching(/^108-0 /));
  }));

test("a guest waits for its lock and for an upgrade, without an alert", () =>
  withAuto(async (sim) => {
    await sim.addGuest("100", { running: false });
    const endBackup = beginBackupJob(sim.node("pve1"), "100");
    expect(await settle(sim)).toMatchObject([{ level: "advice", what: expect.stringContaining("locked") }]);
    endBackup();
    sim.node("pve1").write(UPGRADE_RECORD, "{}");
    expect(await settle(sim)).toMatchObject([{ level: "advice", what: expect.stringContaining("upgrade") }]);
    expect(jobs(sim)).toEqual([]);
  }));

test("the owner's jobs stay as they are, and a guest with only an onsite replica gets a second one", () =>
  withAuto(async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    await sim.addGuest("101", { replicas: ["pve3"] });
    await shell(sim, "pve1", "pvesr disable 101-0");
    const own = jobsText(sim);
    expect(await settle(sim)).toEqual([]);
    expect(jobsText(sim)).toStartWith(own);
    expect(jobs(sim)).toEqual(["100-0 pve2", "100-1 pve3", "101-0 pve3"]);
  }));

test("a guest that has moved to its replica's site is replicated offsite again", () =>
  withAuto(async (sim) => {
    await sim.addGuest("300", { on: "pve3", running: false });
    await settle(sim);
    const disk = "rpool/data/vm-300-disk-0";
    const [from, to] = [sim.node("pve3"), sim.node("pve2")];
    to.volumes.set(disk, volumeOn(from, disk));
    from.volumes.delete(disk);
    await shell(
      sim,
      "pve3",
      "mv /etc/pve/nodes/pve3/qemu-server/300.conf /etc/pve/nodes/pve2/qemu-server/300.conf",
    );
    await sim.wait(20_000);
    expect(await settle(sim)).toEqual([]);
    expect(jobs(sim)).toEqual(["300-0 pve1", "300-1 pve3"]);
  }));

test("a job that the owner removes is not created again on any node, even if no timer run has seen it", () =>
  withAuto(async (sim) => {
    for (const id of ["100", "101", "102"]) await sim.addGuest(id);
    await tick(sim);
    await untilIdle(sim);
    await sim.run("pve1", remove({ target: jobs(sim)[0]?.split(" ")[1] ?? "" }));
    await shell(sim, "pve1", "pvesr delete 101-0 --force 1");
    // The web interface only marks the job, and the scheduler deletes it later.
    await shell(sim, "pve1", "pvesr update 102-0 --remove_job full");
    await tick(sim);
    await shell(sim, "pve1", "pvesr delete 102-0 --force 1");
    expect(await settle(sim)).toMatchObject([
      { id: "protection-lost", guest: "101" },
      { id: "protection-lost", guest: "102" },
    ]);
    expect(jobs(sim)).toEqual([]);
  }, TWO_TARGETS));

test("nor is one that the owner removes while it is being handed over", () =>
  withAuto(async (sim) => {
    await sim.addGuest("100");
    before(sim, /pvesr run/, () => sim.node("pve1").write(JOBS, ""));
    expect(await settle(sim)).toMatchObject([{ id: "protection-lost" }]);
    expect(jobs(sim)).toEqual([]);
  }));

test.each([1, 3])(
  "a new job is not taken for a removed one if %d nodes lose power before it is on their disks",
  (count) =>
    withAuto(async (sim) => {
      await sim.addGuest("100");
      const failed = sim.nodes.slice(0, count);
      before(sim, /pvesr update/, () => {
        // The service has just saved its stage, as it does every 5 s.
        const source = sim.node("pve1");
        source.write(QUEUE_FILE, source.read(QUEUE_FILE)?.replace(/"sending"|"queued"/, '"handing over"'));
        for (const node of failed) node.crash();
      });
      await tick(sim);
      await sim.wait(30_000);
      await Promise.all(failed.map(({ name }) => sim.boot(name)));
      await untilIdle(sim);
      expect(await settle(sim)).toEqual([]);
      expect(jobs(sim, ["target", "disable"])).toEqual(["100-0 pve3"]);
    }),
);

test("a new guest does not inherit the choice for an earlier one with its VMID, but a restored guest keeps it", () =>
  withAuto(async (sim) => {
    await sim.addGuest("100", { replicas: ["pve3"], config: "smbios1: uuid=aa\n" });
    await sim.run("pve1", remove({ target: "pve3" }));
    const config = sim.node("pve1").read("/etc/pve/nodes/pve1/qemu-server/100.conf");
    for (const text of ["lock: create\n", `${config}name: renamed\n`]) {
      editGuest(sim, "100", () => text);
      await settle(sim);
    }
    expect(jobs(sim)).toEqual([]);
    editGuest(sim, "100", (text) => text.replace("uuid=aa", "uuid=bb"));
    await settle(sim);
    expect(jobs(sim)).toEqual(["100-0 pve3"]);
    editGuest(sim, "100", () => undefined);
    expect(await tick(sim)).toEqual([]);
    expect(sim.node("pve1").read(REPLICAS_STATE.path)).toBeUndefined();
  }));

test("a running sync is not interrupted for a new guest", () =>
  withAuto(async (sim) => {
    await sim.addGuest("100");
    await sim.addGuest("101", { config: tagged("") });
    for (let count = 0; count < 30; count++) sim.write("100");
    await sim.run("pve1", replicate({ target: "pve3", limitMbit: 1 }));
    await until(() => sim.node("pve3").volumes.has(DISK));
    editGuest(sim, "101", (text) => text.replace(/tags.*\n/, ""));
    sim.log.length = 0;
    expect(await tick(sim)).toEqual([]);
    expect(queueText(sim)).toContain('"sending"');
    await untilIdle(sim);
    expect(sim.logged(/systemctl (?:stop|restart) tailmox-copy/)).toEqual([]);
    await settle(sim);
    expect(jobs(sim)).toEqual(["100-0 pve3", "101-0 pve3"]);
  }));

test("syncs wait for the window without holding up others, and are dropped if they are no longer wanted", () =>
  withAuto(async (sim) => {
    await set(sim, [REPLICATE_WINDOW, laterWindow(sim)]);
    for (const id of ["100", "101", "102"]) await sim.addGuest(id, { running: false });
    await tick(sim);
    editGuest(sim, "101", tagged);
    editGuest(sim, "102", () => undefined);
    await sim.addGuest("103");
    await sim.run("pve1", replicate({ guests: ["103"], target: "pve3", window: laterWindow(sim) }));
    await sim.wait(70_000);
    const queued = () =>
      queueText(sim)
        ?.match(/(?<="guest":")\d+/g)
        ?.join();
    expect(queued()).toBe("100,103");
    await set(sim, [AUTO_REPLICATE, "off"]);
    await until(() => queued() === "103");
    expect(snapshotsOn(sim, "pve1")).toEqual([]);
    await set(sim, [AUTO_REPLICATE, "on"], [REPLICATE_WINDOW, undefined]);
    await tick(sim);
    await until(() => queued() === "103");
    expect(jobs(sim)).toEqual(["100-0 pve3"]);
  }));

test("a changed window also applies to the automatic syncs that are queued", () =>
  withAuto(async (sim) => {
    await set(sim, [REPLICATE_WINDOW, laterWindow(sim)]);
    await sim.addGuest("100");
    await tick(sim);
    await set(sim, [REPLICATE_WINDOW, undefined]);
    await settle(sim);
    expect(jobs(sim)).toEqual(["100-0 pve3"]);
  }));

test("a run that is killed at any point is completed by the next", async () => {
  const kills = await killAtEachChange(TWO_SITES, async (sim, interrupted) => {
    await set(sim, ...AUTO);
    await sim.addGuest("100");
    await interrupted("pve1", (cluster) => applySettings(cluster, { parts: ["replication"] }));
    expect(await settle(sim)).toEqual([]);
    expect(jobs(sim)).toEqual(["100-0 pve3"]);
  });
  expect(kills).toBeGreaterThan(2);
});

test("damaged records stop what is automatic, but not what the owner asks for", () =>
  withAuto(async (sim) => {
    await sim.addGuest("100");
    sim.node("pve1").write(REPLICAS_STATE.path, "{");
    expect((await sim.run("pve1", applyPart, { isService: true })).parts[0]?.error?.what).toEndWith(
      "is damaged",
    );
    expect(queueText(sim)).toBeUndefined();
    await sim.run("pve1", replicate());
    await untilIdle(sim);
    expect(jobs(sim)).toEqual(["100-0 pve2"]);
  }));

test("a VM that Proxmox's job would freeze against its option waits for a release that respects it", () =>
  withAuto(async (sim) => {
    setVersion(sim.node("pve1"), "8.4.14");
    await sim.addGuest("100", { config: "agent: 1,freeze-fs-on-backup=0\n" });
    await sim.addGuest("101", { config: "agent: 1\n" });
    expect(await settle(sim)).toMatchObject([
      { id: "not-replicated", level: "advice", fix: expect.stringContaining("Proxmox VE 9.2") },
    ]);
    expect(jobs(sim)).toEqual(["101-0 pve3"]);
    setVersion(sim.node("pve1"), "9.2.11");
    expect(await settle(sim)).toEqual([]);
    expect(jobs(sim)).toHaveLength(2);
  }));

test("a container with FUSE is left out without an alert, until the owner follows the advice", () =>
  withAuto(async (sim) => {
    await sim.addGuest("100", { kind: "ct", config: "features: nesting=1,fuse=1\n" });
    await sim.addGuest("101", { kind: "ct", config: "features: fuse=0,nesting=1\n" });
    await sim.addGuest("102", { kind: "ct", config: "\n[pve:pending]\nfeatures: fuse=1\n" });
    await sim.run("pve1", auto({ dryRun: true }));
    expect(sim.output.join("\n")).toMatch(/FUSE.*\n +Fix: .*tailmox replicate 100 102 pve3/);
    expect(await settle(sim)).toMatchObject([
      {
        id: "not-replicated",
        level: "advice",
        fix: expect.stringContaining("tailmox replicate 100 102 pve3"),
      },
    ]);
    expect(jobs(sim)).toEqual(["101-0 pve3"]);
    await sim.run("pve1", replicate({ guests: ["100", "102"], target: "pve3", limitMbit: undefined }));
    expect(await settle(sim)).toEqual([]);
    expect(jobs(sim)).toHaveLength(3);
  }));
