/** `up --site`, and what `up` says about the sites. Without the option, the step that applies the settings detects them. */

import { z } from "zod";
import { openCluster } from "../../cluster/cluster.ts";
import { detectSites } from "../../cluster/detect-sites.ts";
import {
  formatLayout,
  majorityWarnings,
  regroupingNotes,
  unknownSiteAdvice,
} from "../../cluster/sites/layout.ts";
import { assertNoNodeName, siteChanges } from "../../cluster/sites/names.ts";
import { readSites, siteOf, siteWith } from "../../cluster/sites/sites.ts";
import { UserError } from "../../errors.ts";
import { isWarning, withoutMark } from "../../format.ts";
import type { Reader } from "../../host/host.ts";
import type { Step } from "../../host/step.ts";
import { SETTINGS_STATE } from "../../state/records/settings.ts";
import { SITE } from "../../state/settings/keys.ts";
import { forNode, parseSettings, writeSettings } from "../../state/settings/settings.ts";
import type { UpContext } from "./types.ts";

/** `member` is a node of the cluster that this host joins. Throws E_USAGE. */
export async function planOwnSite(
  { host, own, options: { site } }: UpContext,
  nodes: readonly { readonly name: string }[],
  member: Reader | undefined,
): Promise<Step | undefined> {
  const node = own.node.name;
  if (site === undefined && !member) return undefined;
  if (site !== undefined) assertNoNodeName(site, [node, ...nodes.map(({ name }) => name)]);
  const stored = siteOf(parseSettings(await (member ?? host).text(SETTINGS_STATE.path)), node);
  if (stored === site && (!member || site === undefined)) return undefined;
  return {
    name: "site",
    title:
      site === undefined
        ? `forget the site of the former ${node}`
        : `record that ${node} is at the site ${site}`,
    usually: "usually 3 s",
    optional: "site",
    async do(here) {
      const cluster = openCluster(here);
      // An earlier node of this name may have been somewhere else.
      if (member) await writeSettings(here, [[forNode(SITE, node), undefined]]);
      // Detection comes first, so that the name also reaches the neighbours that have none yet.
      const known = await cluster.sites();
      const before = siteWith(known, node) ? known : await detectSites(cluster);
      if (site !== undefined) await writeSettings(here, siteChanges(before, node, site));
      const after = await cluster.sites();
      const split = regroupingNotes(before, after).find(isWarning);
      return split ? { warning: withoutMark(split) } : formatLayout(after);
    },
  };
}

/** The lines about the sites with which `up` ends. The join has succeeded, so a failure to read them is no error. */
export async function siteAdvice(node: Reader): Promise<string[]> {
  const sites = await readSites(node).catch(() => undefined);
  if (!sites || sites.votes.size < 2) return [];
  return [
    `Sites: ${formatLayout(sites)}.`,
    ...unknownSiteAdvice(sites.unknown, false),
    ...majorityWarnings(sites),
  ];
}

/** NAME, or HOST=NAME,HOST=NAME. */
export const siteFlag = z
  .string()
  .toLowerCase()
  .refine(
    (text) =>
      (text.includes("=") ? pairsIn(text).map(([, name]) => name) : [text]).every(
        (name) => SITE.schema.safeParse(name).success,
      ),
    "expected a name of up to 31 letters, digits and hyphens that starts with a letter, or HOST=NAME,HOST=NAME",
  );

function pairsIn(flag: string): (readonly [host: string, name: string])[] {
  return flag.split(",").map((pair) => {
    const [, host = "", name = ""] = /^(?:.*@)?([^=]+)=([^=]+)$/.exec(pair) ?? [];
    return [host, name];
  });
}

/** Throws E_USAGE if --site names a host that is not among these. */
export function assertSiteHosts(flag: string | undefined, hosts: readonly { readonly name: string }[]): void {
  const names = hosts.map(({ name }) => name.toLowerCase());
  const stranger = flag?.includes("=") ? pairsIn(flag).find(([host]) => !names.includes(host)) : undefined;
  if (!stranger) return;
  throw new UserError("E_USAGE", `--site names ${stranger[0]}, which is not among the HOST arguments`, {
    likely: "HOST=NAME gives the site of a host that this command sets up over SSH",
    fix:
      names.length > 0
        ? `use one of these: ${names.join(", ")}`
        : `for this host, write --site ${stranger[1]}`,
  });
}

/**
 * The option for one host of `up HOST...`. A plain name is not for a node that is only listed so that the other hosts
 * join its cluster.
 */
export function siteFlagFor(flag: string, host: string, takesPlainName: boolean): string[] {
  const plain = takesPlainName ? flag : undefined;
  const name = flag.includes("=") ? new Map(pairsIn(flag)).get(host.toLowerCase()) : plain;
  return name === undefined ? [] : [`--site=${name}`];
}
