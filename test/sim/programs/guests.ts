import { setting } from "../../../src/pve/files/section-file.ts";
import { parseGuestConfig } from "../../../src/pve/guests/config.ts";
import { portsFor } from "../cards.ts";
import { assertMigratable, assertStartable, type Migration } from "../guest-needs.ts";
import { assertEnabledOn } from "../storage-config.ts";
import { allocate, findVolume, freeVolume, isSimulated, keyOf, storageOf, volidsOn } from "../storages.ts";
import { copyWholeDisks } from "../thin-migration.ts";
import { isLv } from "../thin-pools.ts";
import { type Call, Exit, type Program, type SimNode, type Volume } from "../world.ts";
import { giveWay } from "./give-way.ts";
import { assertKeepsIdentity, writeConfig } from "./guest-identity.ts";
import { applyPending } from "./pending.ts";
import {
  datasetsOf,
  handOverJobs,
  importVolume,
  jobsOf,
  ownJob,
  pause,
  runJob,
  settingsOf,
  withGuestLock,
} from "./replication.ts";
import { destroySnapshot, destroyVolume, POOL, takeSnapshot, volumeOn } from "./zfs.ts";

/* `qm` and `pct` (docs/dev/facts/proxmox.md#shutting-down-and-migrating-a-guest). */

export const TASKS = "/var/log/pve/tasks/index";
export const SHUTDOWN_MS = 5_000;

export function configOn(node: SimNode, id: string): { readonly path: string; readonly text: string } {
  const guest = node.db.guests.get(id);
  if (guest?.node !== node.name)
    throw new Exit(`Configuration file 'nodes/${node.name}/qemu-server/${id}.conf' does not exist`, 2);
  return { path: guest.path, text: node.read(guest.path) ?? "" };
}

export function assertUnlocked(node: SimNode, id: string): void {
  const lock = /^lock: ([\w-]+)/m.exec(configOn(node, id).text)?.[1];
  if (lock) throw new Exit(`VM is locked (${lock})`, 255);
  if (!node.canWrite) throw new Exit("cluster not ready - no quorum?", 255);
}

export function setOption(node: SimNode, id: string, key: string, value: string | null): void {
  const { path, text } = configOn(node, id);
  // A snapshot keeps its settings.
  const [current = "", ...snapshots] = text.split(/(?=\n\[(?!PENDING\])[\w-]+\]\n)/);
  // Proxmox does not write a section without pending changes.
  const others = [current.replace(new RegExp(`^${key}:.*\n`, "m"), ""), ...snapshots]
    .join("")
    .replace(/\n\[(?:PENDING|pve:pending)\]\n(?=\n|$)/, "");
  writeConfig(node, path, value === null ? others : `${key}: ${value}\n${others}`);
}

