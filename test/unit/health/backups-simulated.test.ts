/** What the reports say about a guest that has only a backup. */

import { expect, test } from "bun:test";
import { readClusterFacts } from "../../../src/cluster/guests/cluster-facts.ts";
import { diagnoseCluster } from "../../../src/health/doctor.ts";
import { replicasOf } from "../../../src/monitor/guests.ts";
import { readReplicaList } from "../../../src/replication/list.ts";
import { applySettings } from "../../../src/settings/apply.ts";
import { backupListingPart } from "../../../src/settings/parts/backup-listing.ts";
import { backupJobsPart } from "../../../src/settings/parts/backups.ts";
import { BACKUP_COPIES_STATE, type BackupCopy } from "../../../src/state/records/backup-copies.ts";
import { BACKUP_LISTINGS_STATE } from "../../../src/state/records/backup-listings.ts";
import { readStatus } from "../../../src/status/overview.ts";
import { meters } from "../../sim/meter.ts";
import { backUp } from "../../sim/programs/backups.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { type Homes, setServer, TWO_SITES, twoHomes } from "../failover/from-backup/two-homes.ts";

const HOMES: Homes = {
  home: ["spinner"],
  away: ["local-lvm"],
  guest: "rootfs: spinner:100/vm-100-disk-0.raw,size=8G\nenv: TOKEN=secret\n",
};

/** The guest's node records its new backup first, which makes the other node look. */
async function runTimers(sim: Simulator): Promise<void> {
  for (const name of ["pve1", "pve2"])
    await sim.run(name, (cluster) => applySettings(cluster, {}, [backupListingPart]), { isService: true });
}

async function passHours(sim: Simulator, hours: number): Promise<void> {
  sim.clock.leap(hours * 60);
  await sim.wait(60_000);
}

const status = (sim: Simulator) => sim.run("pve2", (cluster) => readStatus(cluster, 1_600));

async function fatesOf(sim: Simulator) {
  const reports = [await status(sim), await sim.run("pve2", readReplicaList)];
  return reports.map(({ sites }) => sites?.known[0]?.ifLost.guests?.[0]);
}

/** `status` and `doctor` must agree. */
async function findingsOf(sim: Simulator) {
  const isAboutIt = ({ id }: { id: string }) => ["backup-copy-late", "guest-cannot-start"].includes(id);
  const { findings } = await sim.run("pve2", (cluster) => diagnoseCluster(cluster, 8_000));
  const own = findings.filter(isAboutIt);
  expect((await status(sim)).cluster?.findings.filter(isAboutIt).map(({ id }) => id)).toEqual(
    own.map(({ id }) => id),
  );
  return own;
}

function promise(sim: Simulator, more: Partial<BackupCopy> = {}): void {
  const copy = {
    guest: "100",
    from: "pve1",
    to: "pve2",
    sinceMs: sim.clock.now(),
    storage: "vault",
    schedule: "01:30",
  };
  sim.node("pve1").write(BACKUP_COPIES_STATE.path, JSON.stringify({ backupCopies: [{ ...copy, ...more }] }));
}

const ARRIVED = { last: { archive: "a", bytes: 1, sentBytes: 1, atMs: 0 } };

test("status, replicate and the dashboard's table give the same backup, and follow a new one", () =>
  simulate(TWO_SITES, async (sim) => {
    await twoHomes(sim, HOMES);
    for (const _ of [1, 2]) {
      await passHours(sim, 5);
      const time = sim.seconds;
      backUp(sim, "100");
      await runTimers(sim);
      expect(await fatesOf(sim)).toMatchObject(Array(2).fill({ verdict: "starts", source: "backup", time }));
      const facts = await sim.run("pve2", ({ here }) => readClusterFacts(here));
      const log = `guest 100 web\nbackup 100 ${time + 900} failed vzdump|/mnt/pve/other/dump/a.tar\n`;
      const answers = new Map([["guests", { exitCode: 0, stdout: log }]]);
      expect(replicasOf(new Map([["pve1", { answers }]]), facts).copies).toMatchObject([
        { place: "vault", time, ok: false },
      ]);
    }
    expect(sim.node("pve2").read(BACKUP_LISTINGS_STATE.path)).not.toContain("secret");
  }));

