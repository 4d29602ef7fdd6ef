/** One table of unusual guests. Every command has to say the same about each, and every advised command has to help. */

import { expect, test } from "bun:test";
import { CONFIG_PROBES } from "../../../src/cluster/guests/guest-configs.ts";
import { testFailovers } from "../../../src/failover/index.ts";
import { gather } from "../../../src/host/gather.ts";
import { watchProtection } from "../../../src/monitor/protection.ts";
import { NODE_PROBES } from "../../../src/placement/node-facts.ts";
import { listReplicas } from "../../../src/replication/index.ts";
import { readGuestFacts, siteStatus } from "../../../src/status/site-status.ts";
import { runAdvice } from "../../sim/advice.ts";
import { DEFAULT_STORAGES, type Home } from "../../sim/homes.ts";
import type { Simulator } from "../../sim/simulator.ts";
import { replicate } from "../replication/simulated.ts";
import { afterSetup, loseHome, type Story } from "./home-story.ts";

type Step = "replica" | "partial-replica" | "none";
/** In a configuration, ID stands for the VMID. `code` is the reason why a disk is not replicated. */
type Row = readonly [config: string, step: Step, code?: string, remedy?: string];

const OTHERS = "dir: hdd\n\tpath /mnt/hdd\n\tcontent images,rootdir\n\n";
const NAS = "nfs: nas\n\tserver 192.168.1.5\n\texport /guests\n\tcontent images,rootdir\n\tnodes pve1\n\n";
const TANK = "zfspool: tank\n\tpool tank\n\tcontent images,rootdir\n\n";
const ZFS_HOST =
  "dir: local\n\tpath /var/lib/vz\n\tcontent iso,vztmpl,backup\n\nzfspool: local-zfs\n\tpool rpool/data\n\tcontent images,rootdir\n\n";

const file = (storage: string, gib: number, number = 0) =>
  `${storage}:ID/vm-ID-disk-${number}.raw,size=${gib}G`;

/** The rows that hold for both kinds of storage. */
function commonRows(vm: string, ct: string): Row[] {
  return [
    [vm, "replica"],
    [`${ct}mp0: /mnt/hdd/films,mp=/films\n`, "partial-replica", "bind-mount", "back-up"],
    [`${vm}scsi1: /dev/disk/by-id/ata-ID,size=500G\n`, "partial-replica", "passed-through", "back-up"],
    [`${vm}scsi1: ${file("hdd", 4000, 1)}\n`, "partial-replica", "unsupported-storage", "back-up"],
    [`${vm}scsi1: tank:vm-ID-disk-1,size=8G\n`, "partial-replica", "no-zfs-on-target", "move"],
    [`${vm}scsi1: ${file("nas", 8, 1)}\n`, "partial-replica", "shared-storage", "move"],
    [`scsi0: ${file("hdd", 8)}\n`, "none", "unsupported-storage", "move"],
    [`rootfs: ${file("hdd", 8)}\n`, "none", "unsupported-storage", "move"],
    [`scsi0: ${file("nas", 8)}\n`, "none", "shared-storage", "move"],
    [`scsi0: ${file("hdd", 3000)}\n`, "none", "unsupported-storage", "back-up"],
  ];
}

const [THIN_VM, THIN_CT] = [
  "scsi0: local-lvm:vm-ID-disk-0,size=8G\n",
  "rootfs: local-lvm:vm-ID-disk-0,size=8G\n",
];
const [ZFS_VM, ZFS_CT] = [
  "scsi0: local-zfs:vm-ID-disk-0,size=8G\n",
  "rootfs: local-zfs:subvol-ID-disk-0,size=8G\n",
];

const ON_THIN: readonly Row[] = [
  ...commonRows(THIN_VM, THIN_CT),
  [`${THIN_CT}features: fuse=1\nmemory: 999999\n`, "replica"],
  [`${THIN_VM}scsi1: local-lvm:vm-ID-disk-1,replicate=0,size=8G\n`, "partial-replica", "skipped", "include"],
  [`${THIN_VM}unused0: hdd:ID/vm-ID-disk-1.raw\n`, "partial-replica", "unsupported-storage", "move"],
];

