import type { Cluster } from "../../cluster/cluster.ts";
import { isThinStorage } from "../../pve/files/thin-storages.ts";
import { thinObstacles } from "../../storage-tools/lvm/support.ts";

/** Why the kernel of this node cannot replicate its guests. Only LVM-thin depends on the kernel. */
export async function kernelObstacles(cluster: Cluster): ReturnType<typeof thinObstacles> {
  const obstacles = await thinObstacles(cluster.here);
  return obstacles.length > 0 && (await cluster.config()).storages.some(isThinStorage) ? obstacles : [];
}
