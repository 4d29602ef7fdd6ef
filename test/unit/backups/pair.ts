/** pve1 at home, whose guests cannot have a replica, and pve2 at another site. */

import { basename } from "node:path";
import { parseSections } from "../../../src/pve/files/section-file.ts";
import { changeSetting } from "../../../src/settings/change.ts";
import { STAGES } from "../../../src/setup/setup.ts";
import {
  ARCHIVES_PATH,
  BACKUP_COPIES_STATE,
  COPIES_STORAGE,
  COPIES_UNIT,
} from "../../../src/state/records/backup-copies.ts";
import { BACKUP_COPIES } from "../../../src/state/settings/keys.ts";
import { type ArchiveFile, archivesOn } from "../../sim/archives.ts";
import { untilIdle } from "../../sim/days.ts";
import { type Home, loadHome } from "../../sim/homes.ts";
import { readLarge } from "../../sim/large-files.ts";
import { runJobNow } from "../../sim/programs/archive-jobs.ts";
import { isActive } from "../../sim/programs/systemd.ts";
import type { Simulator } from "../../sim/simulator.ts";
import { STORAGES } from "../../sim/storage-config.ts";
import { OPTIONS } from "../failover/on-simulator.ts";
import { type Run, runSetup } from "../setup/simulated.ts";

export const PAIR = {
  nodes: 2,
  qdevice: true,
  storage: "thin",
  namedSites: { home: ["pve1"], parents: ["pve2"] },
} as const;
export const GIB = 2 ** 30;

export const LOCAL = "dir: local\n\tpath /var/lib/vz\n\tcontent iso,vztmpl,backup,images,rootdir\n\n";
export const thinOn = (nodes: string) =>
  `lvmthin: local-lvm\n\tthinpool data\n\tvgname pve\n\tcontent rootdir,images\n\tnodes ${nodes}\n\n`;
export const ZFS_AWAY =
  "zfspool: local-zfs\n\tpool rpool/data\n\tsparse\n\tcontent images,rootdir\n\tnodes pve2\n\n";
export const NAS =
  "nfs: nas\n\texport /guests\n\tpath /mnt/pve/nas\n\tserver 192.168.1.5\n\tcontent images,rootdir,backup\n\tnodes pve1\n\n";

/** Its disk is 40 % full. */
export const container = (id: string, gib: number, more = "", storage = "local") =>
  `hostname: ct${id}\nmemory: 512\nonboot: 1\nrootfs: ${storage}:${id}/vm-${id}-disk-0.raw,size=${gib}G\n${more}`;

export interface Pair {
  /** By default, only pve2 has a thin pool, and container 100 has 4 GiB of data in a directory. */
  readonly storages?: string;
  readonly guests?: Home["guests"];
  readonly home?: Home["sizes"];
  readonly away?: Home["sizes"];
}

export async function loadPair(sim: Simulator, pair: Pair = {}): Promise<void> {
  const { storages = LOCAL + thinOn("pve2"), guests = { 100: container("100", 10) } } = pair;
  const { home = { local: [225, 18] }, away = { local: [94, 4], "local-lvm": [794] } } = pair;
  sim.node("pve1").write(STORAGES, storages);
  for (const node of sim.nodes) node.thinPools.clear();
  for (const { name } of sim.nodes.slice(1)) await loadHome(sim, { storages, sizes: away }, name);
  await loadHome(sim, { storages, guests, sizes: home });
  await sim.applySettings();
}

const OTHER_STAGES = STAGES.flatMap(({ id }) => (id === "backups" ? [] : id));
export const ONLY_BACKUPS = { skip: OTHER_STAGES };

/** Runs only the stage of the backups, and returns its state. */
export async function setUpBackups(sim: Simulator, run: Run = {}) {
  return (await runSetup(sim, { ...ONLY_BACKUPS, ...run })).backups;
}

export const switchCopies = (sim: Simulator, value: "on" | "off") =>
  sim.run("pve1", (cluster, ui) =>
    changeSetting(cluster, { setting: BACKUP_COPIES, declared: BACKUP_COPIES }, value, OPTIONS, ui),
  );

/** "Run now" for a job, on a node. */
export async function backUpNow(sim: Simulator, id = "tailmox-backups", node = "pve1"): Promise<void> {
  runJobNow(sim.node(node), id);
  await untilIdle(sim);
}

/** The timer runs, after any pause for a failed copy, and the copies that it starts end. */
export async function copyNow(sim: Simulator): Promise<void> {
  sim.clock.leap(31);
  await sim.wait(60_000);
  await sim.applySettings();
  while (sim.nodes.some((node) => isActive(node, COPIES_UNIT))) await sim.wait(10_000);
}

export const jobsIn = (sim: Simulator, node = "pve1") =>
  Object.fromEntries(
    parseSections(sim.node(node).read("/etc/pve/jobs.cfg") ?? "").map(({ id, settings }) => [
      id,
      Object.fromEntries(settings),
    ]),
  );

export const promisesIn = (sim: Simulator) =>
  BACKUP_COPIES_STATE.schema.parse(
    JSON.parse(sim.node("pve1").read(BACKUP_COPIES_STATE.path) ?? '{"backupCopies":[]}'),
  ).backupCopies;

export const copiesOn = (sim: Simulator, node: string, id?: string) =>
  archivesOn(sim.node(node), COPIES_STORAGE, id).map((path) => basename(path));

/** The last write in each archive of a guest on a node. */
export const lastWritesOn = (sim: Simulator, node: string, id = "100") =>
  copiesOn(sim, node, id).map((name) =>
    readLarge<ArchiveFile>(sim.node(node), `${ARCHIVES_PATH}/${name}`)?.disks[0]?.[1].at(-1),
  );

export async function problemsIn(sim: Simulator) {
  const parts = (await sim.applySettings())
    .flatMap((one) => one.parts)
    .filter(({ id }) => id === "backup-copies");
  return parts.flatMap(({ problems, error }) => [
    ...problems,
    ...(error ? [{ id: "error", what: error.what }] : []),
  ]);
}

export const rootPeakOf = (sim: Simulator, node: string) =>
  sim.node(node).recordOf("/dev/mapper/pve-root").peak;
