/** Reports what each node's tailmox-thin.service has recorded about its thin pools. */

import type { InspectedCluster } from "../../cluster/inspection/inspected.ts";
import { isStarting } from "../../cluster/inspection/node-facts.ts";
import { utcTime } from "../../format.ts";
import { percentOf } from "../../space/limits.ts";
import type { Trend } from "../../space/trend.ts";
import type { PoolWatch, WatchedPool } from "../../state/records/thin-pools.ts";
import { GIVE_UP_NOTE, THIN_SERVICE } from "../../storage/thin/part.ts";
import { COUNT_LIMITS, describeCount, renewalAdvice } from "../../storage-tools/lvm/counters.ts";
import { THRESHOLD_SETTING, thresholdAdvice } from "../../storage-tools/lvm/thresholds.ts";
import type { Finding } from "../finding.ts";
import { growthOf } from "./growth.ts";

export function thinPoolFindings({ members }: InspectedCluster): Finding[] {
  return members.flatMap(({ name, poolWatch, units, upMs, trends }) => {
    const state = units.get("tailmox-thin");
    const isStopped = state === "failed" || (state === "inactive" && !isStarting({ upMs }));
    const error = poolWatch && (isStopped ? `${THIN_SERVICE.unit} is not running` : poolWatch.error);
    if (error) return unwatched(name, error);
    const ofPools = (poolWatch?.thinPools ?? []).flatMap((pool) =>
      [
        ...faults(name, pool),
        ...space(name, pool, trends?.thinPools.get(pool.id)),
        ...beyondThreshold(name, pool),
        ...givenUp(name, pool),
        ...worn(name, pool),
      ].map((one): Finding => ({ ...one, subjects: [`pool:${pool.id}`] })),
    );
    return [...ofPools, ...unsafeKernel(name, poolWatch?.kernel)];
  });
}

function unsafeKernel(node: string, kernel: PoolWatch["kernel"]): Finding[] {
  if (!kernel) return [];
  const { isCertain, what, fix } = kernel;
  const why =
    "Replication continues there, and its snapshots can trigger that bug. All guests in the pool could lose data.";
  return [{ id: "thin-kernel", level: isCertain ? "danger" : "advice", members: [node], what, why, fix }];
}

function unwatched(node: string, error: string): Finding {
  return {
    id: "thin-pool-unknown",
    level: "danger",
    members: [node],
    what: `the thin pools on ${node} are not being watched`,
    why: `Snapshots could fill a pool unnoticed, which stops its guests. The cause is: ${error}.`,
    fix: `on ${node}: journalctl -u tailmox-thin -n 30; systemctl restart tailmox-thin`,
  };
}

function faults(node: string, pool: WatchedPool): Finding[] {
  return pool.faults.map(({ id, what, fix }) => ({
    id: `thin-pool-${id}`,
    level: id === "reserved" ? "danger" : "broken",
    members: [node],
    what: `on ${node}, ${what}`,
    why: "tailmox could not repair this by itself.",
    fix: `on ${node}: ${fix}`,
  }));
}

/** Restore points give way by themselves, so the first limit ignores them. The second has its own ID, and so its own alert. */
function space(node: string, pool: WatchedPool, trend: Trend | undefined): Finding[] {
  const { id, dataPercent = 0, metadataPercent = 0, historyPercent = 0 } = pool;
  const isFull = Math.max(dataPercent, metadataPercent) >= percentOf("sync");
  const lasting = Math.max(0, Math.floor(dataPercent - historyPercent));
  if (!isFull && Math.max(lasting, metadataPercent) < percentOf("alert")) return [];
  const isData = (isFull ? dataPercent : lasting) >= metadataPercent;
  const enlarge = `lvextend ${isData ? "-l +100%FREE" : "--poolmetadatasize +1G"} ${id}`;
  const without = lasting < dataPercent ? `, and ${lasting} % without its restore points` : "";
  return [
    {
      id: isFull ? "thin-pool-full" : "thin-pool-low",
      level: "danger",
      members: [node],
      what: isData
        ? `the thin pool ${id} on ${node} is ${dataPercent} % full${without}`
        : `the metadata of the thin pool ${id} on ${node} is ${metadataPercent} % full`,
      why: [...(isData ? growthOf(id, trend) : []), GIVE_UP_NOTE].join(" "),
      fix: `free up space on ${node}. To see what uses it, run there: tailmox doctor --space; lvs. If vgs shows free space, you can enlarge the pool: ${enlarge}`,
    },
  ];
}

/** The restore points have given way by then, unless that would not have been enough. */
function beyondThreshold(node: string, pool: WatchedPool): Finding[] {
  const { id, threshold, dataPercent = 0, metadataPercent = 0 } = pool;
  if (!threshold || Math.max(dataPercent, metadataPercent) < threshold.percent) return [];
  const part = dataPercent < threshold.percent ? "the metadata of " : "";
  return [
    {
      id: "thin-pool-threshold",
      level: "danger",
      members: [node],
      what: `${part}the thin pool ${id} on ${node} has reached LVM's ${THRESHOLD_SETTING} of ${threshold.percent} %`,
      why: "Proxmox can create no disk or snapshot in it, and restore no backup, and tailmox adds no restore point. Syncs and failovers from replicas still work.",
      fix: `free up space on ${node} (tailmox doctor --space shows what uses it), or, ${thresholdAdvice(node, threshold.profile)}`,
    },
  ];
}

function givenUp(node: string, { id, givenUp: deleted }: WatchedPool): Finding[] {
  if (!deleted) return [];
  return [
    {
      id: "thin-pool-given-up",
      level: "danger",
      members: [node],
      what: `the thin pool ${id} on ${node} was almost full, so tailmox deleted ${deleted.what.join(", ")}`,
      why: `That was on ${utcTime(deleted.atMs)} UTC. No disk of a guest and no saved data was touched. Replication continues by itself when there is room. Without its sync snapshot, a guest's next sync reads the whole disks.`,
      fix: `free up space on ${node}. To see what uses it, run there: tailmox doctor --space. This finding ends after a day`,
    },
  ];
}

/** The second limit has its own ID, and so its own alert. */
function worn(node: string, { id, snapshotCount = 0 }: WatchedPool): Finding[] {
  if (snapshotCount < COUNT_LIMITS.advice) return [];
  const isNear = snapshotCount >= COUNT_LIMITS.danger;
  return [
    {
      id: isNear ? "thin-pool-worn-out" : "thin-pool-aging",
      level: isNear ? "danger" : "advice",
      members: [node],
      what: describeCount(id, node, snapshotCount),
      why: "Each sync and each restore point takes one for each disk, and deleting them gives none back. tailmox ends both at 95 %, because the pool would damage its volumes beyond its last snapshot. Less frequent syncs make it last longer.",
      fix: renewalAdvice(id, node),
    },
  ];
}
