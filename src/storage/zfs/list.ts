/** Translates datasets and snapshots into the terms of ../driver.ts. */

import { dirname } from "node:path/posix";
import type { Reader } from "../../host/host.ts";
import { otherPoolsOf } from "../../pve/guests/storage.ts";
import { KEPT_MS } from "../../space/churn.ts";
import type { KeptPoint } from "../../state/records/unusual-changes.ts";
import { lacksOnlyDatasets, storageFailure } from "../../storage-tools/command.ts";
import type { PoolSpace } from "../../storage-tools/pool.ts";
import { guestOfDisk } from "../../storage-tools/volume-names.ts";
import { snapshotsAfter } from "../../storage-tools/zfs/compare.ts";
import type { Datasets, Snapshot } from "../../storage-tools/zfs/datasets.ts";
import { isInUse, readSnapshotUses } from "../../storage-tools/zfs/dependents.ts";
import { ORIGIN_PREFIX, pointName, runTime } from "../../storage-tools/zfs/names.ts";
import { lineOf, parseSpace, SPACE_PROBE } from "../../storage-tools/zfs/probes.ts";
import type { DiskSnapshot, Driver, ListedVolume, UsedSnapshot } from "../driver.ts";
import { readNodes } from "../driver.ts";
import { volumeOf } from "../names.ts";
import { inForce, readKept } from "./kept.ts";
import { forkOf, HEADER_BYTES, isTwin, readTree } from "./lineage.ts";
import { assertPossible, replacement } from "./plan-exchange.ts";
import { asVolume } from "./volumes.ts";

export const listVolumesOf: Driver["list"] = async (cluster, names, guests) => {
  const config = await cluster.config();
  const { found: trees, unknown } = await readNodes(cluster, config, names, (node) =>
    readTree(node, otherPoolsOf(config, []), guests),
  );
  // `doctor` reports a damaged file, which must not stop a failover.
  const kept = await readKept(cluster).catch(() => new Map<string, KeptPoint>());
  return {
    nodes: new Map(
      [...trees].map(([name, tree]) => [name, new Map(volumesIn(tree, kept).map((one) => [one.name, one]))]),
    ),
    unknown,
    replacement: (...args) => replacement(trees, ...args),
    assertPossible: (...args) => assertPossible(cluster, trees, ...args),
  };
};

function volumesIn(tree: Datasets, kept: ReadonlyMap<string, KeptPoint>): ListedVolume[] {
  return [...tree.values()].map((dataset) => {
    const { name, origin, snapshots } = dataset;
    const guid = forkOf(tree, name, origin?.split("@")[0] ?? "")?.guid;
    const keeps = inForce(kept.get(guestOfDisk(name) ?? ""));
    return {
      ...asVolume(dataset),
      base: origin?.endsWith("@__base__") ? undefined : (guid ?? origin),
      fork: forkOf(tree, name, volumeOf(name))?.guid,
      wasUsed: [...snapshotsAfter(dataset, snapshots.findLast(runTime)), dataset].some(
        ({ written }) => written > HEADER_BYTES,
      ),
      snapshots: snapshots.map((one) => ({
        ...one,
        ...describe(name, one, 1000 * (one.created ?? 0)),
        bytes: one.used ?? 0,
        ...(keeps && pointName(one) === keeps.point && { keptUntilMs: keeps.noticedMs + KEPT_MS }),
      })),
    };
  });
}

export async function readSnapshots(node: Reader, volumes: readonly string[]): Promise<UsedSnapshot[]> {
  return (await readSnapshotUses(node, volumes)).map((one) => ({
    ...describe(one.dataset, one, one.createdMs),
    isInUse: isInUse(one),
    clones: one.clones,
  }));
}

function describe(volume: string, snapshot: Pick<Snapshot, "name" | "guid">, timeMs: number): DiskSnapshot {
  const common = { volume, guid: snapshot.guid, name: snapshot.name, timeMs };
  const point = pointName(snapshot);
  if (point !== undefined) return { ...common, kind: "point", name: point };
  if (runTime(snapshot) > 0) return { ...common, kind: "sync", timeMs: 1000 * runTime(snapshot) };
  if (isTwin(snapshot) || snapshot.name.startsWith(ORIGIN_PREFIX)) return { ...common, kind: "helper" };
  return { ...common, kind: "other" };
}

/** A dataset without any guest counts only if one of `volumes` is meant to be in it, such as the first mirror. */
export async function readPools(node: Reader, volumes: readonly string[]): Promise<Map<string, PoolSpace>> {
  const result = await node.run(SPACE_PROBE.argv, { timeoutMs: 60_000 });
  if (result.exitCode !== 0) throw storageFailure(node.name, SPACE_PROBE.argv, result);
  return new Map([...parseSpace(result.stdout), ...parseSpace(result.stdout, volumes.map(dirname))]);
}

/** The pools of those of these storages' datasets that exist. It reads no volume, so it names no guests. */
export async function readPoolsOf(node: Reader, parents: readonly string[]): Promise<Map<string, PoolSpace>> {
  if (parents.length === 0) return new Map();
  const argv = [...SPACE_PROBE.argv, "--", ...new Set(parents.flatMap(lineOf))] as const;
  const result = await node.run(argv, { timeoutMs: 60_000 });
  if (result.exitCode !== 0 && !lacksOnlyDatasets(result)) throw storageFailure(node.name, argv, result);
  return parseSpace(result.stdout, parents);
}
