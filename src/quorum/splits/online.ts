import type { Cluster } from "../../cluster/cluster.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { listLostPeriods } from "./periods.ts";

/** Returns undefined unless the node shares this node's /etc/pve and accepts a login. */
export async function onlineNode(cluster: Cluster, name: string): Promise<PveNode | undefined> {
  const reached = (await cluster.isOnline(name)) ? await cluster.tryNode(name) : undefined;
  return reached?.kind === "host" ? reached.host : undefined;
}

/** All such nodes, in the order of the node list. */
export async function onlineNodes(cluster: Cluster): Promise<PveNode[]> {
  const nodes = [...(await cluster.config()).members.keys()].map((name) => onlineNode(cluster, name));
  return (await Promise.all(nodes)).filter((node) => node !== undefined);
}

/** Whether one of those nodes has changes that /etc/pve has lost, and that have yet to be put back. */
export async function hasLostChanges(cluster: Cluster): Promise<boolean> {
  const lost = await Promise.all((await onlineNodes(cluster)).map((node) => listLostPeriods(node)));
  return lost.flat().length > 0;
}
