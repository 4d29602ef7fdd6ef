import type { Cluster } from "../../pve/cluster.ts";
import { readGuestProcesses } from "../../pve/guests/processes.ts";
import { DECISIONS_STATE } from "../../pve/state/decisions.ts";

/**
 * Lists the guests that have been failed over, and run here as well as on their own node. The failover record may name
 * another node, because one that loses power just after a migration boots with the guest that it has given away.
 */
export async function findStrays(cluster: Cluster): Promise<string[]> {
  const { here } = cluster;
  const decided = (await cluster.state(DECISIONS_STATE).read())?.decisions.map(({ guest }) => guest) ?? [];
  if (decided.length === 0) return [];
  const own = (await readGuestProcesses(here)).filter((one) => decided.includes(one.id) && !one.isMigrating);
  const twice = [...Map.groupBy(own, ({ owner }) => owner)].map(async ([owner, guests]) => {
    if (!owner || owner === here.name || !(await cluster.isOnline(owner))) return [];
    const there = await readGuestProcesses(await cluster.node(owner));
    return guests.map(({ id }) => id).filter((id) => there.some((one) => one.id === id));
  });
  return (await Promise.all(twice)).flat();
}