const ON_ZFS: readonly Row[] = [
  ...commonRows(ZFS_VM, ZFS_CT),
  [`${ZFS_VM}unused0: hdd:ID/vm-ID-disk-1.raw\n`, "none", "unsupported-storage", "move"],
];

const idOf = (index: number) => `${100 + index}`;

function homeOf(own: string, rows: readonly Row[]): Home {
  const guests = rows.map(([config], index) => [
    idOf(index),
    `onboot: 1\n${config.replaceAll("ID", idOf(index))}`,
  ]);
  const sizes = { hdd: [16_000], "local-lvm": [794], "local-zfs": [794] } as const;
  return { storages: own + OTHERS + NAS + TANK, guests: Object.fromEntries(guests), sizes };
}

const protections = async (sim: Simulator) =>
  (await sim.run("pve2", listReplicas)).flatMap(({ protection }) => protection ?? []);

/** The VMIDs that follow a pattern on the screen, whose lines may be wrapped. */
function named(screen: string, pattern: string): string[] {
  const lists = screen.replace(/\s+/g, " ").matchAll(new RegExp(`${pattern} guests? ([\\d, ]+)`, "g"));
  return [...new Set([...lists].flatMap(([, ids = ""]) => ids.match(/\d+/g) ?? []))].sort();
}

async function follow(sim: Simulator, id: string, fix: string): Promise<void> {
  const [advice = "", next = ""] = fix.split("; then ");
  if (advice.includes("must be stopped")) await runAdvice(sim, `pct stop ${id}`, "pve1");
  await runAdvice(sim, advice);
  if (next === `tailmox replicate ${id} pve2`) await sim.run("pve1", replicate({ guests: [id] }));
}

async function statusAndDashboard(sim: Simulator) {
  return sim.run("pve2", async (cluster) => {
    const inspection = await cluster.inspect({ withinMs: 8_000 });
    if (!inspection) throw new Error("pve2 is in no cluster");
    const reports = ["pve1", "pve2"].map(async (name) => {
      const gathered = await gather(await cluster.node(name), { ...CONFIG_PROBES, ...NODE_PROBES }, 8_000);
      return [name, { answers: gathered?.answers ?? new Map(), seldomMs: 1, nowMs: 1 }] as const;
    });
    const { known } = siteStatus(inspection.facts, await readGuestFacts(inspection));
    return {
      status: known.find(({ nodes }) => nodes.includes("pve1"))?.ifLost.guests ?? [],
      dashboard: watchProtection()(inspection.facts, new Map(await Promise.all(reports)), sim.clock.now())
        .protection,
    };
  });
}

/** A backup would hide why a guest has no replica. */
function beforeFirstBackup(
  home: Home,
  body: (story: Story) => Promise<void>,
  storages: string,
): Promise<void> {
  const away: Home = { storages, sizes: { "local-lvm": [794], "local-zfs": [794] } };
  return afterSetup(home, body, away, false, undefined, true);
}

