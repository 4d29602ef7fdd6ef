/**
 * What versions cost now, which is what deleting them would free. It has little to do with how much a version once had
 * for itself: whatever the guest has overwritten since stays in the pool for its sake.
 */

import { dirname } from "node:path/posix";
import type { Cluster } from "../cluster/cluster.ts";
import { reasonOf } from "../errors.ts";
import { isSavedDataCostly } from "../space/limits.ts";
import { nameOf, type SavedData } from "../state/records/failovers.ts";
import type { SavedInPool } from "../state/records/saved-space.ts";
import { driver } from "../storage/disks.ts";
import type { Copy, ListedVolume } from "../storage/driver.ts";
import { hasIndependentSnapshots } from "../storage/names.ts";
import { isSaved } from "../storage-tools/volume-names.ts";
import type { DiskVersion, Version, Versions } from "./version.ts";

export interface Costs {
  /** For saved data, this is the sum over its nodes. Any other version counts on one node, the guest's if possible. */
  readonly freed: ReadonlyMap<Version, number>;
  /** What all scheduled points of a guest free together. They share blocks, so it is more than the sum. */
  readonly scheduled: readonly { readonly guest: string; readonly node: string; readonly bytes: number }[];
  /** Why each of these nodes could not be measured. */
  readonly unknown: ReadonlyMap<string, string>;
}

/** A command does not wait longer for a size. */
export const MEASURE_WITHIN_MS = 180_000;

/** It never throws. A version that is on a node in `unknown`, or on one that has not answered, has no size. */
export async function readCosts(cluster: Cluster, found: Versions, wanted = found.points): Promise<Costs> {
  const points = wanted.filter((one) => one.kind !== "backup");
  const sizes = new Map<string, number[]>();
  const unknown = new Map<string, string>();
  const groups = [...Map.groupBy(points.filter(isScheduled), ({ guest }) => guest)];
  const scheduled = [...found.nodes.keys()].map(async (node) => {
    const together = groups.map(([, own]) => own.flatMap((one) => copiesOn(node, one)));
    const sets = [...points.map((one) => piecesOf(found, node, one)), ...together];
    try {
      const bytes = await driver.freed(await cluster.node(node), sets, MEASURE_WITHIN_MS);
      sizes.set(node, bytes);
      return groups.flatMap(([guest], at) =>
        together[at]?.length ? { guest, node, bytes: bytes[points.length + at] ?? 0 } : [],
      );
    } catch (error) {
      unknown.set(node, reasonOf(error));
      return [];
    }
  });
  const totals = (await Promise.all(scheduled)).flat();
  const freed = points.flatMap((point, at) => {
    const nodes = isSavedState(point) ? [...found.nodes.keys()] : [nodeOf(found, point) ?? ""];
    if (!(isSavedState(point) ? point.on : nodes).every((node) => sizes.has(node))) return [];
    return [[point, nodes.reduce((sum, node) => sum + (sizes.get(node)?.[at] ?? 0), 0)] as const];
  });
  return { freed: new Map(freed), scheduled: totals, unknown };
}

const isScheduled = ({ kind, saved }: DiskVersion) => kind === "scheduled" && !saved;

function isSavedState(point: Version): point is DiskVersion & { readonly saved: SavedData } {
  return point.saved !== undefined && point.snapshot === undefined;
}

function nodeOf({ guests }: Versions, { guest, on }: DiskVersion): string | undefined {
  return on.find((node) => node === guests.get(guest)?.home) ?? on[0];
}

function copiesOn(node: string, { disks }: DiskVersion): Copy[] {
  return disks.flatMap(({ copies }) => copies.filter((one) => one.node === node));
}

function snapshotsIn(node: string, volumes: Iterable<ListedVolume>): Required<Copy>[] {
  return [...volumes]
    .filter(({ name }) => !isSaved(name))
    .flatMap(({ name: volume, snapshots }) => snapshots.map((snapshot) => ({ node, volume, snapshot })));
}

