import { dirname } from "node:path/posix";
import { setting } from "../../../src/pve/files/section-file.ts";
import { MIRROR_PREFIX } from "../../../src/storage-tools/mirror-names.ts";
import { bytesOnlyIn, type Stored, shareBlocks, unsharedBytes, writeBlocks } from "../blocks.ts";
import {
  assertSpace,
  noteZfsPeaks,
  partialBytesOf,
  reservations,
  unusedReservation,
  WRITE_BYTES,
  writtenIntoReservation,
  zfsSpaceOf,
} from "../pool-space.ts";
import { sectionsIn } from "../storage-config.ts";
import { Exit, HOLE, type Program, type SimNode, type Snapshot, type Volume, type World } from "../world.ts";
import { plainLvs } from "./lvm.ts";

/* The `zfs` command, whose datasets are the pools, their storages and the volumes. Source: docs/dev/facts/zfs.md. */

export const POOL = "rpool/data";
export { WRITE_BYTES };

export function volumeOn(node: SimNode, name: string): Volume {
  const volume = node.volumes.get(name.split("@")[0] ?? "");
  if (!volume) throw new Exit(`cannot open '${name}': dataset does not exist`);
  return volume;
}

export function snapshotOn(node: SimNode, path: string): Snapshot {
  const snapshot = volumeOn(node, path).snapshots.find(({ name }) => name === path.split("@")[1]);
  if (!snapshot) throw new Exit(`cannot open '${path}': dataset does not exist`);
  return snapshot;
}

export function takeSnapshot(node: SimNode, path: string): Snapshot {
  const volume = volumeOn(node, path);
  const name = path.split("@")[1] ?? "";
  if (volume.snapshots.some((one) => one.name === name))
    throw new Exit(`cannot create snapshot '${path}': dataset already exists`);
  if (poolStates.get(node) === "SUSPENDED")
    throw new Exit(`cannot open '${path}': pool I/O is currently suspended`);
  assertSpace(node, "create snapshots ");
  assertSpace(node, `create snapshot '${path}'`, writtenIntoReservation(volume));
  const guid = node.world.nextSerial();
  creations.set(node.world, (creations.get(node.world) ?? new Map()).set(guid, node.world.seconds));
  return addSnapshot(volume, { name, guid, data: volume.data });
}

/** When each snapshot was taken. The times are kept by GUID, because a snapshot keeps both when it is sent. */
export const creations = new WeakMap<World, Map<string, number>>();

/** Adds a snapshot that was taken or received. Holds are not sent along. */
export function addSnapshot(
  volume: Volume,
  { name, guid, data }: Pick<Snapshot, "name" | "guid" | "data">,
  /** A stream also has the blocks that were rewritten with the same content, and they take new space. */
  rewritten: readonly number[] = [],
): Snapshot {
  const snapshot = {
    name,
    guid,
    data,
    holds: new Set<string>(),
    isDeferred: false,
    header: volume.header ?? 0,
  };
  volume.data = data;
  writeBlocks(
    volume,
    rewritten.map((at) => [at, data[at] ?? HOLE]),
  );
  volume.snapshots.push(shareBlocks(snapshot, volume));
  return snapshot;
}

export function isBusy(node: SimNode, snapshot: Snapshot): boolean {
  return snapshot.holds.size > 0 || [...node.volumes.values()].some(({ origin }) => origin === snapshot);
}

/** Returns false if a hold or a clone keeps the snapshot. */
export function destroySnapshot(node: SimNode, volume: Volume, snapshot: Snapshot): boolean {
  if (isBusy(node, snapshot)) return false;
  noteZfsPeaks(node);
  volume.snapshots = volume.snapshots.filter((one) => one !== snapshot);
  return true;
}

export function destroyVolume(node: SimNode, name: string): void {
  const volume = volumeOn(node, name);
  const isOpen = [...node.running.values()].some((disks) => disks.includes(volume));
  if ([...node.volumes.values()].some(({ origin }) => origin && volume.snapshots.includes(origin)))
    throw new Exit(`cannot destroy '${name}': volume has dependent clones`);
  const held = volume.snapshots.find(({ holds }) => holds.size > 0);
  if (held) throw new Exit(`cannot destroy snapshot ${name}@${held.name}: it's being held.`);
  if (isOpen || node.trees.mountOf(volume)) throw new Exit(`cannot destroy '${name}': dataset is busy`);
  noteZfsPeaks(node);
  node.volumes.delete(name);
  destroyDeferred(node);
}

