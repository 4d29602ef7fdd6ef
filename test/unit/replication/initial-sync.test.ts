import { describe, expect, test } from "bun:test";
import { enqueue } from "../../../src/replication/queue.ts";
import { importSeed } from "../../../src/replication/replicate.ts";
import { initialSyncs } from "../../../src/state/records/initial-syncs.ts";
import { pointSnapshot } from "../../../src/storage-tools/zfs/names.ts";
import { MASTER_CONF } from "../../sim/database.ts";
import { JOBS, runOtherJob } from "../../sim/programs/replication.ts";
import { stopUnit } from "../../sim/programs/systemd.ts";
import { takeSnapshot } from "../../sim/programs/zfs.ts";
import { killAtEachChange, type Simulator, simulate } from "../../sim/simulator.ts";
import {
  before,
  DISK,
  diskOn,
  jobsText,
  queueText,
  reassign,
  replicate,
  snapshotsOn,
  until,
  untilSynced,
  writeOnTarget,
} from "./simulated.ts";

function withGuest(body: (sim: Simulator) => Promise<void>, spec: Parameters<Simulator["addGuest"]>[1] = {}) {
  return () =>
    simulate({}, async (sim) => {
      await sim.addGuest("100", spec);
      sim.log.length = 0;
      await body(sim);
    });
}

/** The guest has a snapshot of its own, so its initial sync takes two streams. */
const SNAPSHOTTED = { config: "\n[first]\nmemory: 512\n" };

function expectReplicated(sim: Simulator): void {
  expect(diskOn(sim, "pve2").data).toEqual(diskOn(sim, "pve1").data);
  expect(jobsText(sim)).toContain("target pve2");
  expect(jobsText(sim)).not.toContain("disable");
  for (const node of ["pve1", "pve2"]) {
    const ofReplication = snapshotsOn(sim, node).filter((name) => name.startsWith("__replicate"));
    expect(ofReplication).toEqual([expect.stringMatching(/^__replicate_100-0_[1-9]\d+__$/)]);
  }
}

/** Replaces the pool's row in what `zfs list` prints on a node, and the guest's disk if `disk` is given. */
function fakeListing(sim: Simulator, node: string, available: number, disk = ""): void {
  const stdout = `rpool/data\t0\t1000000\t${available}\t0\t-\t-\t-\n${disk}`;
  sim.interceptors.push((line) =>
    line.startsWith(`${node}: zfs list`) && line.includes("filesystem,volume") ? { stdout } : undefined,
  );
}

/** Rows of `zfs list` for the guest's disk. */
const ENCRYPTED = `${DISK}\t0\t0\t0\t0\t-\tavailable\t-\n`;
const THICK = `${DISK}\t900000\t0\t0\t900000\t-\t-\t-\n`;

