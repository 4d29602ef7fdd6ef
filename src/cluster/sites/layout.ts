/** What the distribution of the votes over the sites means, and how commands describe it. */

import { formatGuests } from "../../format.ts";
import { primaryNode, type Site, type Sites, siteWith } from "./sites.ts";

export type QuorumVerdict = "kept" | "lost" | "unknown";

/** The voters that are missing already. */
export interface Absent {
  readonly nodes?: readonly string[];
  readonly qdevice?: boolean;
}

/** Whether the other sites have quorum without this one. A voter whose site is not known may fail with it. */
export function quorumWithout(sites: Sites, site: Site, absent: Absent = {}): QuorumVerdict {
  const { qdevice, totalVotes } = sites;
  const remaining = [
    ...[...sites.votes]
      .filter(([node]) => !site.nodes.includes(node) && !absent.nodes?.includes(node))
      .map(([node, votes]) => ({ votes, isSure: !sites.unknown.includes(node) })),
    ...(qdevice && !site.hasQdevice && !absent.qdevice
      ? [{ votes: qdevice.votes, isSure: qdevice.site !== undefined }]
      : []),
  ];
  const margin = (voters: typeof remaining) =>
    2 * voters.reduce((sum, { votes }) => sum + votes, 0) - totalVotes;
  if (margin(remaining.filter(({ isSure }) => isSure)) > 0) return "kept";
  return margin(remaining) > 0 || (margin(remaining) === 0 && sites.breaksTies) ? "unknown" : "lost";
}

/** Such as "home (pve1, pve2, QDevice), parents (pve3)". */
export function formatLayout({ all, unknown, qdevice }: Sites): string {
  const groups = new Map<string, readonly string[]>(all.map(({ name, nodes }) => [name, nodes]));
  if (unknown.length > 0) groups.set(NOT_KNOWN, unknown);
  const place = qdevice?.site ?? NOT_KNOWN;
  if (qdevice) groups.set(place, [...(groups.get(place) ?? []), "QDevice"]);
  return [...groups].map(([name, hosts]) => `${name} (${hosts.join(", ")})`).join(", ");
}

const NOT_KNOWN = "not known";

/** A sentence about the site that has most of the votes. A cluster at one site has no choice, and gets none. */
export function majorityWarnings(sites: Sites): string[] {
  const { all, totalVotes } = sites;
  // The plan that chose the primary site has said this.
  if (primaryNode(sites) !== undefined) return [];
  return all
    .filter(({ votes }) => all.length > 1 && 2 * votes > totalVotes)
    .map(
      ({ name, votes }) =>
        `The site "${name}" holds ${votes} of ${totalVotes} votes. If it fails, the other nodes lose quorum: their guests keep running unless HA is in use, but Proxmox starts none. See tailmox help sites`,
    );
}

/** Says how to enter the sites that detection could not decide. */
export function unknownSiteAdvice(nodes: readonly string[], isQdeviceUnknown: boolean): string[] {
  const [first] = nodes;
  const subject = nodes.length > 1 ? `sites of ${nodes.join(", ")} are` : `site of ${first} is`;
  return [
    ...(first ? [`The ${subject} not known. To enter a site: tailmox config set site.${first} NAME`] : []),
    ...(isQdeviceUnknown
      ? ["The site of the QDevice is not known. To enter it: tailmox config set qdevice-site NAME"]
      : []),
  ];
}

/**
 * Warns about new replicas that leave a guest with all its data at one site. `replicas` are the nodes that have one
 * already. A cluster at one site has no choice, and gets no warning.
 */
export function sameSiteWarnings(
  sites: Sites,
  guests: readonly { readonly id: string; readonly home: string; readonly replicas: readonly string[] }[],
  target: string,
): string[] {
  const site = siteWith(sites, target);
  const offsite = sites.all.filter((other) => other !== site).flatMap(({ nodes }) => nodes);
  const ids = guests
    .filter(
      ({ home, replicas }) => site?.nodes.includes(home) && !replicas.some((node) => offsite.includes(node)),
    )
    .map(({ id }) => id);
  if (!site || ids.length === 0 || offsite.length === 0) return [];
  return [
    `!! ${target} is at the same site as ${formatGuests(ids)}, so a replica there is lost if the whole site ${site.name} fails. For an offsite replica: tailmox replicate ${ids.join(" ")} ${offsite[0]}`,
  ];
}

/** Says what happens to nodes that were at one site, and how to get the other outcome. */
export function regroupingNotes(before: Sites, after: Sites): string[] {
  return before.all.flatMap(({ name, nodes }) => {
    const moved = nodes.filter((node) => (siteWith(after, node)?.name ?? name) !== name);
    const staying = nodes.filter((node) => !moved.includes(node));
    const target = siteWith(after, moved[0] ?? "")?.name;
    if (target === undefined || nodes.length === 1) return [];
    return staying.length === 0
      ? `${nodes.join(", ")} stay at one site. To separate a node afterwards: tailmox config set site.NODE NAME`
      : `!! ${moved.join(", ")} no longer shares a site with ${staying.join(", ")}, so a replica between them counts as offsite. To rename the whole site instead: tailmox config set site.${name} ${target}`;
  });
}
