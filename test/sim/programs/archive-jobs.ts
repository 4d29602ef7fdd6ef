import { basename } from "node:path/posix";
import { isOn, listOf, parseSections, type Section, setting } from "../../../src/pve/files/section-file.ts";
import { nextRunMs } from "../../../src/pve/replication/schedule.ts";
import { ARCHIVES_PATH } from "../../../src/state/records/backup-copies.ts";
import { type ArchiveFile, archivesOn, findArchive, folderOn, pathOf } from "../archives.ts";
import { fileSystemOf, readLarge, removeLarge, writeLarge } from "../large-files.ts";
import { sectionOf } from "../storage-config.ts";
import { assertActive } from "../storage-status.ts";
import { findVolume, kindOf, storageOf, volidsOn } from "../storages.ts";
import { bytesIn, type Call, Exit, type Program, type SimNode, type World } from "../world.ts";
import { contentOf } from "./backups.ts";
import { fuseUsers } from "./guest-processes.ts";
import { editConfig, inTask, isContainer, parsedOn } from "./guest-tasks.ts";
import { assertUnlocked, beginStart } from "./guests.ts";
import { isActive, startUnit } from "./systemd.ts";

/*
 * Proxmox's scheduled backup jobs that write archives into a directory (docs/dev/facts/proxmox.md#making-a-backup). An archive
 * is as large as its guest's data, as if nothing could be compressed, and a backup takes half a minute.
 */

const BACKUP_MS = 30_000;
/** The part of that in which the mode "suspend" copies the files before it freezes the container. */
const FIRST_COPY_MS = 2_000;
const EXTENSIONS: Readonly<Record<string, string>> = { gzip: ".gz", zstd: ".zst", 0: "" };

/** The jobs without a script run only in these simulations, because most tests only want a job to be there. */
export const ownersJobsRun = new WeakSet<World>();
/** How many hours a node's zone is ahead of UTC. It changes only the names of archives, and how the node reads them. */
export const timeZones = new WeakMap<SimNode, number>();
const lastRuns = new WeakMap<SimNode, Map<string, number>>();
const wasWithoutQuorum = new WeakSet<SimNode>();
const nodeLock = () => ({ isHeld: false });

export const isBackingUp = (node: SimNode) => node.remember(nodeLock).isHeld;

const jobsOn = ({ db }: SimNode) =>
  db.derive("backup jobs", () => parseSections(db.files.get("/etc/pve/jobs.cfg") ?? ""));

/** pvescheduler looks once a minute, and only with quorum. */
export function tick(node: SimNode): void {
  const { world } = node;
  if (!world.isTickOf(60_000)) return;
  const isPutOff = wasWithoutQuorum.delete(node);
  if (!node.canWrite) {
    wasWithoutQuorum.add(node);
    return;
  }
  for (const job of jobsOn(node).filter((one) => setting(one, "script") || ownersJobsRun.has(world))) {
    const runs = lastRuns.get(node) ?? new Map<string, number>();
    lastRuns.set(node, runs);
    const known = runs.get(job.id) ?? world.clock.now();
    const lastMs = isOn(job, "repeat-missed") ? known : Math.max(known, node.bootedMs);
    const dueMs = nextRunMs(setting(job, "schedule") ?? "", lastMs);
    const isDue = dueMs <= world.clock.now();
    runs.set(job.id, isDue ? world.clock.now() : lastMs);
    const starts = isDue && setting(job, "enabled") !== "0";
    // A run over whose time the clock has leapt counts as punctual.
    if (setting(job, "mode") === "stop")
      recordState(node, job.id, starts && (isPutOff ? world.clock.now() : dueMs));
    if (starts) runJobNow(node, job.id);
  }
}

/** The scheduler's record of a run, which it closes in its next round after the task has ended. */
function recordState(node: SimNode, id: string, startMs: number | false): void {
  if (isActive(node, `vzdump-${id}.service`)) return;
  const path = `/var/lib/pve-manager/jobs/vzdump-${id}.json`;
  if (startMs !== false) {
    const upid = `UPID:${node.name}:00000001:00000001:${Math.floor(startMs / 1000).toString(16)}:vzdump::root@pam:`;
    node.write(path, JSON.stringify({ state: "started", upid }));
  } else if (node.read(path)?.includes("started")) node.write(path, '{"state":"stopped"}');
}

/** "Run now" under Datacenter > Backup. */
export function runJobNow(node: SimNode, id: string): void {
  const unit = `vzdump-${id}.service`;
  if (!isActive(node, unit)) startUnit(node, unit, { argv: ["backup-job", id], properties: new Map() });
}