/** The disks that a guest would open on this node. Its system disk comes first, wherever the configuration names it. */
export function disksOn(node: SimNode, id: string, text = configOn(node, id).text): Volume[] {
  const rank = ([line]: RegExpExecArray) => Number(!/^(?:scsi0|rootfs):/.test(line));
  return [...text.replace(/\n\[.*/s, "").matchAll(/^(?!unused)\w+: ([\w.-]+:[\w./-]+)/gm)]
    .filter(([, volid = ""]) => isSimulated(node, volid))
    .sort((a, b) => rank(a) - rank(b))
    .map(([, volid = ""]) => {
      assertEnabledOn(node, storageOf(volid));
      const volume = findVolume(node, volid);
      if (!volume || (volume.token !== undefined && volume.snapshots.length === 0))
        throw new Exit(`start failed: volume '${volid}' does not exist`, 255);
      return volume;
    });
}

export const ACTIVE_TASKS = "/var/log/pve/tasks/active";
const hex = (seconds: number) => seconds.toString(16).toUpperCase().padStart(8, "0");
export const upidOf = (node: SimNode, type: string, id: string, started: number) =>
  `UPID:${node.name}:1:1:${hex(started)}:${type}:${id}:root@pam:`;

export function recordTask(node: SimNode, type: string, id: string, started: number, status = "OK"): void {
  node.write(
    TASKS,
    `${node.read(TASKS) ?? ""}${upidOf(node, type, id, started)} ${hex(node.world.seconds)} ${status}\n`,
  );
}

/** Lists a task as running until the result is called with its status, or until pvestatd finds its process gone. */
export function beginTask(
  { world, node, process }: Call,
  type: string,
  id: string,
): (status: string) => void {
  const started = world.seconds;
  const line = `${upidOf(node, type, id, started)} 0\n`;
  node.files.set(ACTIVE_TASKS, line + (node.files.get(ACTIVE_TASKS) ?? ""));
  const unlist = () => {
    node.files.set(ACTIVE_TASKS, node.files.get(ACTIVE_TASKS)?.replace(line, "") ?? "");
    cancel();
  };
  const watch = (): (() => void) =>
    world.clock.after(10_000, () => {
      if (process.isAlive) cancel = watch();
      else unlist();
    });
  let cancel = watch();
  return (status) => {
    unlist();
    recordTask(node, type, id, started, status);
  };
}

export function startGuest(node: SimNode, id: string): void {
  assertUnlocked(node, id);
  if (!node.running.has(id)) applyPending(node, id);
  beginStart(node, id)();
}

/** The guests that cannot write, because they are paused or their file systems are frozen. */
export const pausedGuests = () => new Set<string>();

/** The guests whose start has read their configuration, and holds its lock. */
const startingGuests = () => new Set<string>();

/** What a start does once it has passed the checks of the lock and the quorum. The result creates the process. */
export function beginStart(node: SimNode, id: string, text = configOn(node, id).text): () => void {
  if (node.remember(startingGuests).has(id)) throw new Exit("can't lock file - got timeout", 255);
  if (node.running.has(id)) throw new Exit(`VM ${id} already running`, 255);
  const hook = /^hookscript: local:(.*)/m.exec(text)?.[1];
  if (hook && node.read(`/var/lib/vz/${hook}`) === undefined)
    throw new Exit(`hookscript error for ${id} on pre-start: script 'local:${hook}' does not exist`, 255);
  if (hook && node.read(`/var/lib/vz/${hook}`) === "exit 1")
    throw new Exit(`hookscript error for ${id} on pre-start: command failed: exit code 1`, 255);
  assertStartable(node, id, text);
  node.plugged.set(id, portsFor(node, id, text));
  const disks = disksOn(node, id, text);
  for (const { lv } of disks) {
    if (lv?.isReadOnly) throw new Exit("start failed: The device is not writable: Permission denied", 255);
    if (lv) lv.isActive = true;
  }
  node.remember(pausedGuests).delete(id);
  node.remember(startingGuests).add(id);
  return () => {
    node.remember(startingGuests).delete(id);
    node.running.set(id, disks);
    recordTask(node, "qmstart", id, node.world.seconds);
  };
}

/** Moves a guest's configuration file, as HA or an administrator does after a failure. */
export function moveConfig(node: SimNode, id: string, to: string): void {
  const { node: from = "", path = "" } = node.db.guests.get(id) ?? {};
  const text = node.read(path);
  node.write(path, undefined);
  node.write(path.replace(`/${from}/`, `/${to}/`), text);
}

/** When each guest last began or ended a migration away from a node. */
export const migrations = () => new Map<string, number>();

export async function migrateGuest(
  source: SimNode,
  id: string,
  target: SimNode,
  isOnline: boolean,
  options: Migration = {},
): Promise<void> {
  await withGuestLock(source, id, async () => {
    assertUnlocked(source, id);
    if (source.running.has(id) && !isOnline) throw new Exit("can't migrate running VM without --online", 255);
    const assertConnected = () => {
      if (!source.canWrite || !source.ring.includes(target) || target === source)
        throw new Exit("migration aborted", 255);
    };
    assertConnected();
    assertKeepsIdentity(source, id, target);
    assertMigratable(source, target, id, options);
    const started = source.world.seconds;
    const isRunning = source.running.has(id);
    const job = jobsOf(source.db, id)
      .map((one) => ownJob(source, one.id))
      .find((one) => one && setting(one, "target") === target.name);
    source.remember(migrations).set(id, started);
    setOption(source, id, "lock", "migrate");
    try {
      // A migration runs the job even if it is disabled.
      if (job) await runJob(source, job);
      // The target starts its process first, with the cards that the configuration names at that moment.
      if (isRunning) target.plugged.set(id, portsFor(target, id));
      await pause(source, 2_000);
      assertConnected();
      const whole = copyWholeDisks(
        [source, target],
        id,
        parseGuestConfig(configOn(source, id).text),
        options.storageMap ?? "",
      );
      const converted = [...whole.keys()].map((volid) => keyOf(source, volid));
      const datasets = datasetsOf(source.db, id).filter((name) => !converted.includes(name));
      const copies = new Map(datasets.map((name) => [name, job ? name : copyVolume(source, target, name)]));
      // QEMU mirrors what was written after the last snapshot.
      for (const [name, copy] of copies) volumeOn(target, copy).data = volumeOn(source, name).data;
      // It also copies the local disks that are not replicated, which the source then deletes.
      const isAttached = (name: string) => configOn(source, id).text.includes(`:${name.split("/").at(-1)},`);
      const mirrored = [...source.volumes].filter(
        ([name, disk]) =>
          (source.running.get(id)?.includes(disk) ?? isAttached(name)) &&
          ![...datasets, ...converted].includes(name) &&
          !isLv(source, name),
      );
      // Proxmox would choose another name for a disk whose name is taken, which is not simulated.
      if (mirrored.some(([name]) => target.volumes.has(name))) throw new Exit("migration aborted", 255);
      for (const [name, disk] of mirrored) {
        target.volumes.set(name, { data: disk.data, snapshots: [] });
        source.volumes.delete(name);
      }
      const { path, text } = configOn(source, id);
      const renamed = text
        .replace(
          /(?<=local-zfs:)[\w-]+/g,
          (name) => copies.get(`${POOL}/${name}`)?.slice(POOL.length + 1) ?? name,
        )
        .replace(/(?<=: )[\w.-]+:[\w./-]+/g, (volid) => whole.get(volid) ?? volid);
      if (renamed !== text) source.write(path, renamed);
      setOption(source, id, "lock", null);
      moveConfig(source, id, target.name);
      handOverJobs(source, target, id);
      if (isRunning) target.running.set(id, disksOn(target, id));
      const isPaused = source.running.delete(id) && source.remember(pausedGuests).delete(id);
      target.remember(pausedGuests)[isPaused ? "add" : "delete"](id);
      source.remember(migrations).set(id, source.world.seconds);
      recordTask(source, "qmigrate", id, started);
      const putBack = giveWay(source, "qmigrate", id);
      try {
        for (const name of job ? [] : datasets) destroyVolume(source, name);
      } finally {
        putBack();
      }
      for (const volid of whole.keys()) freeVolume(source, volid);
    } catch (error) {
      if (source.canWrite && source.db.guests.get(id)?.node === source.name)
        setOption(source, id, "lock", null);
      throw error;
    }
  });
}

/** Returns the name of the copy, which is the next free one if the target has such a disk already. */
function copyVolume(source: SimNode, target: SimNode, name: string): string {
  let copy = name;
  for (let number = 0; target.volumes.has(copy); number++)
    copy = name.replace(/(-\d+)-.*/, `$1-disk-${number}`);
  const volume = volumeOn(source, name);
  const snapshot = takeSnapshot(source, `${name}@__migration__`);
  try {
    importVolume(target, copy, volume.snapshots, undefined);
    volumeOn(target, copy).snapshots.pop();
    return copy;
  } finally {
    destroySnapshot(source, volume, snapshot);
  }
}

export function isManaged(node: SimNode, id: string): boolean {
  const resources = node.read("/etc/pve/ha/resources.cfg") ?? "";
  return new RegExp(`^\\w+: ${id}\n(?!\tstate ignored)`, "m").test(resources);
}

/** On ZFS, Proxmox first waits for the device of a drive that does not exist (docs/dev/facts/proxmox.md#cloud-init-drives). */
async function createCloudInitDrive(node: SimNode, id: string, sleep: (ms: number) => Promise<void>) {
  const volid = /^\w+: ([\w.-]+:(?:\d+\/)?vm-\d+-cloudinit[\w.]*)/m.exec(configOn(node, id).text)?.[1];
  if (volid === undefined || !isSimulated(node, volid) || findVolume(node, volid)) return;
  if (storageOf(volid) === "local-zfs") await sleep(300_000);
  allocate(node, volid, { data: ["empty"], snapshots: [] }, "size=4M");
}

/** Adds the guest's volumes that its configuration does not name as unused disks. */
function rescan(node: SimNode, id: string): string {
  assertUnlocked(node, id);
  for (const volid of volidsOn(node)) {
    const { text } = configOn(node, id);
    if (/:(?:vm|subvol)-(\d+)-disk/.exec(volid)?.[1] === id && !text.includes(volid))
      setOption(node, id, `unused${text.match(/^unused/gm)?.length ?? 0}`, volid);
  }
  return "";
}

const guestCommand: Program = async ({ world, node, sleep, exec, args: [verb, id = "", ...args] }) => {
  if (verb === "rescan" && id === "--vmid") return rescan(node, args[0] ?? "");
  if (verb === "cloudinit" && id === "update")
    return createCloudInitDrive(node, args[0] ?? "", sleep).then(() => "");
  if (verb === "guest" || verb === "exec") {
    if (!node.running.has(verb === "exec" ? id : (args[0] ?? "")))
      throw new Exit("the guest is not running", 255);
    if (args[1] === "fsfreeze-freeze") node.remember(pausedGuests).add(args[0] ?? "");
    if (args[1] === "fsfreeze-thaw") node.remember(pausedGuests).delete(args[0] ?? "");
    return "";
  }
  const { path } = configOn(node, id);
  const sid = `${path.includes("/lxc/") ? "ct" : "vm"}:${id}`;
  if (verb === "status") return `status: ${node.running.has(id) ? "running" : "stopped"}\n`;
  if (verb === "start") await createCloudInitDrive(node, id, sleep);
  if (verb === "start") startGuest(node, id);
  else if (verb === "unlock") setOption(node, id, "lock", null);
  else if (verb === "migrate") {
    const options = settingsOf(args);
    const storageMap = options.targetstorage ?? options["target-storage"] ?? "";
    await migrateGuest(node, id, world.node(args[0] ?? ""), "online" in options, {
      storageMap,
      isForced: "force" in options,
    });
  } else if (verb === "shutdown" && isManaged(node, id))
    await exec(["ha-manager", "set", sid, "--state", "stopped"]);
  else if (verb === "stop" || verb === "shutdown") {
    assertUnlocked(node, id);
    if (verb === "shutdown" && node.running.has(id)) await sleep(SHUTDOWN_MS);
    if (node.running.delete(id)) applyPending(node, id);
    recordTask(node, `qm${verb}`, id, world.seconds);
  } else return undefined;
  return "";
};

export const programs: Record<string, Program> = {
  qm: guestCommand,
  pct: guestCommand,
  "stop-instance.sh"({ node, args: [id = "", mode] }) {
    if (mode === "spare" && node.remember(startingGuests).has(id)) return "starting\n";
    if (mode === "spare") return node.running.has(id) ? "running\n" : "\n";
    return node.running.delete(id) ? "stopped\n" : "";
  },
  pvesh({ world, args: [verb, path = "", ...options] }) {
    if (path === "/cluster/tasks") {
      const lines = world.nodes.map((node) => node.files.get(TASKS) ?? "").join("");
      const tasks = [...lines.matchAll(/^UPID:(\w+):1:1:(\w+):(\w+):(\d+)/gm)];
      return JSON.stringify(
        tasks.map(([, node, time = "", type, id]) => ({
          node,
          type,
          id,
          starttime: Number.parseInt(time, 16),
        })),
      );
    }
    const [, name, rest = ""] = /^\/nodes\/([^/]+)\/(.*)$/.exec(path) ?? [];
    if (verb !== "get" || !name) return undefined;
    const node = world.node(name);
    if (!node.isOn) throw new Exit("No route to host", 255);
    if (rest === "tasks" && options.includes("active")) return "[]";
    if (rest === "version") return '{"version":"9.2.11"}';
    if (rest === "qemu" || rest === "lxc") {
      const guests = [...node.db.guests].filter(
        ([, guest]) => guest.node === name && guest.path.includes(`/${name}/${rest}`),
      );
      return JSON.stringify(
        guests.map(([id]) => ({ vmid: Number(id), status: node.running.has(id) ? "running" : "stopped" })),
      );
    }
    if (rest.endsWith("/status/current")) {
      const isRunning = node.running.has(rest.split("/")[1] ?? "");
      return JSON.stringify({
        status: isRunning ? "running" : "stopped",
        blockstat: { scsi0: { wr_bytes: Number(isRunning) } },
      });
    }
    const storage = /^storage\/(.*)\/content$/.exec(rest)?.[1];
    if (!storage) return undefined;
    return JSON.stringify(
      [...volidsOn(node), ...world.shared.keys()]
        .filter((volid) => volid.startsWith(`${storage}:`))
        .map((volid) => ({ volid })),
    );
  },
};
