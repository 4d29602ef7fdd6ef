/** Finds all restore points, and changes nothing. */

import { reasonOf } from "../../errors.ts";
import { type Blocker, blockerOf } from "../../guests/restore/scheduled/eligible.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { listBackups } from "../../pve/guests/backups.ts";
import { disksOf, type GuestVolume, isImage, parseGuestConfig, volumesOf } from "../../pve/guests/config.ts";
import { configPath, type GuestSetup, readSetup } from "../../pve/guests/guest.ts";
import { isSameGuest } from "../../pve/guests/identity.ts";
import { snapshotsIn } from "../../pve/guests/snapshots.ts";
import { datasetIn, otherPoolsOf } from "../../pve/guests/storage.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import { readSnapshotSpace, type Snapshot } from "../../storage/zfs/datasets.ts";
import { pointName, runTime, timeStamp } from "../../storage/zfs/names.ts";
import type { Cluster } from "../cluster.ts";
import { savedName } from "../disks/names.ts";
import { findSnapshot, readTree, volumeOf } from "../disks/zfs/lineage.ts";
import { readFailovers } from "../records/failover-file.ts";
import {
  type FailoverRecord,
  isOfOutage,
  isOpen,
  isRestorePoint,
  isWholeDisk,
  type SavedDisk,
} from "../records/failovers.ts";
import { listPointConfigs, readSavedConfig } from "../records/saved-configs.ts";
import { backupPoints } from "./backups.ts";
import { settingsAt, withStoredSettings } from "./config-at.ts";
import type { Copy, Point, PointDisk, Points } from "./version.ts";

interface Seen {
  readonly config: ClusterConfig;
  readonly trees: Points["trees"];
  /** By node, then by snapshot. */
  readonly space: ReadonlyMap<string, ReadonlyMap<string, number>>;
  /** The stored settings of scheduled points, by "VMID NAME". */
  readonly stored: ReadonlyMap<string, string | undefined>;
}

/** Without `wanted`, it reads the points of all guests. `isQuick` leaves out the backups and the space, which are slow. */
export async function readPoints(
  cluster: Cluster,
  wanted?: readonly string[],
  isQuick = false,
): Promise<Points> {
  const [config, failovers] = await Promise.all([cluster.config(), readFailovers(cluster.here)]);
  const ids = wanted ?? [...new Set([...config.homes.keys(), ...failovers.map(({ guest }) => guest)])];
  const unknown = new Map<string, string>();
  const names = config.members.size > 0 ? [...config.members.keys()] : [await cluster.ownName()];
  const answers = await Promise.all(
    names.map(async (name) => {
      try {
        if (names.length > 1 && !(await cluster.isOnline(name))) throw new Error("it is offline");
        return [{ name, ...(await readNode(await cluster.node(name), config, ids, isQuick)) }];
      } catch (error) {
        unknown.set(name, reasonOf(error));
        return [];
      }
    }),
  ).then((all) => all.flat());
  for (const [storage, why] of answers.flatMap(({ unreadable }) => [...unreadable]))
    if (!answers.some(({ listed }) => listed.some((one) => one.storage.id === storage)))
      unknown.set(storage, why);
  const stored = new Map<string, string | undefined>();
  for (const one of await listPointConfigs(cluster.here))
    if (ids.includes(one.guest))
      stored.set(`${one.guest} ${one.point}`, await readSavedConfig(cluster.here, one));
  const seen: Seen = {
    stored,
    config,
    trees: new Map(answers.map(({ name, tree }) => [name, tree])),
    space: new Map(answers.map(({ name, space }) => [name, space])),
  };
  const setups = await Promise.all(
    ids.filter((id) => config.homes.has(id)).map((id) => readSetup(config, id)),
  );
  const guests = new Map(setups.map((guest) => [guest.id, guest]));
  const blockers = new Map<string, Blocker | undefined>();
  const found = ids.map(async (id) => {
    const guest = guests.get(id);
    const text = (guest && (await readPveFile(cluster.here, configPath(guest, guest.home)))) ?? "";
    blockers.set(id, guest && blockerOf(config, guest, snapshotsIn(text)));
    const saved = failovers
      .filter((one) => one.guest === id && !isOpen(one) && one.savedDisks.length > 0)
      .map(async (one) => savedPoints(seen, one, await readSavedConfig(cluster.here, one), guest, text));
    const own = guest
      ? [
          ...replicaPoints(seen, guest, text),
          ...snapshotPoints(seen, guest, text).filter((one) => !isLeaving(seen, guest, one)),
        ]
      : [];
    return withUniqueNames([...own, ...(await Promise.all(saved)).flat()]);
  });
  const backups = backupPoints(answers, guests).filter(({ guest }) => wanted?.includes(guest) ?? true);
  const points = [...(await Promise.all(found)).flat(), ...backups].sort((a, b) => b.timeMs - a.timeMs);
  return { points, guests, blockers, trees: seen.trees, unknown };
}

