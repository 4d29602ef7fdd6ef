/** Decides whether ZFS can make a version live, and whether Proxmox can replicate it afterwards. Only `discardPresent` changes anything. */

import { basename, dirname } from "node:path/posix";
import type { Cluster } from "../../cluster/cluster.ts";
import type { SpaceNeed } from "../../cluster/storages/space.ts";
import type { GuestConfig } from "../../pve/guests/config.ts";
import { snapshotNames } from "../../pve/guests/config.ts";
import { readConfigFiles } from "../../pve/guests/guest.ts";
import { otherPoolsOf } from "../../pve/guests/storage.ts";
import { readFailovers } from "../../state/records/failover-file.ts";
import type { SavedDisk } from "../../state/records/failovers.ts";
import { nameOf } from "../../state/records/failovers.ts";
import {
  type DataSwitch,
  type DiskSwitch,
  isDiscarding,
  switchFailure,
} from "../../state/records/switches.ts";
import { SNAPSHOT_BYTES } from "../../storage-tools/pool.ts";
import { isSaved, RESTORING_PREFIX, withoutThin } from "../../storage-tools/volume-names.ts";
import { writtenSince } from "../../storage-tools/zfs/compare.ts";
import type { Dataset, Datasets } from "../../storage-tools/zfs/datasets.ts";
import { canBeBase } from "../../storage-tools/zfs/names.ts";
import type { Copy, DiskSnapshot, SwitchNeeds } from "../driver.ts";
import { refusal } from "../driver.ts";
import { removalOf } from "../names.ts";
import { clonesFor } from "./gather.ts";
import { clonesOf, forkOf, readTree, restorableAmong } from "./lineage.ts";

/** The datasets of each node that has answered. */
type Trees = ReadonlyMap<string, Datasets>;

export function replacement(
  trees: Trees,
  change: Pick<DataSwitch, "guest" | "node" | "takenMs">,
  volume: string,
  copies: readonly Copy[],
): DiskSwitch | undefined {
  // Saved data is brought to the guest's node, so that it leaves nothing behind that depends on a replica.
  const copy = copies.find((one) => isSaved(one.volume)) ?? copies.find(({ node }) => node === change.node);
  if (!copy) return undefined;
  const live = trees.get(change.node)?.get(volume);
  const there: Datasets = trees.get(copy.node) ?? new Map();
  if (!live) {
    const isWhole = copy.node === change.node && !copy.snapshot && !there.get(copy.volume)?.origin;
    return isWhole ? { volume, saved: copy.volume, isThick: false } : undefined;
  }
  const fork = copy.volume === volume ? copy.snapshot : forkOf(there, copy.volume, volume);
  if (!fork || !live.snapshots.some(({ guid }) => guid === fork.guid)) return undefined;
  const disk = { volume, origin: fork.guid, isThick: live.reserved > 0 };
  if (!copy.snapshot) return { ...disk, saved: copy.volume };
  const clone = `${dirname(volume)}/${RESTORING_PREFIX}${nameOf(change)}-${basename(volume)}`;
  return { ...disk, saved: clone, from: copy.snapshot.guid };
}

export async function assertPossible(
  { here }: Cluster,
  trees: Trees,
  change: DataSwitch,
  wanted: GuestConfig,
  replicas: readonly string[],
): Promise<void> {
  const tree: Datasets = trees.get(change.node) ?? new Map();
  const clones = clonesFor(change, await readFailovers(here, change.guest), tree);
  for (const clone of clones) {
    const { node, dataset } = clone;
    if (node !== change.node) assertMovable(change, clone, trees);
    else if (!change.disks.some(({ saved }) => saved === dataset)) continue;
    assertPromotable(change, clone, trees);
    const user = (await readConfigFiles(here, node)).find(({ text }) => text.includes(dataset));
    if (user) throw refusal(`guest ${user.id} uses ${dataset}`, `detach that disk from guest ${user.id}`);
  }
  // The later snapshots leave the replicas, where nothing may depend on them any more.
  for (const [node, there] of [...trees].filter(([one]) => one !== change.node)) {
    for (const { volume, origin } of change.disks) {
      const later = splitAt(tree.get(volume), origin).later.map(({ guid }) => guid);
      const leaving = there.get(volume)?.snapshots.filter(({ guid }) => later.includes(guid)) ?? [];
      assertOnlySaved(node, clonesOf(there, volume, leaving), "a later snapshot");
    }
  }
  for (const target of replicas) assertHasBase(change, wanted, target, trees);
  if (isDiscarding(change)) assertDiscardable(change, clones, tree);
}

/** The snapshots that both histories have, and those that leave the guest. */
function splitAt(volume: Dataset | undefined, guid: string | undefined) {
  const snapshots = volume?.snapshots ?? [];
  const count = snapshots.findIndex((one) => one.guid === guid) + 1;
  return { shared: snapshots.slice(0, count), later: snapshots.slice(count) };
}

function assertMovable(change: DataSwitch, { node, dataset }: SavedDisk, trees: Trees): void {
  const there = trees.get(node);
  if (!there) {
    throw refusal(
      `the saved data ${dataset} has to move to ${change.node}, but ${node} does not answer`,
      `bring ${node} back online, or ${alternativeTo(change)}`,
    );
  }
  // An interrupted run may have moved it already.
  if (!there.has(dataset) && trees.get(change.node)?.has(dataset)) return;
  if (!there.has(dataset))
    throw refusal(
      `${dataset} is missing on ${node}`,
      `delete its entry: tailmox restore ${change.guest} --list shows it`,
    );
  assertOnlySaved(node, clonesOf(there, dataset), dataset);
  if (clonesOf(there, dataset).length > 0 || isSaved(there.get(dataset)?.origin ?? "")) {
    throw refusal(
      `the saved data ${dataset} on ${node} is tied to other data there, and cannot move to ${change.node}`,
      change.kind === "undo"
        ? alternativeTo(change)
        : `move the guest there first: tailmox migrate ${change.guest} ${node}`,
    );
  }
}

