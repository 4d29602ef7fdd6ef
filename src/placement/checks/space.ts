import { dirname } from "node:path/posix";
import { describeSpace, freeUpAdvice, hasQuota } from "../../cluster/storages/space.ts";
import { fillOf, percentOf } from "../../space/limits.ts";
import { thinFactsOf } from "../../storage/probed.ts";
import { lvPath } from "../../storage-tools/lvm/list.ts";
import { ofUsableMetadata } from "../../storage-tools/lvm/thresholds.ts";
import { isThin, withoutThin } from "../../storage-tools/volume-names.ts";
import type { Source } from "../assessment.ts";
import type { Context } from "./context.ts";

/**
 * A failover takes a snapshot of each replica before it starts the guest, and a test clones it. Only a pool that
 * refuses those is an obstacle, because a guest with little space is better than none. Restores and migrations compare
 * the free space with what they send.
 */
export function checkSpace(context: Context, source: Source): void {
  const { guest, node, options } = context;
  if (source.kind !== "replica" && options.purpose !== "migration") return;
  const datasets = guest.disks.flatMap(({ slot, dataset }) =>
    dataset === undefined || context.adjustments.has(slot) ? [] : dataset,
  );
  const pools = [...new Set(datasets.map(dirname))];
  for (const pool of pools.filter(isThin)) checkThinPool(context, pool);
  for (const pool of withoutThin(pools)) {
    if (!node.space) context.unknowns.add(`the free space on ${node.name} could not be read`);
    const space = node.space?.get(pool);
    if (!space) continue;
    const [fill, why] = [fillOf(space), describeSpace(node.name, space)];
    // A quota refuses only writes (docs/dev/facts/zfs.md#full-pools).
    const mayWork = hasQuota(space) && !datasets.some((one) => space.fullVolumes.includes(one));
    if (fill === "full" && !mayWork && !context.isPlanned)
      context.block({ key: "space", why, fix: freeUpAdvice(node.name, space.name) });
    else if (fill === "full" || fill === "exhausted") context.unknowns.add(why);
    else if (fill === "low") context.remarks.add(why);
  }
}

/** Each first write to a block of a disk that was made from a version takes new space. */
function checkThinPool(context: Context, name: string): void {
  const { cluster, node } = context;
  const pool = thinFactsOf(cluster.storages, node)?.pools.get(name);
  if (!pool) return;
  const { health, dataPercent = 0 } = pool;
  const metadataPercent = ofUsableMetadata(pool.metadataPercent ?? 0, pool.metadataBytes);
  const title = `the thin pool ${lvPath(pool)} on ${node.name}`;
  const percent = Math.floor(Math.max(dataPercent, metadataPercent));
  const isFull = health === "full" || percent >= 100;
  const use = `${title} has used ${percent} % of its ${metadataPercent > dataPercent ? "metadata" : "space"}`;
  if (isFull || health !== "ok") {
    const why = isFull ? `${title} is full` : `${title} accepts no changes (${health})`;
    const fix = isFull
      ? `free up space on ${node.name}. To see what uses it, run there: tailmox doctor --space; lvs ${pool.vg}`
      : `on ${node.name}, check: lvs ${pool.vg}; journalctl -k`;
    if (context.isPlanned) context.unknowns.add(why);
    else context.block({ key: "space", why, fix });
  } else if (percent >= percentOf("exhausted", pool.sizeBytes)) context.unknowns.add(use);
  else if (percent >= percentOf("sync", pool.sizeBytes)) context.remarks.add(use);
}