/** With `recursive`, newer snapshots are destroyed as far as possible even if the rollback then fails. */
export function rollBack(node: SimNode, volume: Volume, base: Snapshot, recursive: boolean): void {
  if (recursive) for (const one of newerThan(volume, base)) destroySnapshot(node, volume, one);
  if (newerThan(volume, base).length > 0)
    throw new Exit("cannot rollback: more recent snapshots or bookmarks exist");
  noteZfsPeaks(node);
  shareBlocks(volume, base);
  volume.header = base.header ?? 0;
}

export function newerThan({ snapshots }: Volume, base: Snapshot): Snapshot[] {
  return snapshots.slice(snapshots.indexOf(base) + 1);
}

function destroyDeferred(node: SimNode): void {
  for (const volume of node.volumes.values())
    for (const snapshot of volume.snapshots.filter(({ isDeferred }) => isDeferred))
      destroySnapshot(node, volume, snapshot);
}

export function pathOf(node: SimNode, snapshot: Snapshot | undefined): string | undefined {
  const found = snapshot && [...node.volumes].find(([, { snapshots }]) => snapshots.includes(snapshot));
  return found && `${found[0]}@${snapshot.name}`;
}

/** Separates options from operands. `valued` lists the option letters that take a value. */
export function parseArgs(args: readonly string[], valued: string) {
  const options = new Map<string, string[]>();
  const operands: string[] = [];
  for (let index = 0; index < args.length; index++) {
    const arg = args[index] ?? "";
    if (!arg.startsWith("-")) operands.push(arg);
    for (let at = 1; arg.startsWith("-") && arg !== "--" && at < arg.length; at++) {
      const letter = arg.charAt(at);
      const value = valued.includes(letter) ? arg.slice(at + 1) || (args[++index] ?? "") : "";
      options.set(letter, [...(options.get(letter) ?? []), value]);
      if (valued.includes(letter)) break;
    }
  }
  return { options, operands };
}

/** Counting blocks takes time, so sizes are functions. */
type Row = Readonly<Record<string, string | number | undefined | (() => number)>>;

/** The health of each node's pool, if it is not ONLINE. Only listings and new snapshots show it. */
export const poolStates = new WeakMap<SimNode, "DEGRADED" | "SUSPENDED">();

/** The datasets that are no volumes. */
export function parentsOn(node: SimNode): string[] {
  const ofStorages = sectionsIn(node.db)
    .flatMap((section) => (section.type === "zfspool" && setting(section, "pool")) || [])
    .filter((dataset) => node.zfsPools.has(dataset.split("/")[0] ?? ""));
  return [...new Set([...(node.hasZfsPool ? ["rpool", POOL] : []), ...node.zfsPools.keys(), ...ofStorages])];
}

function list(node: SimNode, args: readonly string[]): string {
  const { options, operands } = parseArgs(args, "dsto");
  const rows: Row[] = [];
  const missing: string[] = [];
  const parents = parentsOn(node);
  const isRecursive = operands.length === 0 || Number(options.get("d")?.[0] ?? 0) > 0;
  for (const operand of operands.length > 0 ? operands : parents) {
    if (poolStates.get(node) === "SUSPENDED" && operand.split("/")[0] === "rpool") {
      if (operands.length > 0) missing.push(`cannot open '${operand}': pool I/O is currently suspended`);
      continue;
    }
    const { available, used } = zfsSpaceOf(node, operand);
    const isParent = parents.includes(operand);
    const volumes = [...node.volumes].filter(
      ([name]) => name === operand || (isRecursive && dirname(name) === operand),
    );
    if (!isParent && volumes.length === 0) missing.push(`cannot open '${operand}': dataset does not exist`);
    const types = options.get("t")?.[0];
    if (types === "snapshot" || types === "all")
      rows.push(...volumes.flatMap(([name, volume]) => snapshotRows(node, name, volume)));
    if (types !== "snapshot")
      rows.push(
        ...(isParent ? [{ name: operand, ...SPACE, available, used }] : []),
        ...volumes.map(([name, volume]) => ({
          ...volumeRow(node, name, volume),
          available,
          refreservation: reservations.get(volume) ?? 0,
        })),
      );
  }
  const fields = (options.get("o")?.[0] ?? "name").split(",");
  const cell = (row: Row, field: string) => {
    const value = field.startsWith("written@") ? writtenSince(node, String(row.name), field) : row[field];
    return typeof value === "function" ? value() : (value ?? "-");
  };
  const output = rows.map((row) => `${fields.map((field) => cell(row, field)).join("\t")}\n`).join("");
  if (missing.length > 0) throw new Exit(missing.join("\n"), 1, output);
  return output;
}

const SPACE = { written: 0, refreservation: 0 };