function alternativeTo(change: DataSwitch): string {
  return change.kind === "undo"
    ? `fail back with its present data: tailmox failback ${change.node} ${change.guest}`
    : `start the point beside the guest: tailmox restore ${change.guest} ${change.point} --as NEWID`;
}

function assertOnlySaved(node: string, clones: readonly Dataset[], origin: string): void {
  const clone = clones.find(({ name }) => !isSaved(name))?.name;
  if (clone)
    throw refusal(
      `${clone} on ${node} is a clone of ${origin}`,
      `delete that clone, on ${node}: ${removalOf(clone)}`,
    );
}

/** The owner may have used a snapshot's name in both histories, and ZFS then refuses the promotion. */
function assertPromotable(change: DataSwitch, { node, dataset }: SavedDisk, trees: Trees): void {
  const { volume = "", origin } = change.disks.find(({ saved }) => saved === dataset) ?? {};
  const names = splitAt(trees.get(change.node)?.get(volume), origin).shared.map(({ name }) => name);
  const saved = trees.get(node)?.get(dataset);
  const twice = saved?.snapshots.find(({ name }) => names.includes(name))?.name;
  if (twice)
    throw refusal(
      `it would have two snapshots named ${twice}`,
      `on ${node}: zfs rename ${dataset}@${twice} ${dataset}@${twice}-2`,
    );
}

/** The replica needs a snapshot from before the point that Proxmox accepts as a base. */
function assertHasBase(change: DataSwitch, wanted: GuestConfig, target: string, trees: Trees): void {
  const hasBase = ({ volume, origin }: DiskSwitch) => {
    const [live, replica] = [change.node, target].map((node) => trees.get(node)?.get(volume));
    if (!live || !replica) return true;
    return splitAt(live, origin).shared.some(
      (one) =>
        canBeBase(one, snapshotNames(wanted)) &&
        replica.snapshots.some(({ name, guid }) => name === one.name && guid === one.guid),
    );
  };
  if (change.disks.every(hasBase)) return;
  throw refusal(
    `its replica on ${target} has no snapshot from before ${change.kind === "undo" ? "the failover" : "that point"}, so replication would fail`,
    target === change.writtenOn
      ? alternativeTo(change)
      : `delete that replica, and create it again afterwards: tailmox replicate ${change.guest} ${target} --remove`,
  );
}

/** A rollback destroys the later snapshots, which it cannot do to the origin of a clone. */
function assertDiscardable(change: DataSwitch, saved: readonly SavedDisk[], tree: Datasets): void {
  const local = change.disks
    .flatMap(({ volume, origin }) => clonesOf(tree, volume, splitAt(tree.get(volume), origin).later))
    .map(({ name }) => ({ node: change.node, dataset: name }));
  const [clone] = [...saved, ...local];
  if (!clone) return;
  throw refusal(
    `${clone.dataset} on ${clone.node} depends on the present state, which therefore cannot be discarded`,
    `delete that first. To see how, on ${clone.node}: tailmox doctor --space`,
  );
}

/** Only saved data that is on another node is copied. */
export async function switchNeeds(cluster: Cluster, change: DataSwitch): Promise<SwitchNeeds> {
  const node = await cluster.node(change.node);
  const tree = await readTree(node, otherPoolsOf(await cluster.config(), []), [change.guest]);
  const clones = clonesFor(change, await readFailovers(cluster.here, change.guest), tree);
  const taken: SpaceNeed[] = [];
  for (const { volume, origin, isThick } of change.disks) {
    const live = tree.get(volume);
    const point = splitAt(live, origin).shared.at(-1);
    // A thick volume reserves its whole size again, while what it wrote since its last snapshot stays.
    const bytes =
      live && isDiscarding(change) ? -writtenSince(live, point) : isThick ? (live?.written ?? 0) : 0;
    taken.push({ dataset: volume, bytes: SNAPSHOT_BYTES + bytes });
  }
  return { arriving: clones.filter(({ dataset }) => !tree.has(dataset)), taken, isIncomplete: false };
}

/** The scheduled points and the owner's snapshots that `discardPresent` would destroy. */
export async function discardedWith(cluster: Cluster, change: DataSwitch): Promise<DiskSnapshot[]> {
  const { zfs } = await cluster.node(change.node);
  const tree = await zfs.selected(withoutThin(change.disks.map(({ volume }) => volume)));
  return change.disks.flatMap(({ volume, origin }) =>
    restorableAmong(volume, splitAt(tree.get(volume), origin).later),
  );
}

/** The guest is off and locked. Unlike the clone of an exchange, a rollback needs no free space. */
export async function discardPresent(cluster: Cluster, change: DataSwitch): Promise<void> {
  const { zfs } = await cluster.node(change.node);
  for (const { volume, origin } of change.disks) {
    const { shared, later } = splitAt((await zfs.datasets([volume])).get(volume), origin);
    const point = shared.at(-1);
    if (!point) throw switchFailure(change, `the point is missing in ${volume}`);
    await zfs.releaseHeld(volume, later);
    await zfs.rollback(`${volume}@${point.name}`, { destroyNewer: true });
  }
}
