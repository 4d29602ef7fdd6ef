/** What the loss of each site means for quorum and for its guests, as `status` and `replicate` report it. */

import type { GuestConfigs } from "../cluster/guests/guest-configs.ts";
import {
  type Absent,
  type QuorumVerdict,
  quorumWithout,
  unknownSiteAdvice,
} from "../cluster/sites/layout.ts";
import { primaryNode, type Site, type Sites, siteWith } from "../cluster/sites/sites.ts";
import { alignColumns, counted, wrap } from "../format.ts";
import type { AssessOptions } from "../placement/assessment.ts";
import type { NodeFacts } from "../placement/node-facts.ts";
import {
  assessProtection,
  type GuestProtection,
  type ProtectionReport,
  protectionReport,
  survives,
} from "./guest-protection.ts";

/** All guests and all nodes, including those that did not answer. */
export interface GuestFacts extends Pick<GuestConfigs, "cluster" | "guests">, Pick<AssessOptions, "backups"> {
  readonly nodes: readonly NodeFacts[];
}

interface SiteFacts {
  readonly sites: Sites;
  readonly absent?: Absent;
  /** It is undefined if the guests could not be read. */
  readonly guests: GuestFacts | undefined;
}

interface SiteLoss {
  readonly quorum: QuorumVerdict;
  /** The guests of the site, which compete for the remaining nodes. */
  readonly guests: readonly GuestProtection[] | undefined;
}

/** Supposes that a site fails now, in addition to whatever is absent already. */
function ifLost(site: Site, { sites, absent, guests }: SiteFacts): SiteLoss {
  return { quorum: quorumWithout(sites, site, absent), guests: guests && guestsWithout(site, sites, guests) };
}

/** Each guest's fate if its own site fails. A cluster with a single site has none. */
export function ifSitesAreLost(sites: Sites, guests: GuestFacts): GuestProtection[] {
  return sites.all.length > 1 ? sites.all.flatMap((site) => guestsWithout(site, sites, guests)) : [];
}

function guestsWithout(
  site: Site,
  sites: Sites,
  { cluster, guests, nodes, backups }: GuestFacts,
): GuestProtection[] {
  const options = { lost: new Set(site.nodes), lostSite: site.name, ...(backups && { backups }) };
  return assessProtection(cluster, guests, nodes, options).map(({ guest, assessment }) => {
    if (assessment.obstacles.length > 0 || !sites.unknown.includes(assessment.node))
      return { guest, assessment };
    const unknowns = [
      ...assessment.unknowns,
      `it is not known whether ${assessment.node} is at another site`,
    ];
    return { guest, assessment: { ...assessment, unknowns } };
  });
}

/** The field `sites` of `status --json` and `replicate --json`. */
export interface SitesReport {
  readonly known: readonly SiteReport[];
  /** The nodes whose site is not known. */
  readonly unknown: readonly string[];
  /** It is null without a QDevice, and its site is null if that is not known. */
  readonly qdevice: { readonly site: string | null } | null;
}

interface SiteReport extends Pick<Site, "name" | "nodes" | "votes" | "hasQdevice"> {
  /** It is set only for the primary site. */
  readonly primary?: true;
  /** Whether all its nodes are offline now. */
  readonly offline: boolean;
  readonly ifLost: {
    readonly quorum: QuorumVerdict;
    /** It is null if the guests could not be read, or if there is no other site. */
    readonly guests: readonly GuestFate[] | null;
  };
}

export interface GuestFate extends ProtectionReport {
  readonly guest: string;
  /** The site of `node`. */
  readonly site: string | null;
}

