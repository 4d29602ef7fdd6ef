/** The settings and the sites for health checks and the monitor, which know /etc/pve only from the nodes' answers. */

import { parseSettings, type Settings } from "../../state/settings/settings.ts";
import { type Sites, siteOf, sitesOf } from "../sites/sites.ts";
import type { InspectedCluster, InspectedNode } from "./inspected.ts";
import { newestConf } from "./votes.ts";

/**
 * Returns the settings without the secrets, which are empty if no node could read them. A node without quorum may have an
 * outdated copy, so a quorate one is preferred.
 */
export function inspectedSettings({ members }: Pick<InspectedCluster, "members">): Settings {
  const rank = ({ quorum, here }: InspectedNode) => (quorum?.quorate ? 2 : 0) + Number(here);
  const best = members.toSorted((a, b) => rank(b) - rank(a)).find(({ settings }) => settings);
  return best?.settings ?? parseSettings(undefined);
}

/** If the settings could not be read, every site is unknown. */
export function inspectedSites(facts: InspectedCluster): Sites {
  return sitesOf(inspectedSettings(facts), newestConf(facts) ?? "");
}

/** Returns the name of a node's site, or undefined if it is not known. */
export function inspectedSiteOf(facts: InspectedCluster, node: string): string | undefined {
  return siteOf(inspectedSettings(facts), node);
}