describe("the initial sync", () => {
  test(
    "needs nothing from the owner while Proxmox runs the job of another guest",
    withGuest(async (sim) => {
      runOtherJob(sim.node("pve1"), 900_000);
      await sim.run("pve3", replicate());
      await sim.wait(600_000);
      expect(initialSyncs(queueText(sim) ?? "", sim.clock.now())).toMatchObject([
        { words: expect.stringMatching(/: waiting for another job$/), fix: null },
      ]);
      await untilSynced(sim);
      expectReplicated(sim);
    }),
  );

  test(
    "sends the disk, hands it over to a job with the requested settings, and leaves nothing behind",
    withGuest(async (sim) => {
      sim.write("100");
      expect(await sim.run("pve3", replicate({ schedule: "*/5" }))).toMatchObject({ outcome: "queued" });
      await untilSynced(sim);
      expectReplicated(sim);
      const steps = sim.logged(/: zfs (?!send)| pvesr /).map((line) => line.replace(/ \S*rpool\S*/g, ""));
      expect(steps).toEqual([
        "pve1: zfs snapshot",
        "pve2: zfs recv -s -u",
        "pve1: pvesr create-local-job 100-0 pve2 --disable 1",
        "pve2: zfs rename",
        "pve1: zfs rename",
        "pve1: pvesr update 100-0 --schedule */5 --rate 10",
        "pve1: systemd-run --quiet --collect --scope -- pvesr run --id 100-0",
      ]);
      expect(await sim.run("pve3", replicate({ limitMbit: undefined }))).toMatchObject({
        outcome: "nothing to do",
      });
    }),
  );

  test(
    "never overwrites what is written on the target just before a stream arrives",
    withGuest(async (sim) => {
      takeSnapshot(sim.node("pve1"), `${DISK}@first`);
      before(sim, /zfs send -nP -c -i/, () => writeOnTarget(sim));
      await sim.run("pve1", replicate());
      await sim.wait(300_000);
      expect(sim.whereIs("only on pve2")).toEqual(["pve2:vm-100-disk-0"]);
      expect(queueText(sim)).toContain("may contain data");
      expect(jobsText(sim)).toBe("");
    }, SNAPSHOTTED),
  );

  test(
    "does not enable the job if the target was written to after the last stream",
    withGuest(async (sim) => {
      before(sim, /pve1: zfs rename/, () => writeOnTarget(sim));
      await sim.run("pve1", replicate());
      await sim.wait(300_000);
      expect(sim.whereIs("only on pve2")).toEqual(["pve2:vm-100-disk-0"]);
      expect(jobsText(sim)).toContain("disable");
    }),
  );

  test(
    "resumes a broken stream, after ending the old receiver",
    withGuest(async (sim) => {
      await sim.run("pve1", replicate());
      await until(() => sim.node("pve2").volumes.has(DISK));
      await sim.partition("pve2");
      sim.log.length = 0;
      await sim.partition();
      await untilSynced(sim);
      expectReplicated(sim);
      expect(sim.logged(/pkill|zfs send/).slice(0, 2)).toEqual([
        expect.stringMatching(/^pve2: .*pkill/),
        expect.stringContaining("zfs send -t"),
      ]);
    }),
  );

  test(
    "goes back to a common snapshot if the source loses one that was sent",
    withGuest(
      async (sim) => {
        const source = diskOn(sim, "pve1");
        takeSnapshot(sim.node("pve1"), `${DISK}@first`);
        sim.write("100");
        const second = takeSnapshot(sim.node("pve1"), `${DISK}@second`);
        await sim.run("pve1", replicate());
        await until(() => sim.node("pve2").volumes.get(DISK)?.snapshots.length === 2);
        source.snapshots = source.snapshots.filter((one) => one !== second);
        await untilSynced(sim);
        expectReplicated(sim);
        expect(sim.logged(/rollback/)).toEqual([`pve2: zfs rollback -r ${DISK}@first`]);
      },
      { config: "\n[first]\nmemory: 512\n\n[second]\nmemory: 512\n" },
    ),
  );

  test(
    "brings the restore points along, including one that is taken meanwhile",
    withGuest(async (sim) => {
      const points = ["auto-20260101-0000", "auto-20260102-0000"].map(pointSnapshot);
      for (const name of [points[0], "of-sanoid"]) takeSnapshot(sim.node("pve1"), `${DISK}@${name}`);
      before(sim, /pve2: zfs recv/, () => takeSnapshot(sim.node("pve1"), `${DISK}@${points[1]}`));
      await sim.run("pve1", replicate());
      await untilSynced(sim);
      expect(snapshotsOn(sim, "pve2")).toEqual([...points, expect.stringContaining("__replicate_100-0_")]);
    }),
  );

  test(
    "sends another round itself if the guest has written much meanwhile",
    withGuest(async (sim) => {
      before(sim, /pve2: zfs recv/, () => Array.from({ length: 400 }, () => sim.write("100")));
      await sim.run("pve1", replicate());
      await untilSynced(sim);
      expectReplicated(sim);
      expect(sim.logged(/^pve2: zfs recv/)).toHaveLength(2);
    }),
  );

  test(
    "replaces a lost replica of an existing job, which is disabled meanwhile",
    withGuest(
      async (sim) => {
        sim.node("pve2").volumes.delete(DISK);
        await sim.run("pve1", replicate());
        await untilSynced(sim);
        expect(sim.logged(/^pve1: (?:pvesr|zfs|.*replication\.cfg)/)[0]).toContain("replication.cfg");
        expectReplicated(sim);
        expect(sim.logged(/^pve2: zfs recv/)).toHaveLength(1);
      },
      { replicas: ["pve2"] },
    ),
  );

  test(
    "keeps its snapshot and its entry if the job exits with 0 but has synced nothing",
    withGuest(async (sim) => {
      sim.interceptors.push((line) => (line.includes("pvesr run") ? { exitCode: 0 } : undefined));
      sim.node("pve1").stopped.add("pvescheduler");
      await sim.run("pve1", replicate());
      await sim.wait(120_000);
      expect(queueText(sim)).toContain("is missing on pve2");
      expect(snapshotsOn(sim, "pve1")).toEqual(["__replicate_100-0_0__"]);
    }),
  );

  test(
    "records a stream in the queue before it sends it",
    withGuest(async (sim) => {
      let recorded: string | undefined;
      before(sim, /pve2: zfs recv/, () => {
        recorded = queueText(sim);
      });
      await sim.run("pve1", replicate());
      await until(() => sim.node("pve2").volumes.get(DISK)?.snapshots.length === 1);
      expect(recorded).toContain(`"sent":["${diskOn(sim, "pve2").snapshots[0]?.guid}"]`);
    }),
  );

  test(
    "sends nothing outside its time window",
    withGuest(async (sim) => {
      const hour = (new Date(sim.clock.now()).getHours() + 2) % 24;
      await sim.run("pve1", replicate({ window: `${hour}:00-${hour}:30` }));
      await sim.wait(300_000);
      expect(sim.logged(/zfs/)).toEqual([]);
    }),
  );

  test(
    "stops when the guest has left its node",
    withGuest(
      async (sim) => {
        before(sim, /systemctl start tailmox-copy/, () => reassign(sim, "pve3"));
        await sim.run("pve1", replicate());
        await sim.wait(60_000);
        expect(queueText(sim)).toBeUndefined();
        expect(sim.logged(/zfs recv/)).toEqual([]);
      },
      { running: false },
    ),
  );

  test(
    "stops when the target's pool has filled up since the plan",
    withGuest(async (sim) => {
      await sim.run("pve1", replicate());
      fakeListing(sim, "pve2", 10);
      await sim.wait(60_000);
      expect(queueText(sim)).toContain("is needed");
      expect(sim.logged(/^pve2: zfs recv/)).toEqual([]);
    }),
  );

  test.each([
    ["the disk has been encrypted", 1e12, ENCRYPTED, "its replica would not be"],
    ["the source's pool has filled up", 100_000, THICK, "is needed"],
  ])("takes no snapshot if %s since the plan", (_, available, disk, error) =>
    withGuest(async (sim) => {
      before(sim, /systemctl start tailmox-copy/, () => fakeListing(sim, "pve1", available, disk));
      await sim.run("pve1", replicate());
      await sim.wait(60_000);
      expect(queueText(sim)).toContain(error);
      expect(sim.logged(/zfs snapshot/)).toEqual([]);
    })(),
  );

  test(
    "sends the disk again itself if the replica disappears before the job's first run",
    withGuest(async (sim) => {
      before(sim, /pve1: zfs rename/, () => sim.node("pve2").volumes.delete(DISK));
      await sim.run("pve1", replicate());
      await untilSynced(sim);
      expectReplicated(sim);
      expect(sim.logged(/^pve2: zfs recv/)).toHaveLength(2);
    }),
  );

  test(
    "is cancelled, and deletes its snapshot, when the target leaves the cluster",
    withGuest(async (sim) => {
      const source = sim.node("pve1");
      const withoutTarget = source.read(MASTER_CONF)?.replace(/ {2}node \{\s+name: pve2[^}]*\}\n/, "");
      before(sim, /pve2: zfs recv/, () => source.write(MASTER_CONF, withoutTarget));
      await sim.run("pve1", replicate());
      await untilSynced(sim);
      expect([snapshotsOn(sim, "pve1"), jobsText(sim)]).toEqual([[], ""]);
    }),
  );

  test("protects both nodes before it is queued", () =>
    simulate({ isProtected: false }, async (sim) => {
      await sim.addGuest("100");
      await sim.run("pve1", replicate());
      expect(sim.logged(/systemctl (?:re)?start tailmox-(?:protect|copy)/)).toEqual([
        "pve1: systemctl restart tailmox-protect.service",
        "pve2: systemctl restart tailmox-protect.service",
        "pve1: systemctl start tailmox-copy.service",
      ]);
    }));

  test(
    "waits for its seed disk, which is not imported over another disk of the same name",
    withGuest(async (sim) => {
      const figures = { askedMs: 0, datasets: [DISK], sent: [], totalBytes: 1, leftBytes: 1, mbit: 1 };
      await sim.run("pve1", ({ here }) =>
        enqueue(here, [{ guest: "100", target: "pve2", stage: "by disk", ...figures }]),
      );
      await sim.wait(60_000);
      sim.node("pve2").write("/mnt/usb/tailmox-copy/100-to-pve2/1/parts", "");
      sim.node("pve2").volumes.set(DISK, { data: ["of another guest"], snapshots: [] });
      const options = { seedFrom: "/mnt/usb", command: "replicate", yes: true, dryRun: false };
      const error = await sim
        .run("pve2", (cluster, ui) => importSeed(cluster, options, ui))
        .catch((thrown: unknown) => thrown);
      expect(error).toMatchObject({ code: "E_COPY_IN_THE_WAY" });
      expect(sim.logged(/zfs/)).toEqual([]);
    }),
  );

  test("is completed by a second run of a command that was killed", async () => {
    const kills = await killAtEachChange({}, async (sim, interrupted) => {
      await sim.addGuest("100");
      await interrupted("pve3", replicate());
      await sim.run("pve3", replicate());
      await untilSynced(sim);
      expectReplicated(sim);
    });
    expect(kills).toBeGreaterThan(3);
  });

  test("is completed by a service that is killed before any one of its commands", async () => {
    let count = 0;
    for (let wasKilled = true; wasKilled; count++) {
      wasKilled = await simulate({}, async (sim) => {
        await sim.addGuest("100");
        sim.write("100");
        await sim.run("pve1", replicate());
        let left = count;
        sim.interceptors.push((line) => {
          if (/zfs (?!list|holds)|pvesr/.test(line) && left-- === 0)
            stopUnit(sim.node("pve1"), "tailmox-copy.service");
          return undefined;
        });
        await until(() => left < 0 || queueText(sim) === undefined);
        const isKilled = left < 0;
        await sim.run("pve1", replicate());
        await untilSynced(sim);
        expectReplicated(sim);
        return isKilled;
      });
    }
    expect(count).toBeGreaterThan(10);
  });
});

