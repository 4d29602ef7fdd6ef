import { COPIES_STORAGE } from "../../../src/state/records/backup-copies.ts";
import { findArchive, type SimBackup } from "../archives.ts";
import { portsFor } from "../cards.ts";
import type { Simulator } from "../simulator.ts";
import { assertEnabledOn, sectionOf } from "../storage-config.ts";
import { listStorages } from "../storage-status.ts";
import {
  allocate,
  assertCopyFits,
  findVolume,
  formatFor,
  freeVolume,
  isOnThin,
  isSimulated,
  keyOf,
  nextVolid,
  openVolume,
  placeOf,
  storageOf,
  volidsOn,
} from "../storages.ts";
import { addThinStorage } from "../thin-pools.ts";
import { type Call, Exit, type Process, type Program, type SimNode, type World } from "../world.ts";
import { giveWay } from "./give-way.ts";
import { reserveForRestore } from "./guest-identity.ts";
import { editConfig, inTask } from "./guest-tasks.ts";
import { assertUnlocked, beginTask, disksOn, TASKS } from "./guests.ts";
import { assertOnline } from "./network-storages.ts";
import { ignoreExit } from "./replication.ts";

/* Backups on the storage "vault" (docs/dev/facts/proxmox.md#restoring-a-backup). */

const BACKUP_MS = 30_000;
const READ_ARCHIVE_MS = 6_000;
export const RESTORE_MS = 120_000;
export const RESCAN_MS = 10_000;

interface Vault {
  readonly type: "nfs" | "pbs";
  readonly backups: SimBackup[];
  /** The free space of each local storage. */
  freeBytes: number;
  /** While this is set, a restore fails at its end. */
  isCorrupt: boolean;
}

const vaults = new WeakMap<World, Vault>();

/** Also adds "local-lvm" to a cluster without LVM-thin. */
export function addBackupStorage(sim: Simulator, type: "nfs" | "pbs" = "nfs"): Vault {
  const node = sim.node("pve1");
  if (node.thinPools.size === 0) addThinStorage(sim);
  const added = `\n${type}: vault\n\tserver 100.64.0.50\n\tcontent backup\n`;
  node.write("/etc/pve/storage.cfg", node.read("/etc/pve/storage.cfg") + added);
  const vault = { type, backups: [], freeBytes: 2 ** 40, isCorrupt: false };
  vaults.set(sim, vault);
  return vault;
}

/** Adds a running guest on pve1 with one disk on LVM-thin. Each disk on "local-lvm" in `config` is created too. */
export async function addThinGuest(sim: Simulator, id: string, kind: "vm" | "ct" = "vm", config = "") {
  const text = `${kind === "vm" ? "scsi0" : "rootfs"}: local-lvm:vm-${id}-disk-0,size=1G\n${config}`;
  for (const volid of new Set(text.match(/local-lvm:[\w-]+/g)))
    allocate(sim.node("pve1"), volid, { data: ["empty"], snapshots: [] });
  await sim.addGuest(id, { kind, disks: [], config: text });
}

const DISK_LINE = /^(\w+): ([\w.-]+:[\w./-]+)(.*)/gm;

function diskLines(node: SimNode, config: string) {
  return [...config.matchAll(DISK_LINE)].filter(([, , volid = ""]) => isSimulated(node, volid));
}

/** Adds a backup to the vault. */
export function backUp(sim: World, id: string, on?: SimNode): void {
  const node = on ?? sim.node(sim.nodes.find(({ isOn }) => isOn)?.db.guests.get(id)?.node ?? "");
  const content = contentOf(node, id);
  node.write(
    `/var/log/vzdump/qemu-${id}.log`,
    `${new Date(1000 * sim.seconds).toLocaleString("sv")} INFO: Finished Backup of VM ${id} (00:00:30)\n`,
  );
  vaults.get(sim)?.backups.push({ ...content, volid: `vault:backup/${id}/${sim.seconds}` });
}

/** What vzdump stores. */
export function contentOf(node: SimNode, id: string): Omit<SimBackup, "volid"> {
  const { path = "" } = node.db.guests.get(id) ?? {};
  const config =
    (node.read(path) ?? "").split("\n[")[0]?.replace(/^(?:unused\d+|parent|lock):.*\n?/gm, "") ?? "";
  const lines = diskLines(node, config);
  const disks = lines.flatMap(([line, key = "", volid = ""]) => {
    const isSaved = key.startsWith("mp") ? line.includes("backup=1") : !/backup=0|cloudinit/.test(line);
    if (key === "efidisk0" && !config.includes("bios: ovmf")) return [];
    return isSaved ? [[key, openVolume(node, volid).data] as const] : [];
  });
  return {
    ...{ id, isVm: !path.includes("/lxc/"), seconds: node.world.seconds },
    ...{ config, firewall: node.read(`/etc/pve/firewall/${id}.fw`), disks: new Map(disks) },
  };
}

