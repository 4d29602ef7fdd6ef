/**
 * A guest's volume, its saved data and the clones for `--as` and `--mount` form a tree of ZFS clones. The volume is its
 * root, unless it is a linked clone of a template.
 */

import type { PveNode } from "../../pve/nodes.ts";
import { parseVolume } from "../../storage-tools/volume-names.ts";
import type { Dataset, Datasets, Snapshot } from "../../storage-tools/zfs/datasets.ts";
import {
  isBarrier,
  jobPrefix,
  LEFT_PREFIX,
  pointName,
  runTime,
  TWIN_PREFIX,
} from "../../storage-tools/zfs/names.ts";
import type { DiskSnapshot } from "../driver.ts";

/** Reads the datasets that have one of these VMIDs in their name, and their parents. */
export async function readTree(node: PveNode, pools: readonly string[], guests: readonly string[]) {
  const names = (await node.zfs.names(pools)).filter((name) => {
    const { guest = "", kind, savedMs } = parseVolume(name) ?? {};
    // What the owner has set aside by hand is no version of the guest.
    return guests.includes(guest) && (kind !== "saved" || savedMs !== undefined);
  });
  // The siblings are included, because the clones of `--as` have other VMIDs.
  return node.zfs.datasets(names);
}

/** The dataset that has a snapshot now. A promotion moves snapshots from one dataset to another. */
export function findSnapshot(tree: Datasets, guid: string) {
  for (const dataset of tree.values()) {
    const snapshot = dataset.snapshots.find((one) => one.guid === guid);
    if (snapshot) return { dataset, snapshot };
  }
  return undefined;
}

/** The last snapshot of `volume` in the history of a dataset, or undefined if that is no clone of it, not even indirectly. */
export function forkOf(tree: Datasets, dataset: string, volume: string): Snapshot | undefined {
  const [parent, name] = tree.get(dataset)?.origin?.split("@") ?? [];
  if (parent === undefined) return undefined;
  if (parent !== volume) return forkOf(tree, parent, volume);
  return tree.get(volume)?.snapshots.find((one) => one.name === name);
}

/** The clones of a dataset's snapshots, ordered by the age of their origins. */
export function clonesOf(
  tree: Datasets,
  name: string,
  snapshots = tree.get(name)?.snapshots ?? [],
): Dataset[] {
  return snapshots.flatMap((one) =>
    [...tree.values()].filter(({ origin }) => origin === `${name}@${one.name}`),
  );
}

/** Those of a dataset's snapshots that somebody would miss: scheduled points, and all that tailmox and Proxmox have not taken. */
export function restorableAmong(volume: string, snapshots: readonly Snapshot[]): DiskSnapshot[] {
  return snapshots.flatMap(({ guid, created = 0, ...one }): DiskSnapshot | [] => {
    const name = one.name.startsWith(LEFT_PREFIX) ? one.name.slice(one.name.indexOf(":") + 1) : one.name;
    const common = { volume, guid, timeMs: 1000 * created };
    const point = pointName({ name });
    if (point !== undefined) return { ...common, name: point, kind: "point" };
    return isBarrier(one) || TEMPORARY.test(name) ? [] : { ...common, name, kind: "other" };
  });
}

const TEMPORARY = /^(?:__replicate_|recv-\d|(?:__base__|__migration__|vzdump)$)/;

export function isTwin({ name }: { readonly name: string }): boolean {
  return name.startsWith(TWIN_PREFIX);
}

/** The newest run of a job that is in each of these lists of snapshots, in seconds since 1970, or 0. */
export function lastCommonRun(job: string, lists: readonly (readonly Snapshot[])[]): number {
  const runs = lists.map((own) => own.filter(({ name }) => name.startsWith(jobPrefix(job))).map(runTime));
  return Math.max(0, ...runs.flat().filter((time) => runs.every((own) => own.includes(time))));
}

/** More than a rewritten header, and less than the smallest write (docs/dev/facts/zfs.md#writes-that-change-nothing). */
export const HEADER_BYTES = 16_384;
