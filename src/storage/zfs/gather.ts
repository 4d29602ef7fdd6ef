/** What precedes exchange.ts while the guest still runs: everything that is slow, or likely to fail. */

import type { Cluster } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import { size } from "../../format.ts";
import { assertNotStopped } from "../../host/interrupt.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { moveSavedDisk, readFailovers } from "../../state/records/failover-file.ts";
import type { FailoverRecord, SavedDisk } from "../../state/records/failovers.ts";
import type { DataSwitch } from "../../state/records/switches.ts";
import { isFileSystem } from "../../storage-tools/volume-names.ts";
import { missingStreams } from "../../storage-tools/zfs/compare.ts";
import type { Datasets } from "../../storage-tools/zfs/datasets.ts";
import { savedName } from "../names.ts";
import { snapshotSaved, unmountSaved } from "./clones.ts";
import { sendSaved } from "./send.ts";

/** The properties that make saved data safe to look at. */
export const READ_ONLY = ["readonly", "setuid", "devices"];
/** These belong to one dataset only. */
const NOT_COPIED = [...READ_ONLY, "volsize", "refreservation", "mountpoint", "keylocation"];

/** A saved dataset, with the snapshot on the guest's future node of which it is or becomes a clone. */
type Clone = SavedDisk & { readonly base: string };

/**
 * The saved data that has to be on the node of the switch, which has `volumes`. That includes the clones of later
 * snapshots, because no replica can keep such a snapshot.
 */
export function clonesFor(
  { disks, source }: DataSwitch,
  failovers: readonly FailoverRecord[],
  volumes: Datasets,
): Clone[] {
  return disks.flatMap(({ volume, saved, origin, from }) => {
    const snapshots = volumes.get(volume)?.snapshots ?? [];
    const isSource = (dataset: string) =>
      dataset === saved ||
      (from !== undefined && source !== undefined && dataset === savedName(source, volume));
    const indexOf = (wanted: string | undefined) => snapshots.findIndex(({ guid }) => guid === wanted);
    return failovers
      .flatMap(({ savedDisks }) => savedDisks)
      .filter((one) => isSource(one.dataset) || indexOf(one.origin) > indexOf(origin))
      .map((one) => ({ ...one, base: `${volume}@${snapshots[indexOf(one.origin)]?.name}` }));
  });
}

/** Brings the saved data to the node of the switch, and prepares it for use as a disk. It stays listed as saved. */
export async function gatherSaved(
  cluster: Cluster,
  change: DataSwitch,
  limitMbit: number | undefined,
  onProgress: (message: string) => void,
): Promise<void> {
  const node = await cluster.node(change.node);
  const volumes = await node.zfs.datasets(change.disks.map(({ volume }) => volume));
  for (const clone of clonesFor(change, await readFailovers(cluster.here), volumes)) {
    if (clone.node === node.name) continue;
    onProgress(`sending ${size(clone.bytes)} of saved changes to ${node.name}`);
    await moveClone(cluster, clone, node, limitMbit);
  }
  for (const { volume, saved, origin, from } of change.disks) {
    if (from !== undefined) continue;
    await unmount(node, saved);
    if (origin !== undefined) await copyProperties(node, volume, saved);
  }
}

/** A clone has none of its origin's properties, such as a container's quota and ACLs. */
export async function copyProperties(node: PveNode, volume: string, clone: string): Promise<void> {
  const [wanted, own] = await Promise.all([node.zfs.ownProperties(volume), node.zfs.ownProperties(clone)]);
  const lacking = Object.entries(wanted).filter(([name]) => !(name in own) && !NOT_COPIED.includes(name));
  if (lacking.length > 0) await node.zfs.set(clone, Object.fromEntries(lacking));
}

/** A stream that is not complete after half an hour is resumed, up to this many times. */
const MOST_RESUMES = 48;

async function moveClone(
  cluster: Cluster,
  { node, dataset, base }: Clone,
  to: PveNode,
  limitMbit: number | undefined,
) {
  const from = await cluster.node(node);
  const read = async (on: PveNode) => (await on.zfs.datasets([dataset])).get(dataset);
  const incomplete = new UserError("E_COPY_FAILED", `${dataset} has not arrived on ${to.name}`, {
    likely: `the link is too slow, or the dataset is in use or missing on ${node}`,
    fix: `on ${node}: zfs list ${dataset}; then run the same command again`,
  });
  // An interrupted run may have destroyed it there already.
  if (await read(from)) {
    await unmount(from, dataset);
    await snapshotSaved(from, await read(from));
    for (let round = 0; ; round++) {
      assertNotStopped();
      const [original, arrived] = await Promise.all([read(from), read(to)]);
      if (!original || original.written > 0 || round > original.snapshots.length + MOST_RESUMES)
        throw incomplete;
      const [stream] = missingStreams(original, arrived, () => true);
      if (!stream) break;
      const origin = arrived?.snapshots.length ? undefined : base;
      await sendSaved({ from, to, name: dataset, origin, stream, limitMbit, kind: "command" });
    }
    // The clone of a disk without changes has nothing to send.
    if (!(await read(to))) await to.zfs.clone(base, dataset, { readonly: "on" });
    await from.zfs.releaseHeld(dataset, (await read(from))?.snapshots ?? []);
    await from.zfs.destroy(dataset);
  }
  const arrived = await read(to);
  if (!arrived || arrived.token !== undefined) throw incomplete;
  await moveSavedDisk(cluster.here, dataset, to.name);
}

/** The owner may have inspected the data, and a shell that is still in its directory would block the exchange. */
export function unmount(node: PveNode, dataset: string): Promise<void> {
  return isFileSystem(dataset) ? node.zfs.unmount(dataset) : unmountSaved(node, dataset);
}