/** The volume IDs of a guest's backups, with the oldest first. */
export function backupsOf(world: World, id: string): string[] {
  return vaults.get(world)?.backups.flatMap((one) => (one.id === id ? one.volid : [])) ?? [];
}

const optionOf = (args: readonly string[], name: string) =>
  args.includes(`--${name}`) ? args[args.indexOf(`--${name}`) + 1] : undefined;

const mountedContainers = () => new Set<string>();

/** Returns those of the volumes that could not be freed. */
function free(node: SimNode, volids: readonly string[]): string[] {
  return volids.filter((volid) => {
    try {
      freeVolume(node, volid);
      return false;
    } catch (error) {
      ignoreExit(error);
      return true;
    }
  });
}

/** If pct restore is given a mount point, it ignores those in the backup, whose files then land on the root disk. */
function withGivenMounts({ config }: SimBackup, args: readonly string[]): string {
  const given = args.flatMap((arg) => /^--(rootfs|mp\d+)$/.exec(arg)?.[1] ?? []);
  if (given.length === 0) return config;
  if (!given.includes("rootfs"))
    throw new Exit("mount points configured, but 'rootfs' not set - aborting", 255);
  const lines = given.map((key) => {
    const [, storage, gib, rest = ""] =
      /^([^:\s]+):(\d+(?:\.\d+)?)(,.*|)$/.exec(optionOf(args, key) ?? "") ?? [];
    if (!storage || (key !== "rootfs" && !rest.includes(",mp=")))
      throw new Exit(`${key}: invalid format`, 255);
    return `${key}: ${storage}:new${rest},size=${Number(gib) * 1024}M\n`;
  });
  return config.replace(/^(?:rootfs|mp\d+):.*\n?/gm, "") + lines.join("");
}