async function readNode(node: PveNode, config: ClusterConfig, ids: readonly string[], isQuick: boolean) {
  const [tree, backups] = await Promise.all([
    readTree(node, otherPoolsOf(config, []), ids),
    listBackups(node, isQuick ? [] : config.storages),
  ]);
  const named = isQuick
    ? []
    : [...tree.values()].flatMap(({ name, snapshots }) => (snapshots[0] ? name : []));
  return { tree, space: await readSnapshotSpace(node, named), ...backups };
}

type Locate = (volume: string) => Copy[];

/** Paths of the node and ISO images are no part of a point. */
function disksAt({ config }: Seen, text: string, snapshot: string | undefined, locate: Locate): PointDisk[] {
  return disksOf({ settings: settingsAt(text, snapshot) })
    .filter((disk) => disk.storageId !== undefined && !isImage(disk))
    .map((setting) => {
      const volume = datasetIn(config.storages, setting.volid);
      return { setting, volume, copies: volume === undefined ? [] : locate(volume) };
    });
}

function copiesOf({ trees }: Seen, dataset: string, isWanted: (snapshot: Snapshot) => boolean): Copy[] {
  return [...trees].flatMap(([node, tree]) => {
    const snapshot = tree.get(dataset)?.snapshots.findLast(isWanted);
    return snapshot ? { node, dataset, snapshot } : [];
  });
}

/** The nodes that have every disk that some node has. A disk with `replicate=0` counts only while its node answers. */
export function nodesWith(disks: readonly PointDisk[]): string[] {
  const present = disks.filter(({ copies }) => copies.length > 0);
  const nodes = new Set(present.flatMap(({ copies }) => copies.map(({ node }) => node)));
  return [...nodes].filter((name) => present.every(({ copies }) => copies.some(({ node }) => node === name)));
}

function spaceOf({ space }: Seen, disks: readonly PointDisk[], node: string | undefined): number | undefined {
  if (node === undefined) return undefined;
  return disks
    .flatMap(({ copies }) => copies.filter((copy) => copy.node === node))
    .reduce(
      (sum, { dataset, snapshot }) => sum + (space.get(node)?.get(`${dataset}@${snapshot?.name}`) ?? 0),
      0,
    );
}

function replicaPoints(seen: Seen, guest: GuestSetup, text: string): Point[] {
  const volumes = guest.disks.flatMap(({ dataset }) => dataset ?? []);
  const found = [...seen.trees].flatMap(([node, tree]): Point[] => {
    const replicas = volumes.flatMap((name) => tree.get(name) ?? []);
    const [first] = replicas;
    // A run that broke off has reached only some of the disks.
    const run = first?.snapshots.findLast(
      (one) =>
        runTime(one) > 0 &&
        replicas.every(({ snapshots }) => snapshots.some(({ name }) => name === one.name)),
    );
    if (node === guest.home || !run) return [];
    const disks = disksAt(seen, text, undefined, (volume) => {
      const guid = tree.get(volume)?.snapshots.find(({ name }) => name === run.name)?.guid;
      return copiesOf(seen, volume, (one) => one.guid === guid);
    });
    const bytes = replicas.reduce((sum, { used }) => sum + used, 0);
    const { id, tool } = guest;
    const timeMs = 1000 * runTime(run);
    return [
      {
        guest: id,
        name: "replica",
        kind: "replica",
        timeMs,
        on: [node],
        bytes,
        tool,
        text,
        disks,
        isOfDeleted: false,
      },
    ];
  });
  return found.length > 1 ? found.map((one) => ({ ...one, name: `replica-${one.on[0]}` })) : found;
}

