import { expect, test } from "bun:test";
import { planBackup } from "../../../src/replica-plan/backup.ts";
import { COPIES_STORAGE, STOP_TAG } from "../../../src/state/records/backup-copies.ts";
import { CT, clusterOf, type Files, guestOf } from "../placement/assessed.ts";

/* Guest 1 is on node a, which is at home with c. Node b is away. Each storage's name says where its servers are. */

const STORAGES = `zfspool: zfs; pool p
zfspool: only-a; pool q; nodes a
dir: local; path /var/lib/vz
dir: ${COPIES_STORAGE}; path /var/lib/vz/copies
nfs: far; server cloud; path /mnt/pve/far
nfs: far-for-a; server cloud; path /mnt/pve/far-for-a; nodes a
nfs: unknown; server hidden; path /mnt/pve/unknown
pbs: near; server nas
rbd: both; monhost cloud nas`;

const sightings = [
  { id: "cloud", kind: "far" },
  { id: "nas", kind: "near" },
];
const FILES: Files = {
  storages: `${STORAGES.replaceAll("\n", "\n\n").replaceAll("; ", "\n\t")}\n`,
  storageServers: JSON.stringify({ observers: [{ id: "a", mounts: [], sightings }] }),
  settings: JSON.stringify({ settings: { "site.a": "home", "site.c": "home", "site.b": "away" } }),
  jobs: "",
};

interface Case {
  readonly config?: string;
  readonly files?: Files;
  /** The storage and the schedule of the owner's backup job. */
  readonly job?: readonly [storage: string, schedule?: string];
  readonly awaitsReplica?: boolean;
}

function planOf({ config, files, job, awaitsReplica = false }: Case): string {
  const all = { ...FILES, ...files };
  const jobs = (job ? [job] : []).map(([storage, schedule = "02:00"]) => ({
    ...{ title: "backup job mine", id: "mine", excluded: [], selects: () => true },
    options: new Map(Object.entries({ storage, schedule })),
  }));
  const plan = planBackup(guestOf(config, all), jobs, {
    ...{ cluster: clusterOf(all), nodes: ["a", "b", "c"], adjustments: [] },
    ...{ awaitsReplica: () => awaitsReplica, nowMs: Date.UTC(2026, 0, 5) },
  });
  return "reason" in plan ? plan.reason : "mode" in plan ? plan.mode : plan.step;
}

const on = (storage: string) => ({ config: `scsi0: ${storage}:vm-1-disk-0` });
const jobTo = (node: string, more = "") => ({ files: { jobs: `local: 1-0\n\ttarget ${node}\n${more}` } });
const FUSE = `${CT}features: fuse=1`;

test.each<[string, string, Case]>([
  ["its disk is at another site", "offsite-disks", on("far")],
  ["its disk is on a server at an unknown site", "snapshot", on("unknown")],
  ["only some servers of its disk are at another site", "snapshot", on("both")],
  ["no node at another site can use its disk", "snapshot", on("far-for-a")],
  ["the owner's job writes to another site", "offsite-job", { job: ["far"] }],
  ["the owner's job writes to a server at an unknown site", "copy", { job: ["unknown"] }],
  ["the owner's job writes to the node's own disk", "copy", { job: ["local"] }],
  ["the owner's job writes to a backup server at home", "snapshot", { job: ["near"] }],
  ["the owner's job writes to tailmox's storage", "snapshot", { job: [COPIES_STORAGE] }],
  ["the only job that could take it never runs", "snapshot", { config: FUSE, job: ["far", "2020-01-01"] }],
  ["it may use FUSE, and has a weekly job", "copy", { config: FUSE, job: ["local", "sun 01:00"] }],
  ["it has a replica at another site", "replica", jobTo("b")],
  ["its replica is at home", "snapshot", jobTo("c")],
  ["its replica is being removed", "snapshot", jobTo("b", "\tremove_job full\n")],
  ["its job cannot take its disk", "snapshot", { ...on("only-a"), ...jobTo("b") }],
  ["its replica is on its way", "replica", { config: CT, awaitsReplica: true }],
  ["its replica waits for the owner's decision", "snapshot", { config: FUSE, awaitsReplica: true }],
  ["the sites are not known", "snapshot", { files: { settings: "" } }],
  ["it is still being created", "unwanted", { config: "lock: create" }],
  [
    "the owner allows a stop that HA forbids",
    "snapshot",
    { config: `${FUSE}\ntags: ${STOP_TAG}`, files: { haResources: "ct: 1\n\tstate started\n" } },
  ],
])("if %s, the plan for a guest's backup is %p", (_, expected, given) => {
  expect(planOf(given)).toBe(expected);
});
