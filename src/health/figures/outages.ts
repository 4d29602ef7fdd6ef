/** What to type if a site or a node fails, and where. During an outage, ../situation/ gives the answer instead. */

import type { InspectedCluster } from "../../cluster/inspection/inspected.ts";
import { inspectedSites } from "../../cluster/inspection/sites.ts";
import { failoverTarget } from "../../cluster/sites/arguments.ts";
import { quorumWithout } from "../../cluster/sites/layout.ts";
import { siteWith } from "../../cluster/sites/sites.ts";
import { tailnetNamesOf } from "../checks/votes.ts";
import type { GuestFigures, OutagePlan } from "./schema.ts";

/** There is a plan for each site with one of the nodes `homes`. */
export function outagePlansOf(
  facts: InspectedCluster,
  guests: readonly GuestFigures[],
  homes = guests.map(({ node }) => node),
): OutagePlan[] {
  const sites = inspectedSites(facts);
  const siteOf = (node: string) => (sites.all.length > 1 ? siteWith(sites, node) : undefined);
  const byFailure = Map.groupBy(homes, (node) => siteOf(node) ?? node);
  return [...byFailure].flatMap(([lost, nodes]): OutagePlan | [] => {
    const own = guests.filter(({ node }) => nodes.includes(node));
    const isNode = typeof lost === "string";
    const site = isNode ? { name: lost, nodes: [lost], votes: 0, hasQdevice: false } : lost;
    const [first] = site.nodes;
    const others = facts.members.filter(({ name }) => !site.nodes.includes(name));
    const countOn = (node: string) => own.filter(({ target }) => target === node).length;
    const [on] = others.toSorted((a, b) => countOn(b.name) - countOn(a.name));
    if (first === undefined || !on) return [];
    const word = failoverTarget(sites, first, (name) => site.nodes.includes(name), tailnetNamesOf(facts));
    return {
      title: site.nodes.length === 1 ? first : `site ${site.name}`,
      nodes: [...site.nodes],
      guests: own.length,
      starting: own.filter(({ wouldStart }) => wouldStart).length,
      quorum: quorumWithout(sites, site),
      on: { node: on.name, address: on.address },
      command: `tailmox failover ${word}`,
    };
  });
}
