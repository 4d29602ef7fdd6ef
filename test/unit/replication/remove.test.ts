import { expect, test } from "bun:test";
import { SERVICE } from "../../../src/replication/queue.ts";
import { takeSnapshot } from "../../sim/programs/zfs.ts";
import { killAtEachChange, type Simulator, simulate } from "../../sim/simulator.ts";
import { failing } from "../failover/on-simulator.ts";
import { addHistory, byHand, expectAt, pointsOf, restoring } from "../restore/with-points.ts";
import {
  before,
  DISK,
  diskOn,
  jobsText,
  queueText,
  reassign,
  remove,
  replicate,
  snapshotsOn,
  until,
  untilSynced,
  writeOnTarget,
} from "./simulated.ts";

function withReplica(body: (sim: Simulator) => Promise<void>) {
  return () =>
    simulate({}, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2", "pve3"] });
      sim.log.length = 0;
      await body(sim);
    });
}

const hasDisk = (sim: Simulator, node: string) => sim.node(node).volumes.has(DISK);

test(
  "the job is deleted, and its run awaited, before the replica and the job's snapshots go",
  withReplica(async (sim) => {
    expect(await sim.run("pve3", remove())).toMatchObject({ outcome: "stopped" });
    expect(sim.logged(/pvesr|flock|zfs/)).toEqual([
      "pve1: pvesr delete 100-0 --force 1",
      "pve1: flock /var/lock/pve-manager/pve-migrate-100 true",
      expect.stringMatching(/^pve2: .*pkill/),
      `pve2: zfs destroy -r ${DISK}`,
      expect.stringContaining(`pve1: zfs destroy -d ${DISK}@__replicate_100-0_`),
    ]);
    expect(jobsText(sim)).toContain("100-1");
    expect(await sim.run("pve3", remove())).toMatchObject({ outcome: "nothing to do" });
  }),
);

test.each([
  ["was written to", writeOnTarget],
  [
    "has changes in a snapshot of its own",
    (sim: Simulator) => {
      writeOnTarget(sim);
      takeSnapshot(sim.node("pve2"), `${DISK}@manual`);
    },
  ],
  [
    "belongs to another guest",
    (sim: Simulator) => sim.node("pve2").volumes.set(DISK, { data: ["x"], snapshots: [] }),
  ],
])("a volume that %s is not destroyed, and the plan says so", (_, prepare) =>
  withReplica(async (sim) => {
    prepare(sim);
    const { warnings } = await sim.run("pve1", remove());
    expect(hasDisk(sim, "pve2")).toBe(true);
    expect(warnings[0]).toContain(`${DISK} stays on pve2`);
  })(),
);

test(
  "a replica that is written to after the plan is not destroyed",
  withReplica(async (sim) => {
    before(sim, /pvesr delete/, () => writeOnTarget(sim));
    await sim.run("pve1", remove());
    expect(sim.whereIs("only on pve2")).toEqual(["pve2:vm-100-disk-0"]);
  }),
);

test(
  "a replica is not destroyed if the guest moves onto it after the plan",
  withReplica(async (sim) => {
    before(sim, /pvesr delete/, () => reassign(sim, "pve2"));
    await sim.run("pve1", remove());
    expect(hasDisk(sim, "pve2")).toBe(true);
  }),
);

test(
  "nothing changes if saved data depends on the replica",
  withReplica(async (sim) => {
    const origin = takeSnapshot(sim.node("pve2"), `${DISK}@base`);
    sim
      .node("pve2")
      .volumes.set("rpool/data/kept-100", { data: [...origin.data, "saved"], snapshots: [], origin });
    const error = await sim.run("pve1", remove()).catch((thrown: unknown) => thrown);
    expect(error).toMatchObject({ code: "E_COPY_IN_THE_WAY" });
    expect(sim.logged(/pvesr|zfs/)).toEqual([]);
  }),
);

test(
  "nothing changes without consent, in a dry run, or while the target is unreachable",
  withReplica(async (sim) => {
    const attempt = (options = {}) => sim.run("pve1", remove(options)).catch((error: unknown) => error);
    expect(await attempt({ yes: false })).toMatchObject({ code: "E_NOT_AGREED" });
    expect(await attempt({ dryRun: true })).toMatchObject({ outcome: "dry run" });
    await sim.crash("pve2");
    expect(await attempt()).toMatchObject({ code: "E_MEMBER_UNREACHED" });
    expect(sim.logged(/pvesr|zfs/)).toEqual([]);
  }),
);