test.each([
  ["LVM-thin", ON_THIN, DEFAULT_STORAGES],
  ["ZFS", ON_ZFS, ZFS_HOST],
] as const)("on %s, every command gives each guest the same verdict", (_, rows, storages) =>
  beforeFirstBackup(
    homeOf(storages, rows),
    async (story) => {
      const { sim, screen } = story;
      const idsWith = (...steps: readonly Step[]) =>
        rows.flatMap(([, step], index) => (steps.includes(step) ? idOf(index) : []));
      const [replicated, partial, none] = [
        idsWith("replica", "partial-replica"),
        idsWith("partial-replica"),
        idsWith("none"),
      ];
      const [join = "", setup = ""] = screen.split("Plan for the cluster");
      expect(named(join, "if there is room for it:")).toEqual(replicated);
      expect(named(join, "Not protected by a replica:")).toEqual(none);
      // A bind mount gets a mirror instead.
      const lacking = partial.filter((id) => rows[Number(id) - 100]?.[2] !== "bind-mount");
      expect(named(join, "The replica of")).toEqual(lacking);
      expect(named(setup, "The replica of")).toEqual(lacking);
      expect(named(setup, "Cannot replicate")).toEqual(none);
      const jobs = await sim.run("pve2", (cluster) => cluster.replication.jobs());
      expect(jobs.map(({ guest }) => guest).sort()).toEqual(replicated);

      const listed = (await protections(sim)).map(({ replica, source, obstacles }) => {
        const disk = replica?.disks.find(({ code }) => code !== null);
        expect(source).toBe(replica?.step === "none" ? "none" : "replica");
        expect(obstacles.map(({ code }) => code)).toEqual(
          replica?.step === "none" && disk?.code ? [disk.code] : [],
        );
        return [replica?.step, ...(disk ? [disk.code, disk.remedy] : [])];
      });
      expect<unknown>(listed).toEqual(rows.map(([, ...expected]) => expected));

      const { status, dashboard } = await statusAndDashboard(sim);
      // The guest never reads an unused disk, so it starts as it is.
      const verdicts = rows.map(([config, step]) =>
        step === "none"
          ? "unprotected"
          : step === "replica" || config.includes("unused")
            ? "starts"
            : "adjusted",
      );
      expect(status.map(({ verdict }) => verdict)).toEqual(verdicts);
      expect(dashboard?.guests.map(({ verdict }) => verdict)).toEqual(verdicts);

      const accepted: string[] = [];
      for (const id of rows.map((_row, index) => idOf(index)))
        await sim.run("pve1", replicate({ guests: [id], dryRun: true })).then(
          () => accepted.push(id),
          (error: unknown) => expect(error).toMatchObject({ code: "E_COPY_STORAGE" }),
        );
      expect(accepted).toEqual(replicated);

      const options = {
        node: "pve1",
        guests: [],
        all: true,
        acceptRisks: ["missing-data"],
        waitMs: 60_000,
        command: "failover",
      };
      const tests = await sim.run("pve2", (cluster, ui) =>
        testFailovers(cluster, { ...options, yes: true, dryRun: false }, ["pve1"], ui),
      );
      const passed = tests?.flatMap(({ guests }) => guests.flatMap(({ guest, ok }) => (ok ? guest : [])));
      expect(passed?.sort()).toEqual(replicated);
      expect((await loseHome(story)).started).toEqual(replicated);
    },
    storages,
  ),
);

test.each([
  ["LVM-thin", ON_THIN, DEFAULT_STORAGES],
  ["ZFS", ON_ZFS, ZFS_HOST],
] as const)("on %s, each advised command gives its guest a complete replica", (_, rows, storages) =>
  beforeFirstBackup(
    homeOf(storages, rows),
    async ({ sim }) => {
      const fixable = rows.flatMap(([config, step, , remedy], index) =>
        remedy === "back-up" || step === "replica" || (step !== "none" && config.includes("unused"))
          ? []
          : index,
      );
      // On ZFS, a disk that was left out has "Skip replication" until the next fix clears it.
      for (const _round of [1, 2]) {
        const before = await protections(sim);
        for (const index of fixable) {
          const { obstacles = [], adjustments = [] } = before[index] ?? {};
          for (const { fix } of [...obstacles, ...adjustments]) await follow(sim, idOf(index), fix);
        }
        await sim.wait(20 * 60_000);
      }
      const after = await protections(sim);
      expect(
        fixable.map((index) => `${idOf(index)} ${after[index]?.replica?.step} ${after[index]?.text}`),
      ).toEqual(fixable.map((index) => `${idOf(index)} replica starts on pve2`));
    },
    storages,
  ),
);
