import { allVolumesOf, parseGuestConfig, volumeRole, volumesOf } from "../../../src/pve/guests/config.ts";
import { settingsIn, withoutSnapshots, withSettings } from "../../../src/pve/guests/edit-config.ts";
import { keyOf, kindOf, snapshotPath } from "../storages.ts";
import { isLv, removeLv, snapshotLv } from "../thin-pools.ts";
import { type Call, Exit, type Process, type Program, type SimNode } from "../world.ts";
import { assertUnlocked, beginTask, configOn, setOption, TASKS } from "./guests.ts";
import { datasetsOf, ignoreExit, isLocked, jobsOf, settingsOf, withGuestLock } from "./replication.ts";
import { destroySnapshot, takeSnapshot, volumeOn } from "./zfs.ts";

/* `qm snapshot`, `qm delsnapshot` and the same of `pct` (docs/dev/facts/proxmox.md#snapshots). */

/** The datasets whose snapshots something has open, so that they cannot be destroyed although they have no hold. */
export const busyDatasets = () => new Set<string>();
/** A test adds a guest here to make its snapshot hang. */
export const hangingGuests = () => new Set<string>();
/** The processes that hold vzdump's lock. A test plays a backup by adding one. */
export const backupLock = () => new Set<Process>();

interface Task {
  readonly type: string;
  readonly id: string;
  readonly process: Process;
}
/** A task ends with its process, and then leaves everything as it is. */
export const activeTasks = () => new Set<Task>();

const isContainer = (node: SimNode, id: string) => configOn(node, id).path.includes("/lxc/");

async function asTask(call: Call, verb: string, id: string, work: () => Promise<void>) {
  const { node, process } = call;
  const task = { type: `${isContainer(node, id) ? "vz" : "qm"}${verb}`, id, process };
  const endTask = beginTask(call, task.type, id);
  node.remember(activeTasks).add(task);
  await work().finally(() => {
    node.remember(activeTasks).delete(task);
    endTask("OK");
  });
  return "";
}

function edit(node: SimNode, id: string, changes: Record<string, string | undefined>, section?: string) {
  const { path, text } = configOn(node, id);
  node.write(path, withSettings(text, new Map(Object.entries(changes)), section));
}

/** The disks of a section. Only those on a node's own storages have a `dataset` with simulated snapshots. */
function disksIn(node: SimNode, id: string, section?: string) {
  const settings = new Map(Object.entries(settingsIn(configOn(node, id).text, section) ?? {}));
  return volumesOf({ settings })
    .filter(({ role, isCdrom }) => role !== "unused" && role !== "memory" && !isCdrom)
    .map(({ slot, volid, storageId }) => {
      const kind = kindOf(node, volid);
      const dataset = kind === "thin" || kind === "zfs" ? keyOf(node, volid) : undefined;
      const canSnapshot = dataset !== undefined || storageId === "shared" || volid.endsWith(".qcow2");
      return { slot, volid, dataset, canSnapshot };
    });
}

function prepare(node: SimNode, id: string, name: string, description: string): void {
  const { path, text } = configOn(node, id);
  const current = settingsIn(text) ?? {};
  if (current.template === "1") throw new Exit("you can't take a snapshot if it's a template", 255);
  assertUnlocked(node, id);
  if (settingsIn(text, name)) throw new Exit(`snapshot name '${name}' already used`, 255);
  if (!disksIn(node, id).every(({ canSnapshot }) => canSnapshot))
    throw new Exit("snapshot feature is not available", 255);
  const copied = Object.entries({ ...current, snapstate: "prepare", snaptime: String(node.world.seconds) })
    .filter(([key]) => volumeRole(key) !== "unused" && key !== "vmstate")
    .flatMap(([key, values]) => values.split("\n").map((value) => `${key}: ${value}\n`));
  const comments = (description.match(/.+/g) ?? []).map(
    (line) => `#${line.replace(/[^ -$&-9;-~]/gu, encodeURIComponent)}\n`,
  );
  node.write(path, `${text}\n[${name}]\n${comments.join("")}${copied.join("")}`);
  setOption(node, id, "lock", "snapshot");
}

