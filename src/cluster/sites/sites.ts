/**
 * A site is what loses power or internet together. The sites are stored in the cluster's settings, because a site that is
 * down cannot be probed. Detection only proposes them, and the owner can correct them. A node without a site is
 * unknown: it is neither at the site of another node, nor elsewhere.
 */

import type { Reader } from "../../host/host.ts";
import { parseCorosyncConf, parseSections, qdeviceAddress, sectionAt } from "../../pve/corosync/conf.ts";
import { MASTER_CONF } from "../../pve/corosync/files.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { primaryOf } from "../../pve/quorum.ts";
import { SETTINGS_STATE } from "../../state/records/settings.ts";
import { QDEVICE_SITE, SITE } from "../../state/settings/keys.ts";
import { forNode, parseSettings, type Settings } from "../../state/settings/settings.ts";

export interface Site {
  /** It is in lower case. */
  readonly name: string;
  /** In the order of their IDs. There is at least one. */
  readonly nodes: readonly string[];
  /** The votes of its nodes, and those of the QDevice if it is here. */
  readonly votes: number;
  readonly hasQdevice: boolean;
}

export interface Sites {
  /** The sites that have nodes, in the order of their first node. */
  readonly all: readonly Site[];
  /** The nodes whose site is not known. */
  readonly unknown: readonly string[];
  /** Its `site` is undefined if that is not known, and is not in `all` if no node is there. */
  readonly qdevice:
    | { readonly address: string; readonly votes: number; readonly site: string | undefined }
    | undefined;
  /** The votes of each node, by name. */
  readonly votes: ReadonlyMap<string, number>;
  /** Whether corosync is configured so that half of the votes may have quorum. */
  readonly breaksTies: boolean;
  /** The votes of all nodes and of the QDevice. */
  readonly totalVotes: number;
}

/** `conf` is the text of corosync.conf. If the settings are damaged, every site is unknown. */
export function sitesOf(settings: Settings, conf: string): Sites {
  const nodes = (parseCorosyncConf(conf)?.nodes ?? []).toSorted((a, b) => a.id - b.id);
  const address = qdeviceAddress(conf);
  const quorum = sectionAt(parseSections(conf), "quorum");
  // Only the algorithm lms may leave out the votes.
  const votes = Number(sectionAt(quorum, "device")?.keys.get("votes") ?? nodes.length - 1);
  const qdevice = address === undefined ? undefined : { address, votes, site: settings.peek(QDEVICE_SITE) };
  const groups = Map.groupBy(nodes, ({ name }) => siteOf(settings, name));
  const votesOf = (some: typeof nodes, hasQdevice: boolean) =>
    some.reduce((sum, node) => sum + node.votes, hasQdevice ? votes : 0);
  return {
    all: [...groups].flatMap(([name, own]) => {
      if (name === undefined) return [];
      const hasQdevice = qdevice?.site === name;
      return [{ name, nodes: own.map((node) => node.name), votes: votesOf(own, hasQdevice), hasQdevice }];
    }),
    unknown: (groups.get(undefined) ?? []).map(({ name }) => name),
    qdevice,
    votes: new Map(nodes.map((node) => [node.name, node.votes])),
    breaksTies: ["two_node", "auto_tie_breaker"].some((key) => quorum?.keys.get(key) === "1"),
    totalVotes: votesOf(nodes, qdevice !== undefined),
  };
}

/** Reads two files, and starts no program. Throws if /etc/pve is not mounted. */
export async function readSites(here: Reader): Promise<Sites> {
  const [settings, conf] = await Promise.all([
    readPveFile(here, SETTINGS_STATE.path),
    readPveFile(here, MASTER_CONF),
  ]);
  return sitesOf(parseSettings(settings), conf ?? "");
}

/** Returns the name of a node's site, or undefined if it is not known. */
export function siteOf(settings: Settings, node: string): string | undefined {
  return settings.peek(forNode(SITE, node));
}

/** Returns undefined if the site of either node is not known. */
export function isSameSite(settings: Settings, one: string, other: string): boolean | undefined {
  if (one === other) return true;
  const [a, b] = [siteOf(settings, one), siteOf(settings, other)];
  return a === undefined || b === undefined ? undefined : a === b;
}

/** Returns the site of a node, or undefined if it is not known. */
export function siteWith({ all }: Sites, node: string): Site | undefined {
  return all.find(({ nodes }) => nodes.includes(node));
}

/** The node of the primary site, if the cluster has one. */
export function primaryNode({ votes, qdevice }: Sites): string | undefined {
  return primaryOf(
    [...votes].map(([name, count]) => ({ name, votes: count })),
    qdevice !== undefined,
  )?.name;
}
