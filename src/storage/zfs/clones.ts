/** Makes, mounts and destroys the datasets that stand beside a guest's volumes: clones and saved data. */

import { basename, dirname } from "node:path/posix";
import type { Cluster } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Host } from "../../host/host.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { changeStorage, storageFailure } from "../../storage-tools/command.ts";
import { guestOfDisk, isFileSystem, isSaved, parseVolume } from "../../storage-tools/volume-names.ts";
import type { Dataset, Datasets } from "../../storage-tools/zfs/datasets.ts";
import { BARRIER_PREFIX, CLONE_PROPERTY } from "../../storage-tools/zfs/names.ts";
import type { Copy, DiskSnapshot, MountedVolume } from "../driver.ts";
import { folderOf, mountDisk } from "../mounts.ts";
import { isMemory, removalOf } from "../names.ts";
import { clonesOf, findSnapshot, readTree, restorableAmong } from "./lineage.ts";
import UNMOUNT_SAVED from "./unmount-saved.sh" with { type: "text" };

export async function cloneDataset(node: PveNode, content: Copy, name: string): Promise<boolean> {
  const found = await node.zfs.selected([content.volume, name]);
  if (found.has(name)) return true;
  const source = await sourceOf(node, content, found);
  if (source === undefined) return false;
  const isMounted = parseVolume(name)?.kind === "mounted";
  // A clone does not inherit what Proxmox sets on a container's volume.
  const ofFiles = { acltype: "posixacl", xattr: "sa", ...(isMounted && { setuid: "off", devices: "off" }) };
  await node.zfs.clone(source, name, {
    ...(isFileSystem(name) && ofFiles),
    ...(isMounted && { readonly: "on" }),
    ...(guestOfDisk(name) !== undefined && { [CLONE_PROPERTY]: basename(name) }),
  });
  return true;
}

export async function isClonedDataset(node: PveNode, name: string): Promise<boolean> {
  if (!(await node.zfs.selected([name])).has(name)) return false;
  return (await node.zfs.ownProperties(name))[CLONE_PROPERTY] === basename(name);
}

async function sourceOf(node: PveNode, { volume, snapshot }: Copy, known: Datasets) {
  if (snapshot) {
    // It may have been deleted or moved since the plan.
    const found =
      findSnapshot(known, snapshot.guid) ??
      findSnapshot(
        await readTree(node, [dirname(volume)], [parseVolume(volume)?.guest ?? ""]),
        snapshot.guid,
      );
    return found && `${found.dataset.name}@${found.snapshot.name}`;
  }
  await snapshotSaved(node, known.get(volume));
  const saved = (await node.zfs.selected([volume])).get(volume);
  const last = saved?.snapshots.at(-1);
  return last ? `${volume}@${last.name}` : saved?.origin;
}

/** Only what is in a snapshot can be sent, and stays as it is when the data is mounted. */
export async function snapshotSaved(node: PveNode, saved: Dataset | undefined): Promise<void> {
  if (saved?.written) await node.zfs.snapshot(`${saved.name}@${BARRIER_PREFIX}${clock.now()}`);
}

export async function renameDataset(node: PveNode, from: string, to: string): Promise<void> {
  const found = await node.zfs.selected([from, to]);
  if (!found.has(from) || found.has(to)) return;
  await node.zfs.rename(from, to);
  if (isSaved(to) && !isMemory(to)) await snapshotSaved(node, (await node.zfs.selected([to])).get(to));
}

export function unmountSaved(node: Host, dataset: string): Promise<void> {
  return changeStorage(node, ["sh", "-c", UNMOUNT_SAVED, "tailmox", folderOf(dataset)]);
}

export function mountDataset(host: Host, dataset: string, sinceMs?: number): Promise<MountedVolume> {
  return mountDisk(host, dataset, { source: dataset, folder: folderOf(dataset) }, sinceMs, (result) =>
    storageFailure(host.name, ["mounting", dataset], result),
  );
}

export async function deleteDatasets(cluster: Cluster, volumes: readonly Copy[]): Promise<void> {
  for (const one of volumes) if (isSaved(one.volume)) await readHeir(cluster, one);
  for (const one of volumes) {
    const { node, dataset, heir } = await readHeir(cluster, one);
    if (!dataset) continue;
    if (guestOfDisk(dataset.name) === undefined) await unmountSaved(node, dataset.name);
    if (heir) await node.zfs.promote(heir.name);
    // A disk whose record was lost may still have its barrier.
    const left = heir ? (await node.zfs.selected([dataset.name])).get(dataset.name) : dataset;
    await node.zfs.releaseHeld(dataset.name, left?.snapshots ?? []);
    await node.zfs.destroy(dataset.name);
  }
}

export async function deletedWith(
  cluster: Cluster,
  volume: Copy,
  alongWith: readonly Copy[],
): Promise<DiskSnapshot[]> {
  const { dataset, heir } = await readHeir(cluster, volume, alongWith);
  const snapshots = dataset?.snapshots ?? [];
  const inherited = snapshots.findIndex(({ name }) => heir?.origin === `${volume.volume}@${name}`) + 1;
  return restorableAmong(volume.volume, snapshots.slice(inherited));
}

/**
 * A dataset has clones after several restores, or if it has taken over the snapshots of a volume that Proxmox has freed
 * (src/holds/give-way.pl). The one that branches off last inherits the snapshots that they need.
 */
async function readHeir(cluster: Cluster, { node: name, volume }: Copy, alongWith: readonly Copy[] = []) {
  const node = await cluster.node(name);
  const tree = await node.zfs.datasets([volume]);
  const clones = clonesOf(tree, volume);
  const user = isSaved(volume) && clones.find((one) => !isSaved(one.name));
  const heir = clones.findLast(
    (one) => !alongWith.some((copy) => copy.node === name && copy.volume === one.name),
  );
  if (!user) return { node, dataset: tree.get(volume), heir };
  throw new UserError("E_RESTORE_POINT", `${volume} on ${name} is in use`, {
    likely: `${user.name} is a clone of it`,
    fix: `delete that clone first, on ${name}: ${removalOf(user.name)}`,
  });
}
