/** Tells the volumes of a deleted guest from those of the guests that exist. They may have the same names. */

import { unix } from "../../../host/unix-text.ts";
import { VOLUME } from "../../../model/disks/zfs/barriers.ts";
import { isOfJob } from "../../../model/disks/zfs/compare.ts";
import { guestOf } from "../../../model/merge/paths.ts";
import { allVolumesOf, type GuestConfig, isReplicated } from "../../../pve/guests/config.ts";
import { datasetIn, isAvailableOn, storageOf, zfsPoolOf } from "../../../pve/guests/storage.ts";
import type { ClusterConfig, PveNode } from "../../../pve/nodes.ts";
import { storageFailure } from "../../../storage/command.ts";
import { commonSnapshot, missingStreams } from "../../../storage/zfs/compare.ts";
import type { Dataset, Datasets } from "../../../storage/zfs/datasets.ts";

/** The datasets that any section of a configuration names. */
export function datasetsIn({ storages }: ClusterConfig, guest: GuestConfig): string[] {
  return allVolumesOf(guest).flatMap(({ volid }) => datasetIn(storages, volid) ?? []);
}

/** The pools in which a node may have a replica of this guest. */
export function replicaPools({ storages }: ClusterConfig, guest: GuestConfig, node: string): string[] {
  return allVolumesOf(guest)
    .filter((volume) => isReplicated(volume) && !volume.isCdrom)
    .flatMap(({ volid }) => {
      const storage = storageOf(storages, volid);
      return (storage && isAvailableOn(storage, node) && zfsPoolOf(storage)) || [];
    });
}

/**
 * The datasets with this VMID in their name that some guest may need on `node`. Unlike `readAttachedDatasets`, this
 * passes over a new guest with that VMID on another node, whose disks merely have the names of the old ones.
 */
export async function readInUse(config: ClusterConfig, vmid: string, node: string): Promise<string[]> {
  const { here, storages } = config;
  // This also finds the template in the volume ID of a linked clone. grep has no groups that do not capture.
  const pattern = `[[:alnum:]_.-]+:([^ ,/]+/)?${VOLUME.replace("?:", "")}-${vmid}-[[:alnum:]_.-]+`;
  const argv = ["grep", "-E", "-ro", "--include=*.conf", pattern, "/etc/pve/nodes"] as const;
  const result = await here.run(argv, { timeoutMs: 120_000 });
  if (result.exitCode !== 0 && result.exitCode !== 1) throw storageFailure(here.name, argv, result);
  return [...result.stdout.matchAll(unix(/^\/etc\/pve\/([^:\n]+):(.+)$/gm))].flatMap(
    ([, path = "", volid = ""]) => {
      const user = guestOf(path);
      if (user?.id === vmid && user.node !== node) return [];
      return datasetIn(storages, volid) ?? [];
    },
  );
}

/**
 * Whether the guest on this node runs on a former configuration's volumes. A new guest gets the names that `qm destroy`
 * has freed, so a disk that is not in use has to come from the same replication run as one that is.
 */
export function stillUses(former: readonly Dataset[], inUse: readonly string[]): boolean {
  const used = former.filter(({ name }) => inUse.includes(name));
  const runs = (volumes: readonly Dataset[]) =>
    new Set(volumes.flatMap(({ snapshots }) => snapshots.filter(isOfJob).map(({ name }) => name)));
  const others = former.filter((one) => !used.includes(one));
  return used.length > 0 && (others.length === 0 || !runs(used).isDisjointFrom(runs(others)));
}

/** The volumes of the guest that has the VMID now, on another node. */
export interface Live {
  readonly home: PveNode;
  readonly volumes: Datasets;
}

/** Whether a volume is a replica of that guest's, or the beginning of one. */
export async function isReplicaOf(volume: Dataset, live: Live | undefined): Promise<boolean> {
  const source = live?.volumes.get(volume.name);
  if (!live || !source) return false;
  if (!isFirstStream(volume)) return commonSnapshot(volume, source) !== undefined;
  const [stream] = missingStreams(source, volume, () => true);
  return stream !== undefined && (await live.home.zfs.remainder(stream, volume.token)) !== undefined;
}

/** Whether replication may have brought a volume to this node. */
export function isReceived(volume: Dataset): boolean {
  return isFirstStream(volume) || volume.snapshots.some(isOfJob);
}

/** Whether a volume consists only of a part of its first stream, from which nothing can be read. */
function isFirstStream({ token, snapshots }: Dataset): boolean {
  return token !== undefined && snapshots.length === 0;
}