async function backUpGuest(call: Call, job: Section, folder: string, id: string): Promise<void> {
  const { world, node, sleep } = call;
  assertUnlocked(node, id);
  const isRunning = node.running.has(id);
  const volids = [...parsedOn(node, id).settings]
    .filter(([key, value]) => key === "rootfs" || (/^mp\d/.test(key) && value.includes("backup=1")))
    .map(([, value]) => value.split(",")[0] ?? "");
  const lacksSnapshots = volids.some((volid) => !["thin", "zfs"].includes(kindOf(node, volid) ?? ""));
  const wanted = isRunning ? (setting(job, "mode") ?? "snapshot") : "stop";
  const mode = wanted === "snapshot" && lacksSnapshots ? "suspend" : wanted;
  const zoneHours = timeZones.get(node) ?? 0;
  const stamp = new Date(world.clock.now() + zoneHours * 3_600_000)
    .toISOString()
    .slice(0, 19)
    .replace(/[-:]/g, "_")
    .replace("T", "-");
  const base = `${folder}/vzdump-${isContainer(node, id) ? "lxc" : "qemu"}-${id}-${stamp}`;
  const target = `${base}.${isContainer(node, id) ? "tar" : "vma"}${EXTENSIONS[setting(job, "compress") ?? "0"]}`;
  const isPosix = fileSystemOf(node, folder).type === "ext4";
  const [temporary, unfinished] = [
    isPosix ? `${base}.tmp/files` : `/var/tmp/vzdumptmp_${id}/files`,
    `${base}.dat`,
  ];
  editConfig(node, id, { lock: "backup" });
  try {
    await runHook(call, job, ["backup-start", mode, id, basename(target)]);
    if (mode === "suspend") await sleep(FIRST_COPY_MS);
    if (isRunning) await runHook(call, job, ["pre-stop", mode, id]);
    if (mode === "stop") node.running.delete(id);
    else if (node.remember(fuseUsers).has(id))
      world.defects.push(new Error(`vzdump has frozen container ${id}, which is using FUSE`));
    world.log.push(`${node.name}: vzdump ${id} in the mode ${mode}`);
    const { disks, ...content } = contentOf(node, id);
    const bytes = bytesIn([...disks.values()].flat());
    if (mode === "suspend") writeLarge(node, temporary, { bytes });
    writeLarge(node, unfinished, { bytes });
    await sleep(BACKUP_MS - (mode === "suspend" ? FIRST_COPY_MS : 0));
    removeLarge(node, unfinished);
    writeLarge<ArchiveFile>(node, target, { ...content, zoneHours, bytes, disks: [...disks] });
    const kept = Number(/keep-last=(\d+)/.exec(retentionOn(node, job))?.[1] ?? Infinity);
    const prunable = archivesOn(node, targetOn(node, job), id).filter(
      (path) => path.startsWith(base.slice(0, -stamp.length)) && !node.has(`${path}.protected`),
    );
    for (const path of prunable.slice(0, Math.max(0, prunable.length - kept))) removeLarge(node, path);
  } finally {
    // backup-hook.sh does this at the end of each backup.
    for (const path of node.find(folder)) if (node.read(path) === "tailmox\n") node.write(path, undefined);
    for (const path of [temporary, unfinished]) removeLarge(node, path);
    if (node.canWrite) editConfig(node, id, { lock: undefined });
    if (isRunning && !node.running.has(id)) beginStart(node, id)();
  }
}

const defaultOn = (node: SimNode, key: string) =>
  new RegExp(`^${key}: *(\\S+)`, "m").exec(node.read("/etc/vzdump.conf") ?? "")?.[1];

const targetOn = (node: SimNode, job: Section) =>
  setting(job, "storage") ?? defaultOn(node, "storage") ?? "local";

function retentionOn(node: SimNode, job: Section): string {
  const storage = sectionOf(node, targetOn(node, job));
  const key = "prune-backups";
  return setting(job, key) ?? (storage && setting(storage, key)) ?? defaultOn(node, key) ?? "";
}

/** Any script is taken for backup-hook.sh. */
async function runHook(
  { node, exec }: Call,
  job: Section,
  [phase, mode, id = "", target]: readonly string[],
): Promise<void> {
  const script = setting(job, "script");
  if (script === undefined) return;
  if (node.read(script) === undefined)
    throw new Exit(`Error: The hook script '${script}' does not exist.`, 255);
  if (phase === "pre-stop" && mode !== "stop" && isContainer(node, id))
    await exec(["tailmox", "copy", "--before-backup", `${id}-freeze`]);
  if (phase !== "backup-start") return;
  for (const name of node.list(ARCHIVES_PATH).filter((one) => /\.(?:dat|tmp)$/.test(one)))
    removeLarge(node, `${ARCHIVES_PATH}/${name}`);
  await exec(["tailmox", "copy", "--before-backup", `${id}-${mode}-${target}`]);
}

