/** The names of sites. Commands accept a site in place of a node, so no site may have the name of a node. */

import { UserError } from "../../errors.ts";
import { sameName } from "../../pve/types.ts";
import { QDEVICE_SITE, SITE } from "../../state/settings/keys.ts";
import { forNode, type SettingChange } from "../../state/settings/settings.ts";
import { type Sites, siteWith } from "./sites.ts";

/** Returns the first of site1, site2 and so on that is free. */
export function defaultName(taken: readonly string[]): string {
  let number = 1;
  while (taken.some((name) => sameName(name, `site${number}`))) number++;
  return `site${number}`;
}

export function isDefaultName(site: string): boolean {
  return /^site\d+$/.test(site);
}

/**
 * The changes that give a node, or a whole site, this site name. The first name that the owner gives to a detected site
 * applies to all its nodes. Otherwise they would count as different sites until each had been named, and a guest could
 * get its offsite replica in the same room.
 */
export function siteChanges(sites: Sites, nodeOrSite: string, wanted: string): SettingChange[] {
  const name = wanted.toLowerCase();
  const node = [...sites.votes.keys()].find((one) => sameName(one, nodeOrSite));
  const site = node ? siteWith(sites, node) : sites.all.find((one) => sameName(one.name, nodeOrSite));
  const isNew = !sites.all.some((one) => one.name === name);
  const isFirstName = site !== undefined && isDefaultName(site.name) && !isDefaultName(name);
  if (!site || (node && !(isNew && (isFirstName || site.nodes.length === 1))))
    return [[forNode(SITE, node ?? nodeOrSite), name]];
  const settings = [
    ...site.nodes.map((one) => forNode(SITE, one)),
    ...(site.hasQdevice ? [QDEVICE_SITE] : []),
  ];
  return settings.map((setting) => [setting, name]);
}

/** Throws E_USAGE. */
export function assertNoNodeName(site: string, nodes: Iterable<string>): void {
  const node = [...nodes].find((name) => sameName(name, site));
  if (node === undefined) return;
  throw new UserError("E_USAGE", `a site cannot have the name of the node ${node}`, {
    likely: "commands such as failover accept both a node and a site, and could not tell which is meant",
    fix: "choose the name of the place, such as home or office; tailmox status lists the present sites",
  });
}
