/** Looks for the replica of one volume in a node's facts. */

import { basename, dirname } from "node:path/posix";
import { shownName } from "../../../storage/volume-names.ts";
import { thinFactsOf } from "../thin-facts.ts";
import type { Context } from "./context.ts";

/** The replica, why the node cannot tell whether it has one, or undefined if it has none. */
type Found =
  | { readonly syncedMs: number; readonly isLocked?: boolean }
  | { readonly why: string; readonly fix: string }
  | undefined;

export function findOnZfs({ node: { name, datasets } }: Context, dataset: string): Found {
  const pool = dirname(dataset);
  if (!datasets) return { why: `the ZFS datasets of ${name} could not be read`, fix: `on ${name}: zfs list` };
  if (datasets.has(pool)) return datasets.get(dataset);
  return {
    why: `the dataset ${pool} is not imported on ${name}, or its pool is suspended`,
    fix: `on ${name}, check zpool status. If that lacks the pool: zpool import ${pool.split("/")[0]}`,
  };
}

export function findOnThin({ cluster, node, remarks }: Context, volume: string, slot: string): Found {
  const thin = thinFactsOf(cluster.storages, node);
  if (thin?.replicas.get(volume)?.isDamaged)
    remarks.add(
      `its replica on ${node.name} differed from its source in the last test, so its data may be damaged`,
    );
  // Nothing on this node tells a renumbered disk from one that the owner has attached elsewhere.
  const former = thin?.replicas.get(volume)?.slot ?? slot;
  if (former !== slot)
    remarks.add(
      `${slot} gets the data that ${former} had at the last sync. Unless you have moved that disk yourself, a migration has ` +
        `renumbered the disks: stop the guest after the failover, and attach ${basename(volume)} as ${former}`,
    );
  // A plan adds the replicas that it is going to make to the datasets.
  if (node.datasets?.has(volume)) return node.datasets.get(volume);
  const fix = `on ${node.name}: lvs; pvesm status`;
  if (!thin) return { why: `the logical volumes of ${node.name} could not be read`, fix };
  if (thin.pools.has(dirname(volume))) return thin.replicas.get(volume);
  return {
    why: `${node.name} does not have the thin pool of the storage ${shownName(dirname(volume))}`,
    fix,
  };
}