/** The snapshots in a configuration, and the scheduled points on its volumes. */
function snapshotPoints(
  seen: Seen,
  { id, tool }: Pick<GuestSetup, "id" | "tool">,
  text: string,
  datasetsFor = (volume: string) => [volume],
): Point[] {
  const locate = (isIt: (snapshot: Snapshot) => boolean) => (volume: string) =>
    datasetsFor(volume).flatMap((dataset) => copiesOf(seen, dataset, isIt));
  const common = (name: string, disks: readonly PointDisk[]) => {
    const on = nodesWith(disks);
    const bytes = spaceOf(seen, disks, on[0]);
    return { guest: id, name, snapshot: name, on, bytes, tool, disks, isOfDeleted: false };
  };
  const listed = snapshotsIn(text)
    .filter(({ state }) => state === undefined)
    .map(({ name, timeMs, isScheduled }): Point => {
      // An older ZFS snapshot with this name belongs to a snapshot that was deleted and taken again.
      const isIt = (one: Snapshot) => one.name === name && 1000 * (one.created ?? timeMs) >= timeMs;
      const kind = isScheduled ? "scheduled" : "snapshot";
      return { ...common(name, disksAt(seen, text, name, locate(isIt))), kind, timeMs, text, section: name };
    });
  const volumes = volumesOf(parseGuestConfig(text)).flatMap(
    ({ volid }) => datasetIn(seen.config.storages, volid) ?? [],
  );
  const snapshots = volumes
    .flatMap(datasetsFor)
    .flatMap((dataset) => [...seen.trees.values()].flatMap((tree) => tree.get(dataset)?.snapshots ?? []));
  const scheduled = [...Map.groupBy(snapshots, pointName)].flatMap(([name, own]): Point[] => {
    if (name === undefined || listed.some((one) => one.name === name)) return [];
    const stored = seen.stored.get(`${id} ${name}`);
    const then = withStoredSettings(text, stored);
    const disks = disksAt(
      seen,
      then,
      undefined,
      locate((one) => pointName(one) === name),
    );
    const timeMs = 1000 * Math.min(...own.map(({ created = 0 }) => created));
    return [{ ...common(name, disks), kind: "scheduled", timeMs, text: then, lacksSettings: !stored }];
  });
  return [...listed, ...scheduled];
}

/** A replica keeps a point that the guest has lost until its next sync. That is of use only if the guest's node fails. */
function isLeaving({ trees }: Seen, { home }: GuestSetup, { section, disks }: Point): boolean {
  const copies = disks.flatMap((disk) => disk.copies);
  const hasDisks = copies.some(({ dataset }) => trees.get(home)?.has(dataset));
  return section === undefined && hasDisks && !copies.some(({ node }) => node === home);
}

