/**
 * Puts back what pmxcfs has discarded when two sides met, one period after the other (src/quorum/splits/periods.ts). Until
 * that is done, /etc/pve may name the wrong node for a guest, so the services wait (`hasCurrentFiles`). Nothing is stopped
 * here, because a later period may move a guest again: the records leave that to the failover service.
 *
 * This carries out the owner's `failover` or `recover`. The periods of any other split are only set aside.
 *
 * Every step can be repeated, and a period counts as lost until the last one.
 */

import type { Cluster } from "../../cluster/cluster.ts";
import { guestOf, guestPaths } from "../../config-merge/paths.ts";
import { planMerge } from "../../config-merge/plan.ts";
import { putBack } from "../../config-merge/put-back.ts";
import { counted } from "../../format.ts";
import { because } from "../../host/unattended.ts";
import { isSameApartFromMeta } from "../../pve/guests/uid.ts";
import { isSynchronised, untilMembershipChanges } from "../../quorum/splits/current-files.ts";
import { onlineNodes } from "../../quorum/splits/online.ts";
import {
  inOrder,
  keepCopy,
  listLostPeriods,
  markPeriod,
  type Period,
  readLostPeriods,
} from "../../quorum/splits/periods.ts";
import { closePeriod } from "../../quorum/splits/receipts.ts";
import { hasOwnerDecided, setPeriodAside } from "../../quorum/splits/set-aside.ts";
import { applyMergePlan } from "./settle.ts";

/**
 * Puts back this node's lost periods for as long as it is its turn. `startService` starts the failover service, which has
 * removed itself if its records were among the lost changes.
 */
export async function reinstate(cluster: Cluster, startService: () => Promise<void>): Promise<undefined> {
  while ((await listLostPeriods(cluster.here)).length > 0 && (await isSynchronised(cluster))) {
    const steady = untilMembershipChanges(cluster);
    // The script has to have judged how the marks were lost.
    await keepCopy(steady.here);
    const nodes = await onlineNodes(cluster);
    const queues = await Promise.all(nodes.map((node) => readLostPeriods(node)));
    // Every node finds the same one, so only one of them works at a time.
    const [period] = inOrder(queues);
    if (!period || !queues[nodes.indexOf(cluster.here)]?.includes(period)) return;
    const ofSplit = queues.flat().filter(({ mustAsk }) => !mustAsk);
    if (period.mustAsk || !(await hasOwnerDecided(cluster.here, ofSplit))) {
      await leaveToOwner(steady, period);
      continue;
    }
    const { merged, conflicts } = await because(
      "that change was lost in a split in which the owner ran failover or recover",
      async () => applyMergePlan(steady, await planMerge(steady, period, "last decision")),
    );
    console.log(
      `put back the changes of ${period.nodes.join(" and ")}: ${counted(merged.length, "file")}, ${counted(conflicts.length, "conflict")}`,
    );
    await startService();
    await closePeriod(steady.here, period);
  }
}

async function leaveToOwner(cluster: Cluster, period: Period): Promise<void> {
  const { here } = cluster;
  const plan = await planMerge(cluster, period, "present node");
  // Any backup gives a guest its uid, and that is nothing to ask the owner about.
  const isOnlyUid = (path: string) =>
    guestOf(path) && isSameApartFromMeta(period.base.get(path), period.lost.get(path));
  if (plan.outstanding.every(isOnlyUid)) return markPeriod(here, period.id);
  // A guest whose VMID another one has cannot wait, because that one's replication would overwrite its disks.
  await putBack(here, { ...plan, files: plan.files.filter(({ references }) => references) });
  const added = plan.outstanding.filter((path) => !period.base.has(path));
  await setPeriodAside(here, period.id, [...guestPaths(added).keys()]);
}