async function create({ node, sleep, args }: Call, id: string, name: string): Promise<void> {
  prepare(
    node,
    id,
    name,
    args.includes("--description") ? (args[args.indexOf("--description") + 1] ?? "") : "",
  );
  const taken: string[] = [];
  try {
    for (const { dataset } of disksIn(node, id, name)) {
      if (dataset) taken.push(takeOnDisk(node, dataset, name) && dataset);
      do await sleep(500);
      while (node.remember(hangingGuests).has(id));
    }
  } catch (error) {
    ignoreExit(error);
    for (const dataset of taken) await Promise.try(destroyOnDisk, node, dataset, name).catch(ignoreExit);
    forget(node, id, name, []);
    throw new Exit(`snapshot create failed: starting cleanup\nzfs error: ${String(error)}`, 255);
  }
  if (settingsIn(configOn(node, id).text)?.lock !== "snapshot") throw new Exit("missing snapshot lock", 255);
  edit(node, id, { snapstate: undefined }, name);
  edit(node, id, { lock: undefined, parent: name });
}

export function takeOnDisk(node: SimNode, dataset: string, name: string) {
  return isLv(node, dataset)
    ? snapshotLv(node, dataset, snapshotPath(dataset, name), { isReadOnly: true })
    : takeSnapshot(node, `${dataset}@${name}`);
}

function destroyOnDisk(node: SimNode, dataset: string, name: string): void {
  if (isLv(node, dataset)) {
    removeLv(node, snapshotPath(dataset, name));
    return;
  }
  const volume = volumeOn(node, dataset);
  const snapshot = volume.snapshots.find((one) => one.name === name);
  if (!snapshot)
    throw new Exit("zfs error: could not find any snapshots to destroy; check snapshot names.", 255);
  if (node.remember(busyDatasets).has(dataset) || !destroySnapshot(node, volume, snapshot))
    throw new Exit(`zfs error: cannot destroy snapshot ${dataset}@${name}: dataset is busy`, 255);
}

function addUnused(node: SimNode, id: string, volid: string, section?: string): void {
  const settings = settingsIn(configOn(node, id).text, section) ?? {};
  let free = 0;
  while (`unused${free}` in settings) free++;
  edit(node, id, { [`unused${free}`]: volid }, section);
}

/** Removes the section and the lock. A disk that only this snapshot had becomes an unused one. */
function forget(node: SimNode, id: string, name: string, freed: readonly string[]): void {
  const { path, text } = configOn(node, id);
  const rest = withoutSnapshots(text, [name]);
  node.write(path, rest);
  setOption(node, id, "lock", null);
  const used = allVolumesOf(parseGuestConfig(rest)).map(({ volid }) => volid);
  for (const volid of freed.filter((one) => !used.includes(one))) addUnused(node, id, volid);
}

function assertNotNeeded(node: SimNode, id: string, name: string): void {
  const replicated = datasetsOf(node.db, id);
  for (const { dataset = "" } of disksIn(node, id, name))
    for (const job of replicated.includes(dataset) ? jobsOf(node.db, id) : [])
      if (!volumeOn(node, dataset).snapshots.some((one) => one.name.startsWith(`__replicate_${job.id}_`)))
        throw new Exit(
          `snapshot '${name}' needed by replication job '${job.id}' - run replication first`,
          255,
        );
}

async function remove({ node, sleep }: Call, id: string, name: string, isForced: boolean): Promise<void> {
  if (!settingsIn(configOn(node, id).text, name)) throw new Exit(`snapshot '${name}' does not exist`, 255);
  if (!isForced) assertNotNeeded(node, id, name);
  assertUnlocked(node, id);
  setOption(node, id, "lock", "snapshot-delete");
  edit(node, id, { snapstate: "delete" }, name);
  const freed: string[] = [];
  for (const { slot, volid, dataset } of disksIn(node, id, name)) {
    await sleep(500);
    try {
      if (dataset) destroyOnDisk(node, dataset, name);
      freed.push(volid);
    } catch (error) {
      if (!isForced) throw error;
      ignoreExit(error);
    }
    if (isForced) continue;
    edit(node, id, { [slot]: undefined }, name);
    addUnused(node, id, volid, name);
  }
  if (settingsIn(configOn(node, id).text)?.lock !== "snapshot-delete")
    throw new Exit("encountered invalid lock, expected 'snapshot-delete'", 255);
  forget(node, id, name, freed);
}

