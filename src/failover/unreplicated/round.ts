import type { Cluster } from "../../cluster/cluster.ts";
import { clock } from "../../host/clock.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { untilMembershipChanges } from "../../quorum/splits/current-files.ts";
import { driver } from "../../storage/disks.ts";

/**
 * Returns the cluster for one round of a service over many guests. Call it right after `hasCurrentFiles`. Its `node` logs
 * in to each node once, and that node lists each pool once, instead of many times for each guest.
 *
 * Only the names of the datasets are remembered. Whether one still exists, its snapshots, its holds and what was written
 * to it are read anew each time, so no rollback or release rests on an old listing. A volume that another program
 * creates meanwhile is left alone until the next round. A step must check and change a node through the same `PveNode`,
 * so that it cannot change a volume that it has not checked.
 */
export function startRound(checked: Cluster): Cluster {
  const cluster = untilMembershipChanges(checked);
  const nodes = new Map<string, Promise<PveNode>>();
  const listingOnce = driver.zfsGuard.listingOnce();
  let homes: ReadonlyMap<string, string> | undefined;
  let sinceMs = clock.monotonic();
  const forget = () => {
    nodes.clear();
    sinceMs = clock.monotonic();
  };
  return {
    ...cluster,
    async config() {
      const config = await cluster.config();
      // A migration brings volumes along, which would seem to be missing on the guest's new node.
      if (homes && !Bun.deepEquals(config.homes, homes)) forget();
      homes = config.homes;
      return config;
    },
    node(name) {
      if (typeof name !== "string") return cluster.node(name);
      if (clock.monotonic() - sinceMs > OLDEST_MS) forget();
      const node = nodes.get(name) ?? cluster.node(name).then(listingOnce);
      nodes.set(name, node);
      return node;
    },
  };
}

/** A round that transfers much data takes hours. */
const OLDEST_MS = 60_000;