test(
  "--keep deletes only the job, and a later removal deletes the replica and the snapshot",
  withReplica(async (sim) => {
    await sim.run("pve1", remove({ keep: true }));
    expect(sim.logged(/zfs/)).toEqual([]);
    expect(jobsText(sim)).not.toContain("100-0");
    await sim.run("pve1", remove());
    expect(hasDisk(sim, "pve2")).toBe(false);
    expect(snapshotsOn(sim, "pve1")).toEqual([expect.stringContaining("__replicate_100-1_")]);
  }),
);

test("an initial sync under way is stopped first, and leaves nothing behind", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100");
    await sim.run("pve1", replicate());
    await until(() => hasDisk(sim, "pve2"));
    sim.log.length = 0;
    await sim.run("pve1", remove());
    expect(sim.logged(/systemctl|zfs (?:recv -A|destroy)/)[0]).toBe(
      "pve1: systemctl stop tailmox-copy.service",
    );
    await sim.wait(60_000);
    expect([hasDisk(sim, "pve2"), diskOn(sim, "pve1").snapshots, queueText(sim)]).toEqual([
      false,
      [],
      undefined,
    ]);
  }));

test("all guests means the jobs and initial syncs to that node, and named guests means only theirs", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    const hour = (new Date(sim.clock.now()).getHours() + 2) % 24;
    for (const [guest, target] of [
      ["101", "pve2"],
      ["102", "pve3"],
    ] as const) {
      await sim.addGuest(guest);
      await sim.run("pve1", replicate({ guests: [guest], target, window: `${hour}:00-${hour}:30` }));
    }
    const titles = async (guests: string[] | "all") => {
      sim.output.length = 0;
      await sim.run("pve1", remove({ guests, keep: true, dryRun: true }));
      return sim.output.filter((line) => line.startsWith("stop"));
    };
    expect(await titles("all")).toEqual([
      "stop replicating guest 100 to pve2 (job 100-0)",
      "stop replicating guest 101 to pve2",
    ]);
    expect(await titles(["101", "102"])).toEqual(["stop replicating guest 101 to pve2"]);
  }));

test("removing one replica again leaves the snapshot that another one, which was kept, still needs", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve3"] });
    await sim.run("pve1", remove({ target: "pve3", keep: true }));
    expect(await sim.run("pve1", remove())).toMatchObject({ outcome: "nothing to do" });
    await sim.crash("pve3");
    expect(await sim.run("pve1", remove())).toMatchObject({ outcome: "nothing to do" });
    expect(snapshotsOn(sim, "pve1")).toHaveLength(1);
  }));

test("a second run completes a removal that was killed, and the guest can be replicated again", async () => {
  const kills = await killAtEachChange({}, async (sim, interrupted) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    await interrupted("pve3", remove());
    await sim.run("pve3", remove());
    expect([hasDisk(sim, "pve1"), hasDisk(sim, "pve2"), jobsText(sim)]).toEqual([true, false, ""]);
    expect(snapshotsOn(sim, "pve1")).toEqual([]);
    await sim.run("pve3", replicate());
    await untilSynced(sim);
    expect(diskOn(sim, "pve2").data).toEqual(diskOn(sim, "pve1").data);
  });
  expect(kills).toBeGreaterThan(4);
});

test.each([false, true])(
  "an initial sync neither creates its job again nor leaves it disabled after a killed removal (keep: %p)",
  async (keep) => {
    await killAtEachChange({}, async (sim, interrupted) => {
      await sim.addGuest("100", { replicas: [] });
      await sim.run("pve1", replicate());
      await until(() => jobsText(sim) !== "");
      const source = sim.node("pve1");
      const service = (verb: string) => sim.exec(source, source.system, ["systemctl", verb, SERVICE.unit]);
      await service("stop");
      await interrupted("pve3", remove({ keep }));
      const wasDeleted = jobsText(sim) === "";
      if (queueText(sim) !== undefined) await service("start");
      await untilSynced(sim);
      expect(jobsText(sim)).not.toContain(wasDeleted ? "100-0" : "disable");
      if (keep) expect(snapshotsOn(sim, "pve1")).toEqual(snapshotsOn(sim, "pve2"));
    });
  },
);

