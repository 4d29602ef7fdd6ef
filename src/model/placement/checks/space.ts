import { dirname } from "node:path/posix";
import { describeSpace, fillOf, freeUpAdvice, hasQuota } from "../../storages/space.ts";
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
  for (const pool of new Set(datasets.map(dirname))) {
    if (!node.space) context.unknowns.add(`the free space on ${node.name} could not be read`);
    const space = node.space?.get(pool);
    if (!space) continue;
    const [fill, why] = [fillOf(space), describeSpace(node.name, space)];
    // A quota refuses only writes (docs/facts/zfs.md#full-pools).
    const mayWork = hasQuota(space) && !datasets.some((one) => space.fullVolumes.includes(one));
    if (fill === "full" && !mayWork && !context.isPlanned)
      context.block({ key: "space", why, fix: freeUpAdvice(node.name, space.name) });
    else if (fill === "full" || fill === "exhausted") context.unknowns.add(why);
    else if (fill === "low") context.remarks.add(why);
  }
}
