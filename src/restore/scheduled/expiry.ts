/** Deletes the former replicas of deleted and restored guests once the period of the setting `keep-deleted` has passed. */

import { findHindrance } from "../../activity/read.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import { size } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import { readClockSync } from "../../host/clock-skew.ts";
import type { Reader } from "../../host/host.ts";
import { because } from "../../host/unattended.ts";
import { readFailovers } from "../../state/records/failover-file.ts";
import { type FailoverRecord, formatSavedData } from "../../state/records/failovers.ts";
import { KEEP_DELETED } from "../../state/settings/keys.ts";
import type { Settings } from "../../state/settings/settings.ts";
import { driver } from "../../storage/disks.ts";
import { planDeletion } from "../../versions/deletion.ts";

/** The records of all nodes whose period has passed. */
export async function listExpired({ here }: Cluster, settings: Settings): Promise<FailoverRecord[]> {
  const periodMs = settings.peek(KEEP_DELETED) ?? Number.POSITIVE_INFINITY;
  if (periodMs === Number.POSITIVE_INFINITY) return [];
  // The last sync has its time from another node, in case this node's clock was behind at the deletion.
  return (await readFailovers(here)).filter(
    (one) =>
      (one.cause === "deleted" || one.cause === "replaced") &&
      Math.max(one.takenMs, one.copiedMs) + periodMs <= clock.now(),
  );
}

/** Whether the time can be trusted, the data is a replica, and nothing needs it. */
export async function mayExpire(cluster: Cluster, record: FailoverRecord): Promise<boolean> {
  return (await obstacleTo(cluster, record, cluster.here)) === undefined;
}

/** The line of an expired record in the setting's preview. What is only put off needs consent too. */
export async function describeExpired(cluster: Cluster, record: FailoverRecord): Promise<string> {
  const bytes = record.savedDisks.reduce((sum, one) => sum + one.bytes, 0);
  const data = `${formatSavedData(record)} on ${record.fromNode} (${size(bytes)})`;
  const obstacle = await cluster
    .node(record.fromNode)
    .then((node) => obstacleTo(cluster, record, node))
    .catch(() => ({ until: `${record.fromNode} answers` }));
  return obstacle === "only copy"
    ? `This leaves ${data} alone, because one disk was never replicated and may have no other copy.`
    : `!! This permanently deletes ${data} ${obstacle ? `as soon as ${obstacle.until}` : "now"}.`;
}

/** `deleter` is the node whose clock decides. */
async function obstacleTo(
  cluster: Cluster,
  record: FailoverRecord,
  deleter: Reader,
): Promise<"only copy" | { readonly until: string } | undefined> {
  let hasClones = false;
  const own = record.savedDisks.map(({ dataset }) => dataset);
  for (const [name, savedDisks] of Map.groupBy(record.savedDisks, ({ node }) => node)) {
    if (!(await cluster.isOnline(name))) return { until: `${name} is online` };
    const volumes = savedDisks.map(({ dataset }) => dataset);
    const node = await cluster.node(name);
    const snapshots = await driver.snapshots(node, volumes);
    hasClones ||= snapshots.some(({ clones }) => clones.some((clone) => !own.includes(clone)));
    // A disk that was never replicated may be the only copy of one that Proxmox would have kept.
    const found = await driver.read(node, volumes);
    if (volumes.some((one) => found.get(one)?.syncs.length === 0)) return "only copy";
  }
  if (hasClones) return { until: "nothing is a clone of that data" };
  if (await findHindrance(await cluster.config(), "points", { id: record.guest }))
    return { until: "the restore has ended" };
  const isOnTime = (await readClockSync(deleter)) === "synchronised";
  return isOnTime ? undefined : { until: `the clock of ${record.fromNode} is synchronised` };
}

export async function expire(cluster: Cluster, record: FailoverRecord): Promise<void> {
  for (const step of (await planDeletion(cluster, record)).steps)
    await because(`the period of the setting ${KEEP_DELETED.key} has passed`, () =>
      step.do(cluster.here, () => undefined),
    );
}