async function runJob(call: Call, job: Section): Promise<string> {
  const { world, node, sleep } = call;
  if ((setting(job, "node") ?? node.name) !== node.name) return "";
  const named = isOn(job, "all") ? [...node.db.guests.keys()] : listOf(setting(job, "vmid"));
  const own = named.filter(
    (id) => node.db.guests.get(id)?.node === node.name && !listOf(setting(job, "exclude")).includes(id),
  );
  if (own.length === 0) return "";
  const report = (what: string) => (error: unknown) => {
    if (!(error instanceof Exit)) world.defects.push(error);
    world.log.push(`${node.name}: vzdump ${what} failed: ${error instanceof Error ? error.message : error}`);
  };
  const lock = node.remember(nodeLock);
  while (lock.isHeld) await sleep(1_000);
  lock.isHeld = true;
  const work = async () => {
    await runHook(call, job, ["job-init"]);
    const storage = targetOn(node, job);
    assertActive(node, storage);
    const folder = folderOn(node, storage);
    if (!folder) throw new Exit(`can't use storage '${storage}' for backups - wrong content type`, 255);
    for (const id of own)
      await inTask(call, "vzdump", id, () => backUpGuest(call, job, folder, id)).catch(report(id));
  };
  await work().catch(report(job.id));
  lock.isHeld = false;
  return "";
}

export const overrides: Record<string, Program> = {
  "backup-job"(call) {
    const job = jobsOn(call.node).find(({ id }) => id === call.args[0]);
    return job ? runJob(call, job) : "";
  },
  /** `vzdump VMID... --script PATH --OPTION VALUE...` */
  vzdump(call) {
    const { args } = call;
    if (!args.includes("--script")) return undefined;
    const vmid = args
      .slice(
        0,
        args.findIndex((arg) => arg.startsWith("--")),
      )
      .join();
    const options = args.flatMap((arg, at) =>
      arg.startsWith("--") ? [[arg.slice(2), args[at + 1] ?? ""] as const] : [],
    );
    return runJob(call, { type: "vzdump", id: "by hand", settings: [["vmid", vmid], ...options] });
  },
  pvesh({ world, node: here, args: [verb, path = "", option, value = ""] }) {
    const [, name = "", rest = ""] = /^\/nodes\/([^/]+)\/(.*)$/.exec(path) ?? [];
    const isMark = verb === "set" && option === "--protected";
    if ((verb !== "get" && !isMark) || !name) return undefined;
    const node = name === here.name ? here : world.node(name);
    if (!node.isOn) return undefined;
    if (isMark) {
      const volid = rest.replace(/^storage\/[^/]+\/content\//, "");
      if (!findArchive(node, volid)) throw new Exit(`volume '${volid}' does not exist`, 255);
      node.write(`${pathOf(node, volid)}.protected`, "");
      return "";
    }
    const archive = rest === "vzdump/extractconfig" ? findArchive(node, value) : undefined;
    if (archive && archive.config === undefined)
      throw new Exit("archive contains no configuration file", 255);
    if (archive) return JSON.stringify(archive.config);
    const storage = /^storage\/(.+)\/content$/.exec(rest)?.[1] ?? "";
    if (option === "--vmid" && ["directory", "shared"].includes(kindOf(node, `${storage}:disk`) ?? "")) {
      assertActive(node, storage);
      const volids = [...volidsOn(node), ...world.shared.keys()].filter(
        (volid) => storageOf(volid) === storage && volid.includes(`-${value}-`),
      );
      return JSON.stringify(
        volids.map((volid) => ({ volid, used: bytesIn(findVolume(node, volid)?.data ?? []) })),
      );
    }
    if (value !== "backup" || !folderOn(node, storage)) return undefined;
    assertActive(node, storage);
    return JSON.stringify(
      archivesOn(node, storage).map((one) => {
        const { id, isVm, seconds = 0, zoneHours = 0, bytes } = readLarge<ArchiveFile>(node, one) ?? {};
        const volid = `${storage}:backup/${basename(one)}`;
        return {
          volid,
          vmid: Number(id),
          content: "backup",
          subtype: isVm ? "qemu" : "lxc",
          ctime: seconds + 3_600 * (zoneHours - (timeZones.get(node) ?? 0)),
          size: bytes,
          ...(node.has(`${one}.protected`) && { protected: 1 }),
        };
      }),
    );
  },
  pvesm({ node, args: [verb, volid = ""] }) {
    if (verb !== "free" || !volid.includes(":backup/vzdump-")) return undefined;
    assertActive(node, storageOf(volid));
    const path = pathOf(node, volid) ?? "";
    if (node.has(`${path}.protected`)) throw new Exit(`cannot remove protected volume '${volid}'`, 255);
    removeLarge(node, path);
    return "";
  },
};