/** The saved state itself, followed by the snapshots that have left the guest with it. */
function savedPoints(
  seen: Seen,
  saved: FailoverRecord,
  savedText: string | undefined,
  guest: GuestSetup | undefined,
  presentText: string,
): Point[] {
  const text = savedText ?? presentText;
  const then = parseGuestConfig(text);
  const isClone = saved.savedDisks.some((one) => !isWholeDisk(one) && branchesOff(seen, one, guest));
  const isOfDeleted = !guest || (!isClone && (saved.cause === "deleted" || !isSameGuest(guest, then)));
  const locate: Locate = (volume) =>
    saved.savedDisks.flatMap(({ node, dataset }) => {
      const found = volumeOf(dataset) === volume ? seen.trees.get(node)?.get(dataset) : undefined;
      return found ? [{ node, dataset }, ...originsOf(seen, node, dataset, volume)] : [];
    });
  const attached = disksAt(seen, text, undefined, locate);
  const others = [...new Set(saved.savedDisks.map(({ dataset }) => volumeOf(dataset)))]
    .filter((volume) => !attached.some((disk) => disk.volume === volume))
    .map((volume) => {
      const isIt = ({ volid }: GuestVolume) => datasetIn(seen.config.storages, volid) === volume;
      return { setting: volumesOf(then).find(isIt), volume, copies: locate(volume) };
    });
  // If the guest was deleted during a failover, that has set its disks aside.
  const isRemains =
    isOfDeleted && savedText !== undefined && !isRestorePoint(saved) && saved.savedDisks.every(isWholeDisk);
  const kind =
    saved.cause === "deleted" || isRemains ? "deleted" : isOfOutage(saved) ? "unreplicated" : "saved";
  const second = String(new Date(saved.takenMs).getSeconds()).padStart(2, "0");
  const head: Point = {
    guest: saved.guest,
    name: `${kind === "deleted" ? kind : "saved"}-${timeStamp(saved.takenMs).slice(4)}${second}`,
    kind,
    timeMs: saved.cause === "deleted" ? saved.copiedMs : (saved.endedMs ?? saved.takenMs),
    on: [...new Set(saved.savedDisks.map(({ node }) => node))],
    bytes: saved.savedDisks.reduce(
      (sum, { node, dataset, bytes }) => sum + (seen.trees.get(node)?.get(dataset)?.used ?? bytes),
      0,
    ),
    tool: then.settings.has("rootfs") ? "pct" : "qm",
    text,
    disks: [...attached, ...others],
    saved,
    isOfDeleted,
  };
  // A disk that was added later stayed with the guest, and so did its snapshots.
  const datasetsFor = (volume: string) => [savedName(saved, volume), ...(isOfDeleted ? [] : [volume])];
  const inside = snapshotPoints(seen, { id: saved.guest, tool: head.tool }, text, datasetsFor)
    .filter(({ section }) => savedText !== undefined || section === undefined)
    .filter(({ disks }) =>
      disks.some(({ copies }) => copies.some(({ dataset }) => dataset !== volumeOf(dataset))),
    )
    .map((one) => ({ ...one, name: `${head.name}/${one.name}`, saved, isOfDeleted }));
  return [head, ...inside];
}

/** Whether saved data is a clone of a disk that the guest has, which proves that it is of this guest. */
function branchesOff({ trees }: Seen, { origin = "" }: SavedDisk, guest: GuestSetup | undefined) {
  const tree = trees.get(guest?.home ?? "");
  const name = tree && findSnapshot(tree, origin)?.dataset.name;
  return guest?.disks.some(({ dataset }) => dataset !== undefined && dataset === name) ?? false;
}

/** A clone without changes equals its origin, which the guest's other nodes have too. */
function originsOf(seen: Seen, node: string, dataset: string, volume: string): Copy[] {
  const tree = seen.trees.get(node);
  const clone = tree?.get(dataset);
  if (!clone || clone.written > 0 || clone.snapshots.length > 0) return [];
  const guid = tree?.get(volume)?.snapshots.find(({ name }) => clone.origin === `${volume}@${name}`)?.guid;
  return copiesOf(seen, volume, (one) => one.guid === guid).filter((copy) => copy.node !== node);
}

/** A snapshot inside saved data keeps its own name, unless another point has that name too. */
function withUniqueNames(all: readonly Point[]): Point[] {
  // After a failover to an older point, the failed node and the replica have both saved the later snapshots.
  const isDuplicate = ({ snapshot, saved, timeMs }: Point) =>
    snapshot !== undefined &&
    saved &&
    isOfOutage(saved) &&
    all.some(
      (one) => one.saved && !isOfOutage(one.saved) && one.snapshot === snapshot && one.timeMs === timeMs,
    );
  const points = all.filter((one) => !isDuplicate(one));
  const shortName = ({ name, snapshot }: Point) => snapshot ?? name;
  const byName = Map.groupBy(points, shortName);
  return points.map((point) => {
    const isAlone = byName.get(shortName(point))?.length === 1;
    if (point.saved) return isAlone ? { ...point, name: shortName(point) } : point;
    // The owner may have called a snapshot "replica".
    return point.kind === "replica" && !isAlone ? { ...point, name: `replica@${point.on[0]}` } : point;
  });
}