/** Without --force it needs the lock of replication runs, for which it waits for 10 s. */
async function removeInTurn(call: Call, id: string, name: string): Promise<void> {
  const { node, sleep, args, process } = call;
  if (args.includes("--force")) return remove(call, id, name, true);
  for (let waited = 0; isLocked(node, id); waited++) {
    if (waited >= 10) throw new Exit("Failed to obtain guest migration lock - replication running?", 255);
    await sleep(1_000);
  }
  // The kernel releases the lock of a process that is killed.
  const { promise: killed, resolve } = Promise.withResolvers<void>();
  const stopWatching = node.world.clock.every(1_000, () => process.isAlive || resolve());
  await withGuestLock(node, id, () => Promise.race([remove(call, id, name, false), killed])).finally(
    stopWatching,
  );
  if (!process.isAlive) await sleep(0);
}

const snapshotCommand: Program = (call) => {
  const [verb, id = "", name = ""] = call.args;
  if (verb !== "snapshot" && verb !== "delsnapshot") return undefined;
  if (!/^[a-z][\w-]{1,39}$/i.test(name) || /^(?:current|pending)$/i.test(name))
    throw new Exit(`400 Parameter verification failed.\nsnapname: invalid configuration ID '${name}'`, 255);
  return asTask(call, verb, id, () => (verb === "snapshot" ? create : removeInTurn)(call, id, name));
};

/** The tasks of one guest since some time, including those that were killed. */
function tasksOf(node: SimNode, { vmid, since }: Record<string, string | null>) {
  const ended = [...(node.read(TASKS) ?? "").matchAll(/^UPID:\w+:1:1:(\w+):(\w+):(\d+):/gm)]
    .filter(([, time = "", , id]) => id === vmid && Number.parseInt(time, 16) >= Number(since))
    .map(([, , type]) => ({ type, status: "OK" }));
  const others = [...node.remember(activeTasks)].filter(({ id }) => id === vmid);
  return [...ended, ...others.map(({ type }) => ({ type }))];
}

export const overrides: Record<string, Program> = {
  pvesh({ world, args: [, path = "", ...options] }) {
    const name = /^\/nodes\/([^/]+)\/tasks$/.exec(path)?.[1];
    if (name && options.includes("--vmid") && !options.includes("--typefilter"))
      return JSON.stringify(tasksOf(world.node(name), settingsOf(options)));
    if (!name || !options.includes("active")) return undefined;
    const tasks = [...world.node(name).remember(activeTasks)].filter(({ process }) => process.isAlive);
    const rows = tasks.map(({ type, id }) => ({ upid: `UPID:${name}:${type}:${id}`, type, id }));
    return rows.length > 0 ? JSON.stringify(rows) : undefined;
  },
  /** `flock -n -o -E STATUS /var/run/vzdump.lock COMMAND...` */
  flock({ node, process, exec, args }) {
    const at = args.indexOf("/var/run/vzdump.lock");
    if (at < 0 || !args.includes("-n")) return undefined;
    const holders = node.remember(backupLock);
    if ([...holders].some(({ isAlive }) => isAlive))
      throw new Exit("", args.includes("-E") ? Number(args[args.indexOf("-E") + 1]) : 1);
    holders.add(process);
    return exec(args.slice(at + 1)).finally(() => holders.delete(process));
  },
};

export const programs: Record<string, Program> = {
  qm: snapshotCommand,
  pct: snapshotCommand,
  "collect-output.sh": ({ exec, args }) =>
    exec(args).catch((error: unknown) => {
      throw error instanceof Exit ? new Exit("", error.status, error.message) : error;
    }),
};
