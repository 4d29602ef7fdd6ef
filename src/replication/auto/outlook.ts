/** Says in the plan of automatic replication how full each pool will be, and about how much history fits. */

import { dirname } from "node:path/posix";
import { capacityAfter, poolTitle, snapshotNeeds } from "../../cluster/storages/space.ts";
import { counted, size } from "../../format.ts";
import { detail, type Loss, type Note } from "../../host/plan.ts";
import { type Capacity, percentOf, roomBefore } from "../../space/limits.ts";
import { RESTORE_POINTS } from "../../state/settings/keys.ts";
import { nameOnTarget } from "../../storage/names.ts";
import { poolOf } from "../../storage-tools/volume-names.ts";
import { type PlannedSync, targetNeeds } from "../plan.ts";
import type { ClusterView } from "./survey.ts";

/** The share of its data that a guest is assumed to overwrite in a day, because nothing has been measured yet. */
const ASSUMED_CHURN = 0.02;

/** A pool after the planned syncs. This is part of `tailmox replicate --auto --json`. */
export interface PoolOutlook extends Capacity {
  readonly node: string;
  /** A ZFS pool, or "lvmthin:" and a storage. */
  readonly pool: string;
  /** The age that the oldest restore point can reach before it gives way. It is null if there is no estimate. */
  readonly historyDays: number | null;
}

export function outlookOf(planned: readonly PlannedSync[], { config, settings }: ClusterView): PoolOutlook[] {
  // The plan knows neither the data of the guests that have a job, nor what their points take already.
  const isEstimated = config.jobs.length === 0 && settings.texts.get(RESTORE_POINTS.key) !== "off";
  const sides = planned.flatMap(({ facts }) => {
    const { source, target, onSource, onTarget, disks } = facts;
    const [taken, sent] = [snapshotNeeds(onSource, disks), targetNeeds(facts)];
    return disks.flatMap((disk, at) => [
      { node: source.name, usages: onSource, name: disk.dataset, need: taken[at], disk },
      { node: target.name, usages: onTarget, name: nameOnTarget(disk), need: sent[at], disk },
    ]);
  });
  return [...Map.groupBy(sides, ({ node, name }) => `${node} ${poolOf(name)}`).values()].flatMap((own) => {
    const needs = own.flatMap(({ need }) => need ?? []);
    // Of the storages in one pool, that with the tightest quota counts.
    const [tightest] = own
      .map(({ node, name, usages }) => ({
        node,
        pool: poolOf(name),
        ...capacityAfter(dirname(name), usages, needs),
      }))
      .sort((a, b) => a.freeBytes - b.freeBytes);
    if (!tightest?.totalBytes) return [];
    const dailyBytes = ASSUMED_CHURN * own.reduce((sum, { disk }) => sum + disk.missingBytes, 0);
    const days = Math.floor(Math.max(0, roomBefore(tightest, "history")) / Math.max(1, dailyBytes));
    return { ...tightest, historyDays: isEstimated ? days : null };
  });
}

export function outlookNotes(pools: readonly PoolOutlook[]): Loss[] {
  if (pools.length === 0) return [];
  const rows = pools.map((one) => {
    const { node, pool, freeBytes, totalBytes, historyDays } = one;
    const percent = Math.round(100 * (1 - freeBytes / totalBytes));
    const alert = raisesAlert(one) ? ", which raises an alert" : "";
    const history = historyDays === null ? "" : `, with room for ${amountOf(historyDays)}`;
    return `   ${poolTitle(node, { name: pool })} (${size(totalBytes)}) will be ${percent} % full${alert}${history}`;
  });
  const assumption =
    `That assumes that the guests overwrite ${100 * ASSUMED_CHURN} % of their data each day. Older restore points give way ` +
    `when a pool is ${percentOf("history")} % full, and tailmox replicate shows how much history each guest has.`;
  const note: Note = {
    code: "pool-outlook",
    subjects: pools.map(
      (one) =>
        `${one.node} ${one.pool}${raisesAlert(one) ? " alert" : ""}${lacksHistory(one) ? " no-history" : ""}`,
    ),
    bytes: pools.map(({ totalBytes, freeBytes }) => totalBytes - freeBytes),
    lines: ["After the initial sync:", ...rows],
    ...(!pools.some((one) => raisesAlert(one) || lacksHistory(one)) && { brief: [] }),
  };
  return [note, ...(pools.some(({ historyDays }) => historyDays !== null) ? [detail(assumption)] : [])];
}

function raisesAlert(pool: PoolOutlook): boolean {
  return roomBefore(pool, "alert") < 0;
}

const FEW_DAYS = 2;

function lacksHistory({ historyDays }: PoolOutlook): boolean {
  return historyDays !== null && historyDays < FEW_DAYS;
}

function amountOf(days: number): string {
  if (days < FEW_DAYS) return "hardly any history";
  return `${days > 365 ? "more than a year" : `up to about ${counted(days, "day")}`} of history`;
}
