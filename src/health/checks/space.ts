import type { InspectedCluster, InspectedNode } from "../../cluster/inspection/inspected.ts";
import { describeSpace, freeUpAdvice } from "../../cluster/storages/space.ts";
import { formatGuests, size, utcTime } from "../../format.ts";
import { fillOf } from "../../space/limits.ts";
import type { PoolSpace } from "../../storage-tools/pool.ts";
import type { Check, Finding } from "../finding.ts";
import { growthOf } from "./growth.ts";

/** Checks the health of all pools, and the space in those that hold replicated guests or their replicas. */
export const spaceChecks: readonly Check[] = [unhealthyPools, unknownPools, fillingPools, jobsOutOfSpace];

function unhealthyPools({ members }: InspectedCluster): Finding[] {
  return members.flatMap(({ name, unhealthyPools = [] }) =>
    [...Map.groupBy(unhealthyPools, ([, state]) => state === "degraded")].map(
      ([isDegraded, pools]): Finding => {
        const names = pools.map(([pool]) => pool);
        const look = `on ${name}, find the failed device with: zpool status ${names.join(" ")}`;
        return {
          id: isDegraded ? "pool-degraded" : "pool-failed",
          level: "danger",
          members: [name],
          subjects: names.map((pool) => `pool:${pool}` as const),
          what: pools.map(([pool, state]) => `the ZFS pool ${pool} on ${name} is ${state}`).join(", and "),
          why: isDegraded
            ? "It still works, but another failure may lose its data."
            : "Guests on it hang, replication fails, and tailmox cannot see or protect its volumes.",
          fix: isDegraded
            ? look
            : `${look}. Once that works again: ${names.map((pool) => `zpool clear ${pool}`).join("; ")}. If it is lost, see: tailmox help failures`,
        };
      },
    ),
  );
}

/** A listing that is merely late is reported like any other late answer. */
function unknownPools({ members }: InspectedCluster): Finding[] {
  return members
    .filter(({ poolsUnknown }) => poolsUnknown)
    .map(({ name }) => ({
      id: "pool-unknown",
      level: "danger",
      members: [name],
      what: `the health of the ZFS pools on ${name} is unknown`,
      why: "zpool list fails there, so a failed pool would go unnoticed.",
      fix: `on ${name}, look for the cause with: zpool status; dmesg`,
    }));
}

/** Each level has an ID of its own, so that it causes another alert. */
function fillingPools({ members }: InspectedCluster): Finding[] {
  return members.flatMap((node) =>
    [...shortPoolsOf(node)].map(([id, pools]): Finding => {
      const { name, trends } = node;
      const growth = pools.flatMap((pool) => growthOf(pool.name, trends?.datasets.get(pool.name)));
      const when = id === "pool-full" ? "Until it has space again" : "Once it is full";
      const effect = `${when}, guests on it cannot write, replication fails, and no guest can fail over to it.`;
      const describe = (pool: PoolSpace) => {
        const { freeBytes } = withoutPoints(node, pool);
        const without =
          size(freeBytes) === size(pool.freeBytes)
            ? ""
            : `, or ${size(freeBytes)} without its restore points`;
        return describeSpace(name, pool) + (id === "pool-filling" ? without : "");
      };
      return {
        id,
        // On a node that has not measured them, this may be nothing but restore points.
        level: id === "pool-low" && pools.every((pool) => fillOf(pool) === "filling") ? "advice" : "danger",
        members: [name],
        subjects: pools.map((pool) => `pool:${pool.name}` as const),
        what: pools.map(describe).join(", and "),
        why: [...growth, effect].join(" "),
        fix: freeUpAdvice(name, pools.map((pool) => pool.name).join(" ")),
      };
    }),
  );
}

/** A node's ZFS pools that are short of space, by the IDs of their findings. Restore points give way by themselves. */
export function shortPoolsOf(node: InspectedNode): Map<string, PoolSpace[]> {
  const distinct = new Map(node.replicatedPools?.map((pool) => [pool.name, pool]));
  const short = [...distinct.values()].filter(
    (pool) => fillOf(fillOf(pool) === "filling" ? withoutPoints(node, pool) : pool) !== "ok",
  );
  return Map.groupBy(short, (pool) => {
    if (fillOf(pool) === "full") return "pool-full";
    return fillOf(pool) === "filling" && node.trends?.datasets.has(pool.name) ? "pool-filling" : "pool-low";
  });
}

/** The points have grown since the last sample, so this goes by what else the pool had then. */
function withoutPoints({ trends }: InspectedNode, pool: PoolSpace): PoolSpace {
  const lastingBytes = trends?.datasets.get(pool.name)?.lastingBytes ?? Infinity;
  return { ...pool, freeBytes: Math.max(pool.freeBytes, pool.totalBytes - lastingBytes) };
}

/** A large run can fail on a pool that looks healthy afterwards, because ZFS discards what it had received. */
function jobsOutOfSpace({ members }: InspectedCluster): Finding[] {
  return members.flatMap(({ name, failedCopies = [] }) =>
    members.flatMap(({ name: full, replicatedPools = [] }): Finding[] => {
      const failed = failedCopies.filter(({ outOfSpace }) => outOfSpace?.node === full);
      if (failed.length === 0) return [];
      const ids = [...new Set(failed.map(({ guest }) => guest))];
      const targets = [...new Set(failed.map(({ target }) => target))];
      const used = replicatedPools.filter(({ guests }) => ids.some((id) => guests.includes(id)));
      const pools = [...new Set(used.map((pool) => pool.name))];
      const oldestMs = Math.min(...failed.map(({ lastMs }) => lastMs));
      const retries = failed.map(({ outOfSpace }) => `pvesr schedule-now ${outOfSpace?.job}`);
      return [
        {
          id: "replication",
          level: "danger",
          members: [name],
          guests: ids,
          dependsOn: targets,
          what:
            `replication of ${formatGuests(ids)} from ${name} to ${targets.join(", ")} has failed, ` +
            `because ${pools.join(" or ") || "ZFS"} on ${full} ran out of space`,
          why:
            oldestMs === 0
              ? "There has been no successful sync from that node yet."
              : `If ${name} fails, the changes since ${utcTime(oldestMs)} UTC are lost.`,
          fix:
            `${freeUpAdvice(full, pools.join(" "))}. Proxmox retries within 30 min. ` +
            `To retry now, on ${name}: ${retries.length > 3 ? "pvesr schedule-now JOB" : retries.join("; ")}`,
        },
      ];
    }),
  );
}
