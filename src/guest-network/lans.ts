/** Discovers the LANs of all sites. It only reads and sends ARP requests, so it can run before the plan and in a dry run. */

import { isIPv4 } from "node:net";
import type { Cluster } from "../cluster/cluster.ts";
import { readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { UserError } from "../errors.ts";
import type { Reader } from "../host/host.ts";
import { concurrently } from "../host/run.ts";
import { networkOf } from "../ip.ts";
import { addressOf } from "../pve/nodes.ts";
import type { Vnet } from "../pve/vnets.ts";
import type { Lan, NetworkTable } from "../state/records/network.ts";
import { isSameSegment, readDefaultRoutes, readDevices, type Segment, segmentName } from "./learn/devices.ts";
import { deviceWith, readNatRules } from "./learn/nat.ts";
import { type Guest, plugsOf } from "./learn/plugs.ts";
import { recordLans } from "./learn/record.ts";
import {
  type Candidate,
  candidatesOf,
  type GivenLan,
  isRecordedIn,
  lanOption,
  type Obstacle,
} from "./learn/segments.ts";
import { isHostOf, partsOf } from "./learn/subnet.ts";
import { type Member, survey } from "./learn/survey.ts";

/** A bridge or a VLAN that is in use, and could not be recorded as it is now. */
interface Skipped extends Obstacle {
  readonly node: string;
  /** Such as "vmbr0" or "vmbr0.20". */
  readonly name: string;
  readonly guests: readonly string[];
  /** Those of the cards on it. */
  readonly macs: readonly string[];
}

export interface Discovery {
  readonly lans: Lan[];
  readonly skipped: readonly Skipped[];
  /** These nodes keep the entries that they had. */
  readonly unreached: readonly string[];
  /** The cards whose bridge now leads to another LAN, as after their node was carried to another site. */
  readonly carried?: readonly { readonly mac: string; readonly from: number; readonly to: Lan }[];
}

/** Parses "pve1:vmbr0.20=192.168.20.1/24", in which the address is the gateway's. Throws E_USAGE. */
export function parseGivenLan(text: string): GivenLan {
  const [, node = "", bridge = "", tag, gateway = "", bits] =
    /^([a-zA-Z\d.-]+|[\da-fA-F]{1,4}:[\da-fA-F:]*:[\da-fA-F]{1,4}):([a-zA-Z][\w-]{0,14})(?:\.(\d{1,4}))?=([\d.]+)\/(\d\d?)$/.exec(
      text,
    ) ?? [];
  const vlan = tag === undefined ? undefined : Number(tag);
  const invalid = (likely: string) =>
    new UserError("E_USAGE", `"${text}" does not describe a LAN`, {
      likely,
      fix: "write NODE:BRIDGE[.VLAN]=GATEWAY/BITS, such as --lan pve1:vmbr0.20=192.168.20.1/24",
    });
  if (!isIPv4(gateway)) throw invalid("a part is missing or mistyped");
  if (vlan !== undefined && (vlan < 1 || vlan > 4094)) throw invalid("a VLAN tag is between 1 and 4094");
  if (Number(bits) < 16 || Number(bits) > 30) throw invalid("the prefix length must be between 16 and 30");
  const subnet = networkOf(gateway, Number(bits));
  if (!isHostOf(subnet, gateway)) throw invalid(`${gateway} is not the address of a router in ${subnet}`);
  return { node, bridge, vlan, subnet, gateway };
}

/** Takes about 3 s. Throws E_NO_SUCH_NODE, E_COMMAND_FAILED or E_NETWORK. */
export async function discoverLans(
  cluster: Cluster,
  known: NetworkTable | undefined,
  given: readonly GivenLan[],
): Promise<Discovery> {
  const [config, { members }, { vnets }] = await Promise.all([
    cluster.config(),
    cluster.status(),
    readClusterFacts(cluster.here),
  ]);
  for (const { node } of given) addressOf(config, node);
  const reached = await cluster.tryNodes(members.flatMap(({ name, online }) => (online ? name : [])));
  const nodes = await concurrently(members, async ({ name }) => {
    const login = reached.get(name);
    return {
      name,
      host: login?.kind === "host" ? login.host : undefined,
      guests: await cluster.guests.list(name),
    };
  });
  return discoverOn(nodes, known, given, vnets);
}

interface ClusterMember {
  readonly name: string;
  /** Undefined if it cannot be reached. */
  readonly host: Reader | undefined;
  readonly guests: readonly Guest[];
}

/** `discoverLans` for nodes that have already been reached. */
export async function discoverOn(
  members: readonly ClusterMember[],
  known: NetworkTable | undefined,
  given: readonly GivenLan[],
  vnets: readonly Vnet[],
): Promise<Discovery> {
  const before = known ?? { lans: [], cards: [] };
  const reached = members.flatMap(({ host, ...member }) => (host ? { ...member, host } : []));
  const unreached = members.flatMap(({ name, host }) => (host ? [] : name));
  const facts = await concurrently(reached, async ({ name, host, guests }) => {
    const [devices, routes, natRules] = await Promise.all([
      readDevices(host),
      readDefaultRoutes(host),
      readNatRules(host),
    ]);
    return { name, devices, routes, natRules, plugs: guests.flatMap(plugsOf) };
  });
  const tagged = [...facts.flatMap(({ plugs }) => plugs), ...given, ...before.lans];
  const vlans = [...new Set(tagged.flatMap(({ vlan }) => vlan ?? []))].toSorted((one, other) => one - other);
  const candidates = facts.flatMap((node) => candidatesOf(node, { known: before.lans, given, vnets, vlans }));
  const groups = await survey(new Map(reached.map(({ name, host }) => [name, host])), candidates);

  const missing = candidates.filter((one) => !groups.flat().some(({ candidate }) => candidate === one));
  // A router that is off says nothing about its LAN.
  const isUnknown = (node: string, segment: Segment) =>
    unreached.includes(node) ||
    missing.some((one) => one.node.name === node && isSameSegment(one, segment) && !one.obstacle);
  const isChosen = ({ node, ...segment }: Candidate) =>
    given.some((one) => one.node === node.name && isSameSegment(one, segment)) ||
    before.lans.some((lan) => isRecordedIn(lan, node.name, segment));
  const repeated = groups.filter((group) =>
    group.every((one) => isRepeated(one, groups) && !isChosen(one.candidate)),
  );
  const { lans, leftOut } = recordLans(
    groups.filter((group) => !repeated.includes(group)),
    before,
    isUnknown,
  );
  for (const one of repeated.flat()) leftOut.set(one.candidate, repeatedBridge(one));
  for (const one of missing) leftOut.set(one, one.obstacle ?? silentGateway(one, lans));
  const skipped = candidates.flatMap((one) => {
    const obstacle = one.matters && leftOut.get(one);
    const macs = one.node.plugs.flatMap((plug) => (isSameSegment(plug, one) ? plug.mac : []));
    return obstacle
      ? { node: one.node.name, name: segmentName(one), guests: one.guests, macs, ...obstacle }
      : [];
  });
  const untried = given
    .filter(({ node }) => unreached.includes(node))
    .map((one) => ({
      node: one.node,
      name: segmentName(one),
      guests: [],
      macs: [],
      why: `${one.node} cannot be reached`,
      fix: "run the same command again when it is online",
    }));
  const carried = facts.flatMap(({ name, plugs }) =>
    plugs.flatMap((plug) => {
      const [from, to] = [before.lans, lans].map((all) => all.find((lan) => isRecordedIn(lan, name, plug)));
      return from && to && from.id !== to.id ? { mac: plug.mac, from: from.id, to } : [];
    }),
  );
  return { lans, skipped: [...skipped, ...untried], unreached, ...(carried.length > 0 && { carried }) };
}

/**
 * Whether a neighbour of the node has the same NAT bridge. HA and the web interface can move guests between such nodes,
 * which would end if each bridge became a LAN of its own.
 */
function isRepeated({ candidate, gateway }: Member, groups: readonly (readonly Member[])[]): boolean {
  const lans = groups.map((group) => group.map((one) => one.candidate.node));
  const neighbours = new Set(lans.filter((nodes) => nodes.includes(candidate.node)).flat());
  const gateways = [...neighbours].filter(({ devices }) => deviceWith(devices, candidate, gateway));
  return gateways.length > 1 && gateways.includes(candidate.node);
}

function repeatedBridge({ candidate, subnet, gateway }: Member): Obstacle {
  const option = lanOption(candidate.node.name, candidate, `${gateway}/${partsOf(subnet).bits}`);
  return {
    why: "another node of its site has the same NAT bridge, and HA or the web interface may move guests between the two",
    fix: `if you move these guests only with tailmox: ${option}`,
  };
}

/** Notes the bridges that these nodes leave out, so that later advice can name the remedy. */
export function withLeftOut(
  { leftOut: before = [], ...table }: NetworkTable,
  { skipped }: Discovery,
  isSurveyed: (node: string) => boolean,
): NetworkTable {
  const found = skipped.flatMap(({ node, name, fix, macs }) =>
    isSurveyed(node) && macs.length > 0 ? { node, name, fix, macs: [...macs] } : [],
  );
  const leftOut = [...before.filter(({ node }) => !isSurveyed(node)), ...found];
  return leftOut.length > 0 ? { ...table, leftOut } : table;
}

function silentGateway(candidate: Candidate, lans: readonly Lan[]): Obstacle {
  const { node, guesses } = candidate;
  const isKept = lans.some((lan) => isRecordedIn(lan, node.name, candidate));
  const gateways = [...new Set(guesses.map(({ gateway }) => gateway))].join(" or ");
  return {
    why: `no gateway responds at ${gateways}${isKept ? ", so the old entry stays" : ""}`,
    fix: `start the router and run tailmox network enable again, or name another one: ${lanOption(node.name, candidate)}`,
  };
}

/**
 * The table with the discovered LANs. The cards of a LAN that has merged into another one follow it, and those of a LAN
 * that has ceased to exist are learned again. A guest that has travelled with its node is at home in the new LAN.
 */
export function withLans(
  table: NetworkTable,
  discovered: Lan[],
  carried: Discovery["carried"] = [],
): NetworkTable {
  const gone = table.lans.filter(({ id }) => !discovered.some((lan) => lan.id === id));
  // A guest may have left its site since the discovery.
  const needed = gone.filter(({ id }) => table.cards.some(({ lan, offsite }) => lan === id && offsite));
  const lans = [...discovered, ...needed];
  const cards = table.cards.flatMap((card) => {
    const home = lans.find(({ id }) => id === card.lan);
    const to = carried.find(({ mac, from }) => mac === card.mac && from === card.lan)?.to;
    if (home && to && !card.offsite) return to.subnet === home.subnet ? { ...card, lan: to.id } : [];
    if (home) return card;
    const old = gone.find(({ id }) => id === card.lan);
    const merged = lans.find(
      (lan) =>
        lan.subnet === old?.subnet &&
        lan.vlan === old.vlan &&
        Object.entries(old.bridges).some(([node, bridge]) => lan.bridges[node] === bridge),
    );
    return merged ? { ...card, lan: merged.id } : [];
  });
  return { ...table, lans, cards };
}