test("a backup on the NAS at home is no protection against the loss of home", () =>
  simulate(TWO_SITES, async (sim) => {
    await twoHomes(sim, HOMES);
    await setServer(sim, "vault", "home");
    await runTimers(sim);
    expect(await fatesOf(sim)).toMatchObject(Array(2).fill({ verdict: "unprotected" }));
    // That stays so if the other site cannot even list that NAS.
    sim.interceptors.push((line) => (/^pve2: .*vault\/content/.test(line) ? { exitCode: 255 } : undefined));
    backUp(sim, "100");
    await runTimers(sim);
    expect(await fatesOf(sim)).toMatchObject(Array(2).fill({ verdict: "unprotected" }));
  }));

test("the timer lists nothing until a backup has ended or a day has begun, and reads each archive once", () =>
  simulate(TWO_SITES, async (sim) => {
    await twoHomes(sim, HOMES);
    await runTimers(sim);
    await passHours(sim, 1);
    const lines: string[] = [];
    meters.set(sim, (line) => void (line.includes("pvesh") && lines.push(line)));
    await runTimers(sim);
    expect(lines).toEqual([]);
    sim.clock.leap(Math.ceil((86_400_000 - (sim.clock.now() % 86_400_000)) / 60_000));
    await runTimers(sim);
    expect(lines.filter((line) => line.includes("vault/content"))).toHaveLength(2);
    expect(lines.filter((line) => line.includes("extractconfig"))).toEqual([]);
  }));

test.each([true, false])(
  "the owner's own job is late after two missed nights (its server can be listed: %p)",
  (isListed) =>
    simulate(TWO_SITES, async (sim) => {
      await twoHomes(sim, HOMES);
      sim
        .node("pve1")
        .write("/etc/pve/jobs.cfg", "vzdump: nightly\n\tschedule 02:00\n\tall 1\n\tstorage vault\n");
      sim.interceptors.push((line) =>
        !isListed && line.includes("vault/content") ? { exitCode: 255 } : undefined,
      );
      const lateAfter = async (hours: number) => {
        await passHours(sim, hours);
        await runTimers(sim);
        await sim.run("pve1", (cluster) => applySettings(cluster, {}, [backupJobsPart]), { isService: true });
        return (await status(sim)).cluster?.findings.filter(({ id }) => id === "backup-late");
      };
      expect(await lateAfter(60)).toEqual([]);
      expect(await lateAfter(10)).toMatchObject([
        { fix: expect.stringContaining("vzdump 100 --storage vault") },
      ]);
      backUp(sim, "100");
      expect(await lateAfter(1)).toEqual([]);
    }),
);

test("a copy is late after a missed night, until the next one arrives", () =>
  simulate(TWO_SITES, async (sim) => {
    await twoHomes(sim, HOMES);
    promise(sim, ARRIVED);
    await runTimers(sim);
    await passHours(sim, 40);
    expect(await findingsOf(sim)).toEqual([]);
    await passHours(sim, 4);
    expect(await findingsOf(sim)).toMatchObject([
      {
        level: "danger",
        what: expect.stringContaining("guest 100 from pve1 to pve2 is overdue: the oldest"),
      },
    ]);
    backUp(sim, "100");
    await runTimers(sim);
    expect(await findingsOf(sim)).toEqual([]);
  }));

test.each([
  [
    "that the owner has made weekly is not late after five days",
    { ...ARRIVED, storage: "tailmox-backups", schedule: "sun 01:00" },
    0,
  ],
  [
    "without room has a finding of its own",
    { obstacle: { code: "no-room", node: "pve1", reason: "", sinceMs: 0 } },
    0,
  ],
  ["that the guest's former node has promised is not expected", { from: "pve2", to: "pve1" }, 0],
  ["that is the first is late after five days", {}, 1],
] as const)("a copy %s", (_, more, count) =>
  simulate(TWO_SITES, async (sim) => {
    await twoHomes(sim, HOMES);
    await setServer(sim, "vault", "schedule" in more ? "parents" : "home");
    promise(sim, more);
    await runTimers(sim);
    await passHours(sim, 3 * 24);
    expect(await findingsOf(sim)).toEqual([]);
    await passHours(sim, 2 * 24);
    expect(await findingsOf(sim)).toHaveLength(count);
  }),
);

test("a copy that the other site has no room to restore is reported", () =>
  simulate(TWO_SITES, async (sim) => {
    await twoHomes(sim, { ...HOMES, sizes: { "local-lvm": [4] } });
    promise(sim, ARRIVED);
    await runTimers(sim);
    expect(await findingsOf(sim)).toMatchObject([
      { id: "guest-cannot-start", guest: "100", level: "danger" },
    ]);
  }));
