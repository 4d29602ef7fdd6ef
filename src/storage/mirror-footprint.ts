/** The mirrors of directories in a node's pools, and how the owner frees them. */

import type { Cluster } from "../cluster/cluster.ts";
import { readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { quote } from "../host/ssh.ts";
import type { PveNode } from "../pve/nodes.ts";
import type { Mirror } from "../state/records/mirrors.ts";
import { filesPathOf, mirrorName } from "../storage-tools/mirror-names.ts";
import { advice, summed, withFreed } from "./advice.ts";
import { driver } from "./disks.ts";
import type { FootprintAdvice, FootprintItem } from "./footprint.ts";
import type { MirrorVolume } from "./mirrors/volumes.ts";

/** `former` are records that the node no longer has. They only give the directories their names. */
export async function mirrorFootprint(
  cluster: Cluster,
  node: PveNode,
  measureWithinMs?: number,
  former: readonly Mirror[] = [],
): Promise<FootprintItem[]> {
  const { storages, mirrors } = await readClusterFacts(cluster.here);
  const pools = await driver.mirrorPools(node, storages);
  const volumes = pools.flatMap((pool) => pool.volumes);
  const nameOf = (volume: MirrorVolume) => `${volume.pool}/${mirrorName(volume)}`;
  const parts = volumes.map((volume) => {
    const mirror = mirrors.find(({ id, target }) => id === volume.id && target === node.name);
    const bytes = volume.version ? 0 : (mirror?.found?.bytes ?? 0);
    return {
      advice: adviceFor(volume, volumes, mirror, mirror ?? former.find(({ id }) => id === volume.id)),
      name: nameOf(volume),
      bytes,
      isHeld: false,
    };
  });
  const items = summed(parts);
  if (measureWithinMs === undefined) return items;
  const sets = items.map(({ names }) => volumes.filter((one) => names.includes(nameOf(one))));
  return withFreed(items, async () => {
    const found = await Promise.all(pools.map((pool) => pool.measure(sets, measureWithinMs)));
    return sets.map((_, index) => found.reduce((sum, bytes) => sum + (bytes[index] ?? 0), 0));
  });
}

function adviceFor(
  volume: MirrorVolume,
  all: readonly MirrorVolume[],
  mirror: Mirror | undefined,
  origin: Mirror | undefined,
): FootprintAdvice {
  const directory = origin ? `${origin.path} from ${origin.node}` : "an unknown directory";
  if (volume.use === "live") {
    const path = filesPathOf(volume);
    const what = `the copy of ${directory} that guests have used since a failover, in ${path}`;
    const deletion = `tailmox replicate --remove ${path}`;
    return advice("saved", what, "delete it permanently, once no guest uses it", deletion);
  }
  if (!mirror && volume.use)
    return advice(
      "former-replica",
      `a clone of the mirror of ${directory}`,
      "delete it permanently",
      volume.removal,
    );
  if (!mirror) {
    // On LVM-thin each point is a volume of its own.
    const parts = all.filter(({ id, pool, use }) => id === volume.id && pool === volume.pool && !use);
    const removal = [...new Set(parts.map((one) => one.removal))].join("; ");
    return advice(
      "former-replica",
      `the mirror of ${directory}, with its points`,
      "delete it permanently",
      removal,
    );
  }
  const deletion = `tailmox replicate --remove ${quote(mirror.path)}`;
  return volume.use === "view"
    ? advice(
        "mount",
        `a mounted point of ${directory}`,
        "unmount it",
        `tailmox restore ${quote(mirror.path)} --unmount`,
      )
    : advice("replica", `the mirror of ${directory}, with its points`, "delete it", deletion);
}
