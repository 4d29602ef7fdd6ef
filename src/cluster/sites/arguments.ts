/**
 * A site on the command line (docs/reference/scripting.md#arguments). A word names a site only if it names no node and, where a
 * command takes one in that place, no guest. `site:NAME` always names the site.
 */

import { UserError } from "../../errors.ts";
import type { Reader } from "../../host/host.ts";
import { answersTo } from "../../host/names.ts";
import { type ClusterConfig, noSuchNode } from "../../pve/nodes.ts";
import { readSettings } from "../../state/settings/settings.ts";
import { resolveGuest, resolveNode } from "../names.ts";
import { readSites, type Site, type Sites, siteWith } from "./sites.ts";

/** What the user has named. */
export interface NodeOrSite {
  /** Such as "pve1" or "site home". */
  readonly title: string;
  readonly site?: string;
  readonly nodes: readonly string[];
}

/**
 * `word` has been through `resolveNode`. For a node the settings are not read, so that nothing in them can stand in the
 * way during an outage. Throws E_NO_SUCH_NODE or E_NO_CLUSTER.
 */
export async function findNodeOrSite(
  config: Pick<ClusterConfig, "here" | "members">,
  word: string,
): Promise<NodeOrSite> {
  const { here, members } = config;
  if (members.has(word)) return { title: word, nodes: [word] };
  const { all } = await readSites(here);
  const site = all.find(({ name }) => answersTo([name], word.replace(/^site:/i, "")));
  if (site) return { title: `site ${site.name}`, site: site.name, nodes: site.nodes };
  const nodes = `use one of these nodes: ${[...members.keys()].join(", ")}`;
  if (all.length > 0) {
    throw new UserError("E_NO_SUCH_NODE", `"${word}" is not a node or a site of this cluster`, {
      likely: "a typo, or the name is missing from the command",
      fix: `${nodes}; or one of these sites: ${all.map(formatSite).join(", ")}`,
    });
  }
  const { error } = await readSettings(here);
  if (!error) throw noSuchNode(config, word);
  throw new UserError("E_NO_SUCH_NODE", `"${word}" is not a node, and the sites cannot be read`, {
    likely: `${error.message}; tailmox doctor says how to repair that`,
    fix: nodes,
  });
}

/** Such as "home (pve1, pve2)". */
export function formatSite({ name, nodes }: Site): string {
  return `${name} (${nodes.join(", ")})`;
}

/** The word that means this site to every command. */
export async function siteArgument(here: Reader, site: string): Promise<string> {
  const { all, unknown } = await readSites(here);
  const isNode = [...all.flatMap(({ nodes }) => nodes), ...unknown].includes(site);
  // These throw for a name that several nodes or guests have.
  const meanings = await Promise.all([resolveNode(here, site), resolveGuest(here, site)]).catch(() => [""]);
  return isNode || meanings.some((one) => one !== site) ? `site:${site}` : site;
}

/** The site of a node, if it has several nodes and all of them are down. */
export function failedSite(sites: Sites, node: string, isDown: (node: string) => boolean): Site | undefined {
  const site = siteWith(sites, node);
  return site && site.nodes.length > 1 && site.nodes.every(isDown) ? site : undefined;
}

/** The word after `tailmox failover` in advice about a node that is down. `aliases` are the nodes' tailnet names. */
export function failoverTarget(
  sites: Sites,
  node: string,
  isDown: (node: string) => boolean,
  aliases: readonly string[] = [],
): string {
  const name = failedSite(sites, node, isDown)?.name;
  if (name === undefined) return node;
  const taken = [...sites.all.flatMap(({ nodes }) => nodes), ...sites.unknown, ...aliases];
  return answersTo(taken, name) ? `site:${name}` : name;
}
