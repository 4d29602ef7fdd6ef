import { z } from "zod";
import { parseJson } from "../../host/json.ts";
import {
  editSections,
  isSameSection,
  listOf,
  parseSections,
  putSections,
  type Section,
  setting,
  withSetting,
} from "../../pve/files/section-file.ts";
import { named, type PlanLines } from "./format.ts";
import { addSections, idsOf } from "./sections.ts";

interface MergedNetworks extends Omit<PlanLines, "renamed"> {
  /** The new texts of the cluster's files, by path. */
  readonly files: ReadonlyMap<string, string>;
}

/** Returns the text of a file below /etc/pve, or "" if there is none. */
type TextOf = (path: string) => string;

interface Joiner {
  readonly node: string;
  /** Replaces the renamed names in a firewall file of the host. */
  readonly withNames: (rules: string) => string;
}

/** The files that zones depend on, with the noun for their entries. Both sides may have identical entries. */
const NEEDED = {
  "sdn/controllers.cfg": "network controller",
  "sdn/ipams.cfg": "IPAM",
  "sdn/dns.cfg": "DNS server",
  "sdn/fabrics.cfg": "network fabric",
  "sdn/prefix-lists.cfg": "prefix list",
  "sdn/route-maps.cfg": "route map",
} as const;

/**
 * Imports the host's virtual networks and what they depend on, in zones that are restricted to that node. If the
 * cluster has a different zone of the same name, that zone's networks are not imported.
 */
export function mergeNetworks(own: TextOf, cluster: TextOf, { node, withNames }: Joiner): MergedNetworks {
  const files = new Map<string, string>();
  const add = (path: string, what: string, from: string, how = {}) => {
    const merged = addSections(from, cluster(path), { what, ...how });
    if (merged.added.length > 0) files.set(path, merged.text);
    return merged;
  };
  const needed = Object.entries(NEEDED).map(([path, what]) => add(path, what, own(path)));
  const zones = add("sdn/zones.cfg", "network zone", own("sdn/zones.cfg"), {
    change: (zone: Section) => withSetting(zone, "nodes", node),
    isSame: (one: Section, other: Section) =>
      isSameSection(withSetting(one, "nodes", undefined), withSetting(other, "nodes", undefined)),
  });
  const shared = widened(zones.text, own("sdn/zones.cfg"), { node, others: zones.others });
  if (shared !== cluster("sdn/zones.cfg")) files.set("sdn/zones.cfg", shared);

  const inZones = parseSections(own("sdn/vnets.cfg"));
  const inOtherZones = inZones.filter((network) => zones.others.includes(setting(network, "zone") ?? ""));
  const networks = add("sdn/vnets.cfg", "virtual network", without(own("sdn/vnets.cfg"), inOtherZones));
  const gone = [...idsOf(inOtherZones), ...networks.others];
  const subnets = parseSections(own("sdn/subnets.cfg"));
  const skippedSubnets = subnets.filter((subnet) => gone.includes(setting(subnet, "vnet") ?? ""));
  const addedSubnets = add("sdn/subnets.cfg", "subnet", without(own("sdn/subnets.cfg"), skippedSubnets));
  for (const id of networks.added) {
    const path = `sdn/firewall/${id}.fw`;
    if (own(path) !== "" && cluster(path) === "") files.set(path, withNames(own(path)));
  }
  for (const [path, key, isWanted] of [
    ["sdn/pve-ipam-state.json", "zones", (zone: string) => zones.added.includes(zone)],
    ["sdn/mac-cache.json", "macs", () => zones.added.length > 0],
  ] as const) {
    const leases = addEntries(own(path), cluster(path), key, isWanted);
    if (leases !== undefined) files.set(path, leases);
  }
  const all = [...needed, zones, networks, addedSubnets];
  return {
    files,
    comes: all.flatMap(({ comes }) => comes),
    holds: files.size > 0 ? ["the virtual networks stay pending until you apply them (Datacenter, SDN)"] : [],
    left: [
      ...all.flatMap(({ left }) => left),
      ...named("virtual network", idsOf(inOtherZones)).map((label) => `${label}, whose zone is not imported`),
    ],
  };
}

/** Adds the host to the node list of each zone that is identical on both sides. */
function widened(
  text: string,
  own: string,
  { node, others }: { readonly node: string; readonly others: readonly string[] },
): string {
  const mine = idsOf(parseSections(own)).filter((id) => !others.includes(id));
  const wider = parseSections(text).flatMap((zone) => {
    const nodes = listOf(setting(zone, "nodes"));
    if (!mine.includes(zone.id) || nodes.length === 0 || nodes.includes(node)) return [];
    return [withSetting(zone, "nodes", [...nodes, node].join(","))];
  });
  return wider.length > 0 ? putSections(text, wider) : text;
}

function without(text: string, sections: readonly Section[]): string {
  const ids = idsOf(sections);
  return ids.length === 0 ? text : editSections(text, ({ id }) => (ids.includes(id) ? undefined : {}));
}

/** Adds the host's address assignments below `key`. Returns undefined if there is nothing to add. */
function addEntries(
  own: string,
  cluster: string,
  key: string,
  isWanted: (name: string) => boolean,
): string | undefined {
  const read = (text: string) => stateJson.safeParse(parseJson(text === "" ? "{}" : text)).data;
  const [mine, theirs] = [read(own), read(cluster)];
  const there = theirs?.[key] ?? {};
  const more = Object.entries(mine?.[key] ?? {}).filter(([name]) => isWanted(name) && !(name in there));
  if (!theirs || more.length === 0) return undefined;
  return JSON.stringify({ ...theirs, [key]: { ...there, ...Object.fromEntries(more) } });
}

const stateJson = z.record(z.string(), z.record(z.string(), z.unknown()));