/** Freeing data writes metadata too (docs/dev/facts/zfs.md#writes-that-change-nothing). */
function writtenAfter(previous: Snapshot | undefined, one: Stored & Pick<Volume, "header">): number {
  if (unsharedBytes(one, previous) > 0) return bytesOnlyIn([one], [previous]) || 57_344;
  return (one.header ?? 0) > (previous?.header ?? 0) ? 8_192 : 0;
}

function writtenSince(node: SimNode, path: string, property: string): number | undefined {
  const volume = node.volumes.get(path.split("@")[0] ?? "");
  const isOrigin = volume?.origin && property === `written@${pathOf(node, volume.origin)}`;
  const since = isOrigin
    ? volume.origin
    : volume?.snapshots.find(({ name }) => property === `written@${name}`);
  return since && writtenAfter(since, path.includes("@") ? snapshotOn(node, path) : volumeOn(node, path));
}

function volumeRow(node: SimNode, name: string, volume: Volume): Row {
  const { snapshots, origin, token, size } = volume;
  return {
    name,
    written: () => writtenAfter(snapshots.at(-1) ?? origin, volume),
    used: () =>
      bytesOnlyIn([volume, ...snapshots], [origin]) + unusedReservation(volume) + partialBytesOf(volume),
    usedbydataset: () => bytesOnlyIn([volume], [origin]),
    usedbysnapshots: () => bytesOnlyIn(snapshots, [volume, origin]),
    usedbyrefreservation: () => unusedReservation(volume),
    referenced: () => bytesOnlyIn([volume]),
    logicalreferenced: () => bytesOnlyIn([volume]),
    logicalused: () => bytesOnlyIn([volume, ...snapshots], [origin]),
    origin: pathOf(node, origin),
    receive_resume_token: token,
    volsize: size,
  };
}

function snapshotRows(node: SimNode, dataset: string, volume: Volume): Row[] {
  const { snapshots, origin } = volume;
  return snapshots.map((snapshot, index) => {
    const { name, guid, holds } = snapshot;
    const [previous, next] = [snapshots[index - 1] ?? origin, snapshots[index + 1] ?? volume];
    return {
      name: `${dataset}@${name}`,
      guid,
      written: () => writtenAfter(previous, snapshot),
      used: () => bytesOnlyIn([snapshot], [previous, next]),
      referenced: () => bytesOnlyIn([snapshot]),
      userrefs: holds.size,
      creation: creations.get(node.world)?.get(guid),
      clones: [...node.volumes].flatMap(([clone, one]) => (one.origin?.guid === guid ? clone : [])).join(","),
    };
  });
}

function destroy(node: SimNode, args: readonly string[]): void {
  const {
    options,
    operands: [path = ""],
  } = parseArgs(args, "");
  const volume = volumeOn(node, path);
  const names = path.split("@")[1]?.split(",");
  if (!names) {
    if (volume.snapshots.length > 0 && !options.has("r"))
      throw new Exit(`cannot destroy '${path}': volume has children`);
    destroyVolume(node, path);
    return;
  }
  const found = volume.snapshots.filter(({ name }) => names.includes(name));
  if (found.length === 0) throw new Exit("could not find any snapshots to destroy; check snapshot names.");
  if (!options.has("d") && found.some((one) => isBusy(node, one)))
    throw new Exit(`cannot destroy snapshot ${path}: dataset is busy`);
  for (const snapshot of found) snapshot.isDeferred = true;
  destroyDeferred(node);
}

function setHolds(node: SimNode, [tag = "", ...paths]: readonly string[], isHeld: boolean): void {
  const snapshots = paths.map((path) => snapshotOn(node, path));
  if (snapshots.some(({ holds }) => holds.has(tag) === isHeld))
    throw new Exit(
      isHeld
        ? "cannot hold snapshot: tag already exists on this dataset"
        : "cannot release hold from snapshot: no such tag on this dataset",
    );
  for (const { holds } of snapshots) holds[isHeld ? "add" : "delete"](tag);
  destroyDeferred(node);
}

function rename(node: SimNode, [from = "", to = ""]: readonly string[]): void {
  const volume = volumeOn(node, from);
  const name = to.split("@")[1];
  if (name ? volume.snapshots.some((one) => one.name === name) : node.volumes.has(to))
    throw new Exit(`cannot rename to '${to}': dataset already exists`);
  if (name) snapshotOn(node, from).name = name;
  else node.volumes.set(to, volume).delete(from);
}

