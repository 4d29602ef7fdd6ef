/** The nodes that have a storage which tailmox can replicate, and take restore points of. */

import { isAvailableOn, zfsPoolOf } from "../../pve/guests/storage.ts";
import { thinStoragesOn } from "../../pve/guests/storage-on-node.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";

export function nodesWithZfs({ members, storages }: ClusterConfig): string[] {
  return [...members.keys()].filter((node) =>
    storages.some((one) => zfsPoolOf(one) && isAvailableOn(one, node)),
  );
}

export function nodesWithThin({ members, storages }: ClusterConfig): string[] {
  return [...members.keys()].filter((node) =>
    thinStoragesOn(storages, node).some((one) => isAvailableOn(one, node)),
  );
}

export function canReplicate(config: ClusterConfig): boolean {
  return nodesWithZfs(config).length > 1 || nodesWithThin(config).length > 1;
}
