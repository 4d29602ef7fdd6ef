/** Deletes the former replicas of deleted and restored guests once the period of the setting `keep-deleted` has passed. */

import { clock } from "../../../host/clock.ts";
import { readClockSync } from "../../../host/clock-skew.ts";
import { noJournal } from "../../../host/log.ts";
import type { Ui } from "../../../host/ui.ts";
import type { Cluster } from "../../../pve/cluster.ts";
import { KEEP_DELETED } from "../../../pve/settings/keys.ts";
import type { Settings } from "../../../pve/settings/settings.ts";
import { type Failover, formatSavedData, isOpen, nameOf } from "../../../pve/state/failovers.ts";
import { readSnapshotUses } from "../../../pve/zfs/dependents.ts";
import { readFailovers } from "../../failover/records.ts";
import { deleteSavedData } from "../../failover/saved-data.ts";
import { isOfJob } from "../../failover/unreplicated.ts";
import { isSwitching } from "./obstacles.ts";

/** The records of all nodes whose period has passed. */
export async function listExpired({ here }: Cluster, settings: Settings): Promise<Failover[]> {
  const periodMs = settings.peek(KEEP_DELETED) ?? Number.POSITIVE_INFINITY;
  if (periodMs === Number.POSITIVE_INFINITY) return [];
  // The last sync has its time from another node, in case this node's clock was behind at the deletion.
  return (await readFailovers(here)).filter(
    (one) =>
      (one.reason === "deleted" || (one.reason === "restore" && one.detected)) &&
      !isOpen(one) &&
      Math.max(one.takenMs, one.copiedMs) + periodMs <= clock.now(),
  );
}

/** Whether the time can be trusted, the data is a replica, and nothing needs it. */
export async function mayExpire(cluster: Cluster, record: Failover): Promise<boolean> {
  if ((await readClockSync(cluster.here)) !== "synchronised") return false;
  if (await isSwitching(await cluster.config(), record.guest)) return false;
  const own = record.kept.map(({ dataset }) => dataset);
  for (const [name, kept] of Map.groupBy(record.kept, ({ node }) => node)) {
    if (!(await cluster.isOnline(name))) return false;
    const datasets = kept.map(({ dataset }) => dataset);
    const node = await cluster.node(name);
    const snapshots = await readSnapshotUses(node, datasets);
    if (snapshots.some(({ clones }) => clones.some((clone) => !own.includes(clone)))) return false;
    // A disk that was never replicated may be the only copy of one that Proxmox would have kept.
    const found = await node.zfs.selected(datasets);
    if (datasets.some((dataset) => found.get(dataset)?.snapshots.some(isOfJob) === false)) return false;
  }
  return true;
}

export async function expire(cluster: Cluster, record: Failover): Promise<void> {
  const id = nameOf(record);
  const options = { id, command: "restore", yes: true, dryRun: false, acceptRisks: ["whole-disk"] } as const;
  await deleteSavedData(cluster, options, UNATTENDED);
  console.log(`Deleted ${formatSavedData(record)} (${id}), as the setting ${KEEP_DELETED.key} asks.`);
}

const ignore = () => undefined;
const line = () => ({ update: ignore, ok: ignore, absent: ignore, warn: console.log, pause: ignore });

const UNATTENDED: Ui = {
  ask: undefined,
  journal: noJournal,
  progress: { phase: line, step: line, note: ignore, visit: ignore, plan: ignore },
};
