/**
 * Which nodes a failover is about. That of a site is the failover of its nodes in one plan. Each record still names one
 * node, so the nodes may return one by one, and a release that knows no sites can finish the work. A node of the site
 * that is online keeps its guests, and gets none.
 */

import type { Cluster } from "../../cluster/cluster.ts";
import { failedSite, formatSite, type NodeOrSite, siteArgument } from "../../cluster/sites/arguments.ts";
import { UserError } from "../../errors.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { formatNames } from "../../quorum/splits/force-quorum.ts";

export interface Outage {
  readonly nodes: readonly string[];
  /** Those of them that corosync does not see. */
  readonly down: readonly string[];
  /** The guests that the owner has named, and whose disks are lost although their node is online. */
  readonly diskless?: readonly string[];
  /** All other nodes, if this one is to work without them also after a reboot (../alone.ts). */
  readonly aloneWithout?: readonly string[];
}

/** The online nodes on which a failover works. One node of a site may have replicas of another's guests. */
export function remainingNodes<Node extends { readonly name: string }>(
  online: readonly Node[],
  nodes: readonly string[],
): Node[] {
  return online.filter(({ name }) => nodes.some((lost) => lost !== name));
}

/** Such as "pve1 is" or "pve1 and pve2 are". */
export function withVerb(names: readonly string[], singular: string, plural: string): string {
  return `${formatNames({ names })} ${names.length === 1 ? singular : plural}`;
}

export function assertElsewhere({ here, members }: ClusterConfig, { site, nodes }: NodeOrSite): void {
  if (!nodes.includes(here.name)) return;
  const migrate = `To move the guests off a working node: tailmox migrate --all --from ${here.name} NODE`;
  if (site === undefined) {
    throw new UserError("E_OWN_NODE", `${here.name} is the node that you are logged in to`, {
      likely: "NODE must be the failed node, and the command must run on one of the remaining nodes",
      fix: `run it on another node. ${migrate}`,
    });
  }
  const others = [...members.keys()].filter((name) => !nodes.includes(name));
  const elsewhere = others.length > 0 ? `run it on ${others.join(" or ")}, or ` : "";
  throw new UserError("E_OWN_NODE", `you are logged in to ${here.name}, which is at site ${site}`, {
    likely: "SITE must be the failed site, and the command must run at another one",
    fix: `${elsewhere}name the node that has failed. ${migrate}`,
  });
}

export function hasNotFailed({ title, site, nodes }: NodeOrSite, here: string): UserError {
  const seen = site === undefined ? "it" : formatNames({ names: nodes });
  return new UserError("E_NODE_ALIVE", `${title} has not failed: corosync still sees ${seen}`, {
    likely: "it is back online, or it failed less than a minute ago",
    fix: `try again in a minute. To move the guests off a working node: tailmox migrate --all --from ${nodes[0]} ${here}`,
  });
}

/** Says where the outage is larger or smaller than what the user has named. */
export async function describeExtent(
  cluster: Cluster,
  { site, nodes }: NodeOrSite,
  online: readonly string[],
): Promise<string[]> {
  const isDown = (name: string) => !online.includes(name);
  const [first] = nodes.filter(isDown);
  // Advice must not hold up a failover.
  const sites = await cluster.sites().catch(() => undefined);
  if (first === undefined || !sites) return [];
  if (site === undefined) {
    const whole = failedSite(sites, first, isDown);
    if (!whole) return [];
    const command = `tailmox failover ${await siteArgument(cluster.here, whole.name)}`;
    return [`!! All of site ${formatSite(whole)} is offline. To fail over its guests together: ${command}`];
  }
  return [
    ...nodes
      .filter((name) => !isDown(name))
      .map(
        (name) =>
          `!! ${name} at site ${site} is online. It keeps its guests, and tailmox starts no others there. ` +
          `To use it as well, name the failed node instead: tailmox failover ${first}`,
      ),
    ...sites.unknown
      .filter(isDown)
      .map(
        (name) =>
          `!! ${name} is offline too, but is left out because its site is not known. For its guests: tailmox failover ${name}`,
      ),
  ];
}