/** The clone takes over the snapshots up to its origin, and their volume becomes a clone of it. */
export function promote(node: SimNode, [name = ""]: readonly string[]): void {
  const clone = volumeOn(node, name);
  const { origin } = clone;
  if (!origin) throw new Exit(`cannot promote '${name}': not a cloned filesystem`);
  const parent = volumeOn(node, pathOf(node, origin) ?? "");
  const moved = parent.snapshots.slice(0, parent.snapshots.indexOf(origin) + 1);
  if (moved.some((one) => clone.snapshots.some((own) => own.name === one.name)))
    throw new Exit(`cannot promote '${name}': conflicting snapshot from parent`);
  clone.snapshots = [...moved, ...clone.snapshots];
  parent.snapshots = parent.snapshots.slice(moved.length);
  if (parent.origin) clone.origin = parent.origin;
  else delete clone.origin;
  parent.origin = origin;
}

const CHANGES: Readonly<Record<string, (node: SimNode, args: readonly string[]) => unknown>> = {
  destroy,
  rename,
  promote,
  create(node, args) {
    assertSpace(node, `create '${args.at(-1)}'`);
    const name = args.at(-1) ?? "";
    const isMirror = name.includes(`/${MIRROR_PREFIX}`);
    if (isMirror && node.volumes.has(name)) throw new Exit(`cannot create '${name}': dataset already exists`);
    node.volumes.set(name, {
      data: ["empty"],
      snapshots: [],
      ...(isMirror && { size: Number(args.at(-2)) }),
    });
  },
  snapshot: (node, paths) => paths.map((path) => takeSnapshot(node, path)),
  hold: (node, args) => setHolds(node, args, true),
  release: (node, args) => setHolds(node, args, false),
  rollback: (node, args) =>
    rollBack(
      node,
      volumeOn(node, args.at(-1) ?? ""),
      snapshotOn(node, args.at(-1) ?? ""),
      args.includes("-r"),
    ),
  clone(node, args) {
    const [from = "", to = ""] = args.slice(-2);
    const origin = snapshotOn(node, from);
    if (node.volumes.has(to)) throw new Exit(`cannot create '${to}': dataset already exists`);
    assertSpace(node, `create '${to}'`);
    // On real ZFS, the clones that a restore makes of a VM's disks had a rewritten header.
    const isRewritten = /\/restoring-.*-vm-/.test(to);
    const userProperties = args.filter((one) => /^\w+:\w+=/.test(one));
    const clone = {
      ...(userProperties.length > 0 && { userProperties }),
      data: origin.data,
      snapshots: [],
      origin,
      ...(isRewritten && { header: (origin.header ?? 0) + 1 }),
    };
    node.volumes.set(to, shareBlocks(clone, origin));
  },
  set(node, args) {
    const volume = volumeOn(node, args.at(-1) ?? "");
    if (args.includes("refreservation=none")) reservations.delete(volume);
  },
  inherit: (node, args) => volumeOn(node, args.at(-1) ?? ""),
};

export const programs: Record<string, Program> = {
  // Simulated disks do not sleep, so it lists all pools.
  "list-storages.pl": (call) => call.exec(["zfs", "list", ...call.args.filter((arg) => arg !== "--")]),
  zpool({ node, args }) {
    const pools = parentsOn(node).filter((name) => !name.includes("/"));
    if (args[0] === "create") {
      const [pool = "", device = ""] = args.slice(-2);
      if (pools.includes(pool) || !plainLvs(node).includes(device.replace("/dev/", "")))
        throw new Exit(`cannot create '${pool}'`);
      node.zfsPools.set(pool, { totalBytes: 750 * 2 ** 30, otherBytes: 0 });
      return "";
    }
    if (args[0] === "wait") return "";
    if (args[0] !== "list") return undefined;
    if (args.length === 2 && !args[1]?.startsWith("-") && !pools.includes(args[1] ?? ""))
      throw new Exit(`cannot open '${args[1]}': no such pool`);
    return pools
      .map((name) => `${name}\t${(name === "rpool" && poolStates.get(node)) || "ONLINE"}\n`)
      .join("");
  },
  zfs({ node, args: [verb = "", ...args] }) {
    if (verb === "list") return list(node, args);
    // Other properties are not simulated.
    if (verb === "get" && args.includes("all"))
      return (volumeOn(node, args.at(-1) ?? "").userProperties ?? [])
        .map((one) => `${one.replace("=", "\t")}\n`)
        .join("");
    if (verb === "holds")
      return args
        .slice(1)
        .flatMap((path) =>
          [...snapshotOn(node, path).holds].map((tag) => `${path}\t${tag}\tMon Jan  5 12:00 2026\n`),
        )
        .join("");
    if (verb === "diff") {
      const [from, to] = args.slice(1).map((path) => snapshotOn(node, path).data);
      return Bun.deepEquals(from, to) ? "" : "M\t/file\n";
    }
    if (!CHANGES[verb]) return undefined;
    CHANGES[verb](node, args);
    return "";
  },
};
