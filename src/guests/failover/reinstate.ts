/**
 * Puts back what pmxcfs has discarded when two sides met, one period after the other (src/pve/split/periods.ts). Until
 * that is done, /etc/pve may name the wrong node for a guest, so the services wait (`hasCurrentFiles`). Nothing is stopped
 * here, because a later period may move a guest again: the records leave that to the failover service.
 *
 * Every step can be repeated, and a period counts as lost until the last one.
 */

import { counted } from "../../format.ts";
import type { Cluster } from "../../pve/cluster.ts";
import { putBack } from "../../pve/merge/put-back.ts";
import { skipRepeated } from "../../pve/merge/repeated.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { storeDecisions } from "../../pve/split/decisions.ts";
import { onlineNodes } from "../../pve/split/online.ts";
import { listLostPeriods, type Period, readLostPeriods } from "../../pve/split/periods.ts";
import { closePeriod } from "../../pve/split/receipts.ts";
import { findDisputes } from "./disputes.ts";
import { isSynchronised, untilMembershipChanges } from "./records.ts";
import { settleDisputes } from "./settle.ts";

/**
 * Puts back this node's lost periods for as long as it is its turn. `startService` starts the failover service, which has
 * removed itself if its records were among the lost changes.
 */
export async function reinstate(cluster: Cluster, startService: () => Promise<void>): Promise<undefined> {
  while ((await listLostPeriods(cluster.here)).length > 0 && (await isSynchronised(cluster))) {
    const steady = untilMembershipChanges(cluster);
    const next = await nextPeriod(await onlineNodes(cluster));
    if (next?.node !== cluster.here) return;
    await putBackPeriod(steady, next.period);
    await startService();
    await closePeriod(steady.here, next.period);
  }
}

/** Every node finds the same one, so only one of them works at a time. */
async function nextPeriod(nodes: readonly PveNode[]) {
  const found = nodes.map(async (node) =>
    (await readLostPeriods(node)).slice(0, 1).map((period) => ({ node, period })),
  );
  const oldest = (await Promise.all(found)).flat();
  return (
    oldest.find(({ period }) => !oldest.some((other) => period.earlier.includes(other.period.id))) ??
    oldest[0]
  );
}

async function putBackPeriod(cluster: Cluster, period: Period): Promise<void> {
  const { id, nodes, base, lost } = period;
  const { done, skipped } = await skipRepeated(cluster.here, period);
  const { disputes, decisions } = await findDisputes(cluster, period, done);
  const disputed = disputes.flatMap((one) => [one.base.path, one.lost.path]);
  const skip = (path: string) => skipped.has(path) || disputed.includes(path);
  const { merged, conflicts } = await putBack(cluster, { id, nodes, base, lost, skip });
  await settleDisputes(cluster, period, disputes);
  await storeDecisions(cluster, decisions);
  console.log(
    `put back the changes of ${nodes.join(" and ")}: ${counted(merged.length, "file")}, ${counted(conflicts.length, "conflict")}`,
  );
}
