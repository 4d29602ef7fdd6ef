import { isIPv4 } from "node:net";
import { readAddresses, readLans } from "../../host/network.ts";
import { concurrently } from "../../host/run.ts";
import type { Cluster } from "../../model/cluster.ts";
import { lanAround, readOwnLan } from "../../model/own-lan.ts";
import type { LanRecord } from "../../model/records/lan-move.ts";
import type { ClusterStatus } from "../../pve/types.ts";

/**
 * Replaces the recorded LAN addresses that the nodes no longer have by their successors, because nothing notices such a
 * change while the cluster runs on the tailnet. An address without a clear successor stays as it is.
 */
export async function withPresentAddresses(
  cluster: Cluster,
  status: ClusterStatus,
  record: LanRecord,
): Promise<LanRecord> {
  // An unfinished move has begun to use the recorded addresses.
  if (record.moving) return record;
  const entries = await concurrently(Object.entries(record.members), async ([name, noted]) => {
    const address = status.members.find((member) => member.name === name)?.link0;
    const reached = address === undefined ? undefined : await cluster.tryNode({ name, address });
    if (reached?.kind !== "host") return [name, noted] as const;
    const { host } = reached;
    const [all, lans, own] = await Promise.all([readAddresses(host), readLans(host), readOwnLan(host, name)]);
    const now = (old: string) => {
      if (!isIPv4(old) || all.some((one) => one.address === old)) return old;
      return (lanAround(old, lans) ?? (old === noted.published ? own : undefined))?.address ?? old;
    };
    return [name, { ...noted, link0: now(noted.link0), published: now(noted.published) }] as const;
  });
  return { ...record, members: Object.fromEntries(entries) };
}
