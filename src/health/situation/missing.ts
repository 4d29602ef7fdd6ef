/** Sorts the nodes that corosync does not see by what is known about them. */

import type { InspectedCluster, InspectedNode } from "../../cluster/inspection/inspected.ts";
import { inspectedSites } from "../../cluster/inspection/sites.ts";
import { plannedOffline, votesOf } from "../../cluster/inspection/votes.ts";
import { type Site, siteWith } from "../../cluster/sites/sites.ts";
import { failedSiteOf } from "../checks/votes.ts";

export interface Missing {
  /** They give no sign of life, and that was not planned. */
  readonly unreachable: readonly InspectedNode[];
  /** They are running, because they answer or at least reject a login. */
  readonly disconnected: readonly InspectedNode[];
  readonly away: readonly InspectedNode[];
}

export function missingNodes(facts: InspectedCluster): Missing {
  const votes = votesOf(facts);
  const missing = facts.members.filter(({ id }) => votes?.presentIds.includes(id) === false);
  const silent = missing.filter((one) => !one.here && one.silent !== undefined && one.silent !== "shut out");
  // Without quorum no absence is excused. But if another node is missing too, that one has failed.
  const marks = facts.members.find(({ here }) => here)?.awayAddresses ?? [];
  const marked = silent.filter(({ address }) => marks.includes(address));
  const away = votes?.quorate ? plannedOffline(facts) : marked.length < silent.length ? marked : [];
  return {
    unreachable: silent.filter((one) => !away.includes(one)),
    disconnected: missing.filter((one) => !silent.includes(one)),
    away,
  };
}

/** A whole site or a single node, as one `tailmox failover` handles it. */
export interface Failure {
  /** The argument of that command. */
  readonly word: string;
  readonly site: Site | undefined;
  readonly nodes: readonly string[];
}

export function failuresOf(facts: InspectedCluster, unreachable: readonly InspectedNode[]): Failure[] {
  const sites = inspectedSites(facts);
  const all = unreachable.map(({ name }): [string, Failure] => {
    const word = failedSiteOf(facts, name);
    const site = word === undefined ? undefined : siteWith(sites, name);
    return [word ?? name, { word: word ?? name, site, nodes: site?.nodes ?? [name] }];
  });
  return [...new Map(all).values()];
}

/** When each of these nodes failed, by name. corosync's log covers an hour, and the tailnet's memory lasts longer. */
export function failureTimes(
  { members }: InspectedCluster,
  nodes: readonly InspectedNode[],
): Map<string, number> {
  const own = members.find(({ here }) => here);
  return new Map(
    nodes.flatMap(({ name, id, address }) => {
      const lastSeen = own?.tailnet?.peers.find((peer) => peer.address === address)?.lastSeen;
      const atMs = own?.lostAtMs?.get(id) ?? Date.parse(lastSeen ?? "");
      return atMs > 0 ? [[name, atMs] as const] : [];
    }),
  );
}

export function namesOf(nodes: readonly Pick<InspectedNode, "name">[]): string[] {
  return nodes.map(({ name }) => name);
}