describe("replicate changes nothing", () => {
  const refuses = async (sim: Simulator, code: string, options: Parameters<typeof replicate>[0] = {}) => {
    const error = await sim.run("pve1", replicate(options)).catch((thrown: unknown) => thrown);
    expect(error).toMatchObject({ code });
    expect(sim.logged(/zfs|pvesr|copies/)).toEqual([]);
  };

  test.each([
    ["without consent", "E_NOT_AGREED", { yes: false }],
    ["for an unknown node", "E_NO_SUCH_NODE", { target: "pve9" }],
    ["for an unknown guest", "E_COPY_GUEST", { guests: ["999"] }],
    ["for the guest's own node", "E_COPY_GUEST", { target: "pve1" }],
    ["without a rate limit on a link that is not shaped", "E_BANDWIDTH_UNKNOWN", { limitMbit: undefined }],
  ])("%s", (_, code, options) => withGuest((sim) => refuses(sim, code, options))());

  test(
    "in a dry run",
    withGuest(async (sim) => {
      expect(await sim.run("pve1", replicate({ dryRun: true }))).toMatchObject({ outcome: "dry run" });
      expect(sim.logged(/zfs|pvesr|copies/)).toEqual([]);
    }),
  );

  test(
    "if the target has another disk of the same name",
    withGuest(async (sim) => {
      sim.node("pve2").volumes.set(DISK, { data: ["of another guest"], snapshots: [] });
      await refuses(sim, "E_COPY_IN_THE_WAY");
    }),
  );

  test(
    "while Proxmox is removing the job",
    withGuest(async (sim) => {
      sim.node("pve1").write(JOBS, "local: 100-0\n\ttarget pve2\n\tremove_job full\n\tdisable\n");
      await refuses(sim, "E_COPY_IN_THE_WAY");
    }),
  );

  test(
    "if the target lacks the space",
    withGuest(async (sim) => {
      fakeListing(sim, "pve2", 10);
      await refuses(sim, "E_COPY_ROOM");
    }),
  );

  test(
    "if the source lacks the space for a snapshot",
    withGuest(async (sim) => {
      fakeListing(sim, "pve1", 100_000, THICK);
      await refuses(sim, "E_COPY_ROOM");
    }),
  );

  test(
    "if the replica of an encrypted disk would not be encrypted",
    withGuest(async (sim) => {
      fakeListing(sim, "pve1", 1e12, ENCRYPTED);
      sim.interceptors.push((line) => (line.includes("dpkg-query") ? { stdout: "9.1.3" } : undefined));
      await refuses(sim, "E_COPY_STORAGE");
    }),
  );

  test(
    "for a clone of something that is not a template",
    withGuest(async (sim) => {
      fakeListing(sim, "pve1", 1e12, `${DISK}\t0\t0\t0\t0\trpool/data/other@one\t-\t-\n`);
      await refuses(sim, "E_COPY_STORAGE");
    }),
  );

  test(
    "if the seed disk is attached to another node than the guest's",
    withGuest(
      async (sim) => {
        const error = await sim
          .run("pve1", replicate({ seedTo: "/mnt/usb" }))
          .catch((thrown: unknown) => thrown);
        expect(error).toMatchObject({ code: "E_COPY_DISK", message: "guest 100 is on pve3" });
      },
      { on: "pve3" },
    ),
  );
});

test.each([
  [5, "--rate 1", [expect.stringMatching(/^!! .* up to 8 Mbit\/s, not 5 Mbit\/s/)]],
  [12, "--rate 1.5", []],
])(
  "a rate of %i Mbit/s reaches an existing job as %s, with a warning if it was raised",
  (limitMbit, option, warnings) =>
    withGuest(
      async (sim) => {
        expect(await sim.run("pve1", replicate({ limitMbit }))).toMatchObject({
          outcome: "changed",
          warnings: [...warnings, "If pve1 fails, guest 100 starts on pve2."],
        });
        expect(sim.logged(/pvesr/)).toEqual([`pve1: pvesr update 100-0 ${option}`]);
      },
      { replicas: ["pve2"] },
    )(),
);