export function sitesReport(facts: SiteFacts, nowMs: number): SitesReport {
  const { sites, absent } = facts;
  const known = sites.all.map((site): SiteReport => {
    const { name, nodes, votes, hasQdevice } = site;
    const { quorum, guests } = ifLost(site, sites.all.length > 1 ? facts : { ...facts, guests: undefined });
    const fates = guests?.map(({ guest, assessment }) => ({
      guest: guest.id,
      site: siteWith(sites, assessment.node)?.name ?? null,
      ...protectionReport(assessment, nowMs),
    }));
    const offline = nodes.every((node) => absent?.nodes?.includes(node));
    const primary = nodes.includes(primaryNode(sites) ?? "");
    return {
      name,
      nodes,
      votes,
      hasQdevice,
      ...(primary && { primary }),
      offline,
      ifLost: { quorum, guests: fates ?? null },
    };
  });
  return {
    known,
    unknown: sites.unknown,
    qdevice: sites.qdevice ? { site: sites.qdevice.site ?? null } : null,
  };
}

/** If the other columns are wider than this, the outcome begins on a line of its own. */
const WIDEST_HEAD = 44;

/** A row for each site. With `namesGuests`, it also lists those that would not start as they are. */
export function siteLines({ known, unknown, qdevice }: SitesReport, namesGuests = false): string[] {
  const [first] = known;
  // Until the first detection has run, there is nothing that the owner should do.
  if (!first) return [];
  const advice = unknownSiteAdvice(unknown, known.length > 1 && qdevice?.site === null).flatMap((line) =>
    wrap(line, "", "  "),
  );
  if (known.length === 1) {
    const isAlone = first.nodes.length === 1 && unknown.length === 0;
    return isAlone ? [] : [...wrap(`Site: ${first.name} (${first.nodes.join(", ")})`, "", "  "), ...advice];
  }
  const heads = alignColumns([
    ["site", "nodes"],
    ...known.map(({ name, nodes, hasQdevice, primary }) => [
      primary ? `${name} (primary)` : name,
      [...nodes, ...(hasQdevice ? ["QDevice"] : [])].join(", "),
    ]),
  ]);
  const width = 2 + Math.max(...heads.map(({ length }) => length));
  const outcomes = ["if this site fails", ...known.map((site) => outcomeOf(site, namesGuests))];
  const rows = outcomes.flatMap((outcome, index) => {
    const head = heads[index] ?? "";
    return width > WIDEST_HEAD
      ? [...wrap(head, "", "  "), ...wrap(outcome, "    ", "    ")]
      : wrap(outcome, head.padEnd(width), " ".repeat(width));
  });
  return [...rows, ...advice];
}

function outcomeOf({ offline, ifLost: { quorum, guests } }: SiteReport, namesGuests: boolean): string {
  const state = offline
    ? "it is offline now"
    : quorum === "unknown"
      ? "quorum may be lost"
      : `quorum is ${quorum}`;
  if (!guests) return `${state}; its guests could not be checked`;
  if (guests.length === 0) return `${state}; it has no guests`;
  const safe = guests.filter(({ verdict }) => survives(verdict));
  const targets = [...new Set(safe.map(({ site }) => site))].join(" or ");
  const listed = (label: string, isMeant: (fate: GuestFate) => boolean) => {
    const ids = guests.filter(isMeant).map(({ guest }) => guest);
    const more = ids.length > MOST_LISTED ? ` and ${ids.length - MOST_LISTED} more` : "";
    return ids.length === 0 || !namesGuests
      ? []
      : [`${label}: ${ids.slice(0, MOST_LISTED).join(", ")}${more}`];
  };
  return [
    state,
    `${safe.length} of ${counted(guests.length, "guest")} can start ${targets ? `at ${targets}` : "elsewhere"}`,
    ...listed(
      "without a disk or script",
      (fate) => survives(fate.verdict) && fate.adjustments.some(({ risky }) => risky),
    ),
    ...listed("router, only if you name it", ({ onlyByName }) => onlyByName === true),
    ...listed("not protected", ({ verdict }) => verdict === "unprotected"),
    ...listed("cannot start", ({ verdict }) => verdict === "blocked"),
    ...listed("not known", ({ verdict }) => verdict === "unknown"),
  ].join("; ");
}

const MOST_LISTED = 8;
