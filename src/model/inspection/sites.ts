/** The settings and the sites for health checks and the monitor, which know /etc/pve only from the nodes' answers. */

import { parseSettings, type Settings } from "../settings/settings.ts";
import { type Sites, siteOf, sitesOf } from "../sites/sites.ts";
import type { InspectedCluster, InspectedNode } from "./inspected.ts";
import { newestConf } from "./votes.ts";

/**
 * Returns the settings without the secrets, or undefined if no node could read them. A node without quorum may have an
 * outdated copy, so a quorate one is preferred.
 */
function inspectedSettings({ members }: InspectedCluster): Settings | undefined {
  const rank = ({ quorum, here }: InspectedNode) => (quorum?.quorate ? 2 : 0) + Number(here);
  return members.toSorted((a, b) => rank(b) - rank(a)).find(({ settings }) => settings)?.settings;
}

/** If the settings could not be read, every site is unknown. */
export function inspectedSites(facts: InspectedCluster): Sites {
  return sitesOf(inspectedSettings(facts) ?? parseSettings(undefined), newestConf(facts) ?? "");
}

/** Returns the name of a node's site, or undefined if it is not known. */
export function inspectedSiteOf(facts: InspectedCluster, node: string): string | undefined {
  const settings = inspectedSettings(facts);
  return settings && siteOf(settings, node);
}