async function restore(call: Call, volid: string, id: string): Promise<string> {
  const { world, node, args, sleep } = call;
  const vault = vaults.get(world);
  const backup = vault?.backups.find((one) => one.volid === volid) ?? findArchive(node, volid);
  if (!backup) throw new Exit(`unable to parse volume ID '${volid}'`, 255);
  const path = `/etc/pve/nodes/${node.name}/${backup.isVm ? "qemu-server" : "lxc"}/${id}.conf`;
  if (node.db.guests.has(id) && !(optionOf(args, "force") && node.read(path) !== undefined))
    throw new Exit(`VM ${id} already exists`, 255);
  const withUid = reserveForRestore(node, id, backup.config);
  const type = backup.isVm ? "qmrestore" : "vzrestore";
  const endTask = beginTask(call, type, id);
  const before = node.read(path) ?? "";
  const oldDisks = diskLines(node, before.replace(/\n\[.*/s, ""));
  const replaced = oldDisks.flatMap(([, key = "", old = ""]) =>
    !backup.isVm || backup.disks.has(key) || old.endsWith("cloudinit") ? old : [],
  );
  if (oldDisks.length > 0) {
    node.write(path, `lock: create\n${before}`);
    await sleep(READ_ARCHIVE_MS);
  }
  const putBack = giveWay(node, type, id);
  // A VM loses its disks before it gets the new ones, and a container afterwards.
  const stuck = backup.isVm ? free(node, replaced) : [];
  const unused = oldDisks
    .flatMap(([, , old = ""]) => (stuck.includes(old) || !replaced.includes(old) ? old : []))
    .map((old, index) => `unused${index}: ${old}\n`);
  // Only the stub of a restore from a Proxmox Backup Server keeps the lock.
  node.write(
    path,
    backup.isVm && oldDisks.length > 0 && vault?.type !== "pbs" ? "memory: 128\n" : "lock: create\n",
  );
  if (backup.firewall !== undefined) node.write(`/etc/pve/firewall/${id}.fw`, backup.firewall);
  const storage = optionOf(args, "storage") ?? "";
  const config = withUid(withGivenMounts(backup, args)).replace(DISK_LINE, (line, key, old, rest) => {
    if (!isSimulated(node, old)) return line;
    const isCloudInit = old.includes("-cloudinit");
    if (backup.isVm && !backup.disks.has(key) && !isCloudInit)
      return line.includes("backup=0") ? `#${line}` : line;
    const next = nextVolid(node, storage, id, !backup.isVm, formatFor(rest ?? ""));
    const made = isCloudInit ? next.replace(/disk-\d+/, "cloudinit") : next;
    if (findVolume(node, made)) throw new Exit(`${made} already exists`, 255);
    assertCopyFits(node, made, backup.disks.get(key) ?? []);
    allocate(node, made, { data: backup.disks.get(key) ?? ["empty"], snapshots: [] }, rest);
    return `${key}: ${made}${rest}`;
  });
  if (!backup.isVm && free(node, replaced).length > 0) {
    free(node, config.match(/local-\w+:[\w-]+/g) ?? []);
    for (const file of [path, `/etc/pve/firewall/${id}.fw`]) node.write(file, undefined);
    endTask("failed");
    putBack();
    throw new Exit(`unable to restore CT ${id} - zfs error: cannot destroy`, 255);
  }
  if (optionOf(args, "live-restore")) {
    node.write(path, `lock: create\n${config}`);
    node.plugged.set(id, portsFor(node, id));
    node.running.set(id, disksOn(node, id));
  }
  // An interrupted pct restore leaves its volumes mounted.
  if (!backup.isVm) node.remember(mountedContainers).add(id);
  await sleep(RESTORE_MS);
  node.remember(mountedContainers).delete(id);
  if (vault?.isCorrupt) {
    endTask("failed");
    putBack();
    node.running.delete(id);
    node.write(path, backup.isVm ? config : undefined);
    throw new Exit("command 'zstd -q -d' failed: wrong checksum", 255);
  }
  node.write(path, optionOf(args, "onboot") === "0" ? config.replace("onboot: 1", "onboot: 0") : config);
  // With the configuration written, the restore of a VM still scans every storage for its volumes.
  if (backup.isVm && !optionOf(args, "live-restore")) await sleep(RESCAN_MS);
  if (unused.length > 0) node.write(path, node.read(path) + unused.join(""));
  endTask("OK");
  putBack();
  return "";
}

interface RestoreUnit {
  state: "activating" | "active" | "failed";
  output: string;
  readonly process: Process;
}
const restoreUnits = () => new Map<string, RestoreUnit>();
const unitIn = (args: readonly string[]) => /tailmox-restore-\d+/.exec(args.join(" "))?.[0];

/** The storage "shared" takes no restored guests, so that a test can leave a node without room. */
function storagesOf(node: SimNode, avail = Number.POSITIVE_INFINITY) {
  return listStorages(node)
    .filter(({ storage }) => storage !== "shared" && (storage !== "local" || node.fileSystems.size > 0))
    .map((one) => ({ ...one, avail: Math.min(one.avail, avail) }));
}

function answer(
  node: SimNode,
  vault: Pick<Vault, "backups">,
  path: string,
  args: readonly string[],
): unknown {
  if (path === "storage/vault/content") {
    return vault.backups.map(({ volid, id, isVm, seconds }) => ({
      ...{ volid, vmid: Number(id), content: "backup", subtype: isVm ? "qemu" : "lxc" },
      ...{ ctime: seconds, size: 2 ** 30 },
    }));
  }
  if (path === "vzdump/extractconfig")
    return vault.backups.find(({ volid }) => volid === optionOf(args, "volume"))?.config;
  if (path === "tasks" && optionOf(args, "typefilter") === "qmrestore") {
    const tasks = (node.read(TASKS) ?? "").matchAll(/^(\S+:(\w{8}):(qmrestore):(\d+):\S+) \w+ (.*)/gm);
    return [...tasks]
      .map(([, upid, start = "", type, id, status]) => ({
        upid,
        type,
        id,
        status,
        starttime: Number.parseInt(start, 16),
      }))
      .filter(
        ({ id, starttime }) => id === optionOf(args, "vmid") && starttime >= Number(optionOf(args, "since")),
      );
  }
  const storage = /^storage\/(.+)\/content$/.exec(path)?.[1] ?? "";
  if (!isSimulated(node, `${storage}:disk`) || optionOf(args, "content")) return undefined;
  assertEnabledOn(node, storage);
  const id = optionOf(args, "vmid");
  return [...volidsOn(node), ...node.world.shared.keys()].flatMap((volid) =>
    storageOf(volid) === storage && (!id || volid.includes(`-${id}-`)) ? { volid } : [],
  );
}

export const overrides: Record<string, Program> = {
  vzdump(call) {
    const { world, node, sleep } = call;
    const [id = ""] = call.args;
    // archive-jobs.ts plays a backup with a job's options.
    if (call.args.includes("--script")) return undefined;
    assertUnlocked(node, id);
    return inTask(call, "vzdump", id, async () => {
      backUp(world, id);
      editConfig(node, id, { lock: "backup" });
      await sleep(BACKUP_MS);
      editConfig(node, id, { lock: undefined });
    });
  },
  qmrestore: (call) => restore(call, call.args[0] ?? "", call.args[1] ?? ""),
  qm(call) {
    const archive = call.args[0] === "create" ? optionOf(call.args, "archive") : undefined;
    return archive && restore(call, archive, call.args[1] ?? "");
  },
  pct: (call) =>
    call.args[0] === "restore" ? restore(call, call.args[2] ?? "", call.args[1] ?? "") : undefined,
  pvesh(call) {
    const { world, args } = call;
    assertOnline(call);
    const vault = vaults.get(world);
    const [, name, path = ""] = /^\/nodes\/([^/]+)\/(.*)$/.exec(args[1] ?? "") ?? [];
    if (args[0] !== "get" || !name || !world.node(name).isOn) return undefined;
    if (path === "storage") return JSON.stringify(storagesOf(world.node(name), vault?.freeBytes));
    const known = vault ?? (sectionOf(call.node, COPIES_STORAGE) && { backups: [] });
    return known && JSON.stringify(answer(world.node(name), known, path, args));
  },
  pvesm({ world, node, args: [verb, volid = ""] }) {
    if (verb !== "free" || !(vaults.has(world) || sectionOf(node, COPIES_STORAGE) || isOnThin(node, volid)))
      return undefined;
    if ([...node.remember(mountedContainers)].some((id) => volid.includes(`-${id}-`))) return "";
    const volume = findVolume(node, volid);
    // It exits with 0 although it cannot delete a volume that is in use.
    if (isOnThin(node, volid)) free(node, [volid]);
    else if (![...node.running.values()].flat().some((open) => open === volume))
      placeOf(node, volid)[0].delete(keyOf(node, volid));
    world.shared.delete(volid);
    return "";
  },
  umount({ node, args }) {
    const id = /^\/var\/lib\/lxc\/(\d+)\/rootfs$/.exec(args.at(-1) ?? "")?.[1];
    if (id !== undefined && !node.remember(mountedContainers).delete(id)) throw new Exit("not mounted", 32);
    return id && "";
  },
  "restore-rename.pl"({ node, args: [id, ...names] }) {
    for (let [volid, name] = names.splice(0, 2); volid && name; [volid, name] = names.splice(0, 2)) {
      const [volumes, from] = placeOf(node, volid);
      const to = keyOf(node, `${storageOf(volid)}:${volid.includes("/") ? `${id}/` : ""}${name}`);
      const volume = volumes.get(from);
      if (!volume || volumes.has(to)) throw new Exit(`cannot rename ${volid}`, 255);
      volumes.set(to, volume).delete(from);
    }
    return "";
  },
  "systemd-run"({ world, node, args }) {
    const name = unitIn(args);
    if (!name) return undefined;
    const units = node.remember(restoreUnits);
    if (units.has(name)) throw new Exit(`Unit ${name}.service was already loaded`);
    const unit: RestoreUnit = { state: "activating", output: "", process: node.startProcess() };
    units.set(name, unit);
    const work = async () => {
      await world.exec(node, unit.process, args.slice(args.indexOf("--") + 1));
      unit.state = "active";
    };
    work().catch((error: unknown) => {
      if (!(error instanceof Exit)) world.defects.push(error);
      Object.assign(unit, { state: "failed", output: String(error) });
    });
    return "";
  },
  systemctl({ node, args }) {
    const name = unitIn(args);
    if (!name) return undefined;
    const units = node.remember(restoreUnits);
    const unit = units.get(name);
    if (args[0] === "show") {
      const times = `ExecMainStartTimestampMonotonic=0\nExecMainExitTimestampMonotonic=${RESTORE_MS * 1000}\n`;
      return unit
        ? `LoadState=loaded\nActiveState=${unit.state}\n${times}`
        : "LoadState=not-found\nActiveState=inactive\n";
    }
    if (unit && args[0] === "stop") unit.process.isAlive = false;
    if (args[0] === "reset-failed" || unit?.state !== "failed") units.delete(name);
    return "";
  },
  journalctl: ({ node, args }) => {
    const name = unitIn(args);
    return name && (node.remember(restoreUnits).get(name)?.output ?? "");
  },
};