/** What goes from a node when the version is deleted. */
function piecesOf(found: Versions, node: string, point: DiskVersion): Copy[] {
  if (isSavedState(point))
    return savedPieces(found, node, [point.saved]).filter(({ snapshot }) => snapshot?.kind !== "point");
  if (node !== nodeOf(found, point)) return [];
  const copies = copiesOn(node, point);
  if (point.kind !== "replica") return copies;
  // A replica is removed together with its points.
  return copies.flatMap(({ volume }): Copy[] =>
    hasIndependentSnapshots(volume)
      ? snapshotsIn(node, [found.nodes.get(node)?.get(volume) ?? []].flat())
      : [{ node, volume }],
  );
}

/** On ZFS, saved data also keeps its origin snapshot on each node, and that is the part which grows. */
function savedPieces({ nodes, points }: Versions, node: string, records: readonly SavedData[]): Copy[] {
  const disks = records.flatMap(({ savedDisks }) => savedDisks);
  const others = points.flatMap(({ saved }) => (saved && !records.includes(saved) ? saved.savedDisks : []));
  const origins = snapshotsIn(node, nodes.get(node)?.values() ?? []).filter(
    ({ volume, snapshot: { guid, kind } }) =>
      !hasIndependentSnapshots(volume) &&
      kind !== "other" &&
      disks.some(({ origin }) => origin === guid) &&
      !others.some(({ origin }) => origin === guid),
  );
  return [...disks.flatMap((one) => (one.node === node ? { node, volume: one.dataset } : [])), ...origins];
}

/** The saved data in each pool of a node. `before` is the last result. Throws if the node cannot be measured. */
export async function readSavedSpace(
  cluster: Cluster,
  found: Versions,
  node: string,
  before: readonly SavedInPool[],
): Promise<SavedInPool[]> {
  const host = await cluster.node(node);
  const states = found.points.filter(isSavedState);
  const records = states.map(({ saved }) => saved);
  const all = savedPieces(found, node, records);
  const spaces = await driver.space(
    host,
    all.map(({ volume }) => volume),
  );
  const spaceOf = ({ volume }: Copy) => spaces.get(dirname(volume));
  const allPoints = snapshotsIn(node, found.nodes.get(node)?.values() ?? []).filter(
    ({ snapshot }) => snapshot.kind === "point" && !all.some((one) => one.snapshot === snapshot),
  );
  const pools: SavedInPool[] = [];
  for (const pool of new Map(
    all.flatMap((one) => spaceOf(one) ?? []).map((one) => [one.name, one]),
  ).values()) {
    const inPool = (some: readonly Copy[]) => some.filter((one) => spaceOf(one)?.name === pool.name);
    const own = states.filter(({ saved: { savedDisks } }) =>
      inPool(all).some(({ volume, snapshot }) =>
        savedDisks.some(({ dataset, origin }) => (snapshot ? origin === snapshot.guid : dataset === volume)),
      ),
    );
    const points = inPool(allPoints);
    const sets = own.flatMap((one) => [
      inPool(piecesOf(found, node, one)),
      [...inPool(savedPieces(found, node, [one.saved])), ...points],
    ]);
    const [ofPoints = 0, together = 0, ...sizes] = await driver.freed(host, [
      points,
      [...points, ...inPool(all)],
      ...sets,
    ]);
    const saved = own.map(({ saved, name }, at) => ({
      record: nameOf(saved),
      point: name,
      freedBytes: sizes[2 * at] ?? 0,
      keptBytes: Math.max(0, (sizes[2 * at + 1] ?? 0) - ofPoints),
    }));
    const keptBytes = Math.max(0, together - ofPoints);
    const isCostly = isSavedDataCostly(
      { totalBytes: pool.totalBytes, freeBytes: pool.freeBytes + ofPoints },
      {
        bytes: keptBytes,
        isGrowing: own.some(({ saved }) => saved.cause !== "deleted" && saved.cause !== "replaced"),
        wasCostly: before.some((one) => one.name === pool.name && one.isCostly),
      },
    );
    pools.push({ name: pool.name, totalBytes: pool.totalBytes, keptBytes, isCostly, saved });
  }
  return pools;
}