test.each([
  ["completed", "pve1"],
  ["completed", "pve2"],
  ["removed", "pve1"],
  ["removed", "pve2"],
])("a power failure after an initial sync was %s leaves no job disabled if %s boots last", (how, last) =>
  simulate({}, async (sim) => {
    await sim.addGuest("100");
    await sim.run("pve1", replicate());
    await until(() => jobsText(sim).includes("disable"));
    for (const node of sim.nodes) node.sync();
    await (how === "removed" ? sim.run("pve3", remove()) : untilSynced(sim));
    for (const node of sim.nodes) node.crash();
    for (const { name } of sim.nodes) if (name !== last) await sim.boot(name);
    // Proxmox's services write their status meanwhile, so this database wins.
    sim.node("pve3").db.version += 1_000;
    await sim.boot(last);
    await sim.wait(60_000);
    expect(jobsText(sim)).not.toContain("disable");
    expect(jobsText(sim).includes("100-0")).toBe(how === "completed");
  }),
);

test("a replica can be removed and made again after a restore, which can still be reversed", () =>
  simulate({}, async (sim) => {
    const { two, now } = await addHistory(sim);
    await sim.run("pve1", restoring("two"));
    await sim.run("pve1", remove());
    expect(sim.node("pve2").volumes.has(DISK)).toBe(false);
    await sim.run("pve1", replicate());
    await untilSynced(sim);
    await expectAt(sim, two);
    const saved = (await pointsOf(sim)).find(({ name }) => name.startsWith("saved-"));
    await sim.run("pve1", restoring(saved?.name));
    await expectAt(sim, now);
  }));

/** Stops the service when it has paused the job, so that the removal comes first. */
async function pausedBySync(sim: Simulator, replicas: string[] = []) {
  await sim.addGuest("100", { running: false, replicas });
  const repair = failing(sim, /zfs rename/);
  await sim.run("pve1", replicate());
  await until(() => jobsText(sim).includes("disable"));
  await sim.wait(10_000);
  const source = sim.node("pve1");
  await sim.exec(source, source.system, ["systemctl", "stop", SERVICE.unit]);
  repair();
  return source;
}

const syncSnapshots = (sim: Simulator) =>
  sim.nodes
    .flatMap(({ volumes }) => volumes.get(DISK)?.snapshots ?? [])
    .map(({ name }) => name)
    .filter((name) => /_tailmox_|_0__$/.test(name));

for (const end of ["service", "removal", "removal with --keep"])
  test.each<[string, string, string[]]>([
    ["migrates", "stays", []],
    ["is reassigned", "stays", []],
    ["migrates", "moves on", []],
    ["is reassigned", "moves on", []],
    ["migrates", "moves on", ["pve3"]],
  ])(
    `the ${end} leaves no paused job or snapshot if the guest %s to the target and %s (replicas: %j)`,
    (first, then, replicas) =>
      simulate({}, async (sim) => {
        const source = await pausedBySync(sim, replicas);
        // pve2 needs a snapshot in common with pve3.
        if (replicas.length > 0) await sim.runJob("100-0");
        if (first === "migrates") await byHand(sim, "migrate", "100", "pve2");
        else reassign(sim, "pve2");
        await sim.wait(120_000);
        if (then === "moves on") await byHand(sim, "migrate", "100", "pve3");
        if (end === "service") await sim.exec(source, source.system, ["systemctl", "start", SERVICE.unit]);
        else await sim.run("pve3", remove({ keep: end !== "removal" }));
        await untilSynced(sim);
        expect(jobsText(sim)).not.toContain("disable");
        for (let runs = 0; runs < 2; runs++) await sim.runJob(`100-${replicas.length}`);
        if (jobsText(sim).includes("100-0")) await sim.runJob("100-0");
        // The other job leads to pve2 by now, and --keep leaves that replica as it is.
        expect(syncSnapshots(sim)).toHaveLength(end.endsWith("--keep") ? replicas.length : 0);
      }),
  );

test.each([false, true])("the reversed job erases nothing after any other move (keep: %p)", (keep) =>
  simulate({}, async (sim) => {
    await pausedBySync(sim);
    const disk = diskOn(sim, "pve1");
    disk.data = [...disk.data, "only on pve1"];
    reassign(sim, "pve2");
    await until(() => jobsText(sim).includes("target pve1"));
    await sim.run("pve3", remove({ keep }));
    await untilSynced(sim);
    expect(jobsText(sim)).not.toContain("disable");
    await sim.runJob("100-0");
    expect(sim.whereIs("only on pve1")).toEqual([expect.stringContaining(":kept-100-")]);
  }),
);

test(
  "a replica stays while its barrier is held",
  withReplica(async (sim) => {
    takeSnapshot(sim.node("pve2"), `${DISK}@tailmox-lost-1`).holds.add("tailmox");
    await Promise.allSettled([sim.run("pve1", remove())]);
    expect(snapshotsOn(sim, "pve2")).toContain("tailmox-lost-1");
  }),
);
