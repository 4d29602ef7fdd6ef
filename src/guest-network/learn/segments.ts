/** Decides for each bridge and VLAN of a node which subnets and gateways it may have, or why it cannot be a LAN. */

import { inTailnetRange, isPrivate, networkOf } from "../../ip.ts";
import type { Vnet } from "../../pve/vnets.ts";
import type { Lan } from "../../state/records/network.ts";
import {
  addressesOn,
  type Device,
  isSameSegment,
  ownDevicesOf,
  type Segment,
  segmentName,
  uplinksOf,
} from "./devices.ts";
import { deviceWith, natAddresses } from "./nat.ts";
import type { Plug } from "./plugs.ts";
import { isHostOf, partsOf } from "./subnet.ts";

export interface NodeFacts {
  readonly name: string;
  readonly devices: readonly Device[];
  readonly routes: readonly { readonly dev?: string | undefined; readonly gateway?: string | undefined }[];
  readonly plugs: readonly Plug[];
  readonly natRules: readonly string[];
}

/** What a segment may be. It counts only once the gateway has answered there. */
export interface Guess {
  readonly subnet: string;
  readonly gateway: string;
}

/** What the user says about a segment with `--lan`. */
export interface GivenLan extends Segment, Guess {
  readonly node: string;
}

export interface Obstacle {
  readonly why: string;
  readonly fix: string;
}

export interface Candidate extends Segment {
  readonly node: NodeFacts;
  readonly guests: readonly string[];
  /** Whether the user wants to know if it is left out. */
  readonly matters: boolean;
  /** The best comes first. */
  readonly guesses: readonly Guess[];
  /** Why it has no guesses. */
  readonly obstacle: Obstacle | undefined;
  /** Nothing may be sent on it, not even to find out whether it is another node's LAN. */
  readonly isUnfit: boolean;
}

interface Sources {
  readonly known: readonly Lan[];
  readonly given: readonly GivenLan[];
  readonly vnets: readonly Vnet[];
  /** The tags that any node uses. A node may be connected to a VLAN in which it has no guest yet. */
  readonly vlans: readonly number[];
}

export function candidatesOf(node: NodeFacts, sources: Sources): Candidate[] {
  const given = sources.given.filter((one) => one.node === node.name);
  const names = node.devices.flatMap(({ name, kind }) =>
    kind === "bridge" || kind === "openvswitch" ? name : [],
  );
  // Proxmox makes vmbr0v20 for the tag 20 on vmbr0.
  const bridges = names.filter((name) => !names.includes(/^(.+)v\d+$/.exec(name)?.[1] ?? ""));
  const vnetOf = (bridge: string) => sources.vnets.find(({ id }) => id === bridge);
  const tagsOn = (bridge: string) => (vnetOf(bridge)?.isVlanAware === false ? [] : sources.vlans);
  const all = [
    ...bridges
      // A QinQ zone has a bridge of its own, which must not be recorded in place of its VNets.
      .filter((bridge) => !sources.vnets.some(({ zone }) => bridge === `z_${zone}`))
      .flatMap((bridge) => [undefined, ...tagsOn(bridge)].map((vlan) => ({ bridge, vlan }))),
    ...node.plugs,
    ...given,
  ].filter(({ bridge }) => !/^(?:fwbr|tmx)\d/.test(bridge));
  const segments = all.filter((one, index) => all.findIndex((other) => isSameSegment(one, other)) === index);
  return segments.map(({ bridge, vlan }) => {
    const segment = { bridge, vlan };
    const plugs = node.plugs.filter((plug) => isSameSegment(plug, segment));
    const told = given.findLast((one) => isSameSegment(one, segment));
    const unfit = unfitBridge(node, bridge, vnetOf(bridge));
    const all = unfit ? [] : told ? [told] : guessesFor(node, segment, plugs, sources.known, vnetOf(bridge));
    const guesses = all.filter((guess) => !unfitGuess(node, segment, guess));
    const [best] = all;
    const obstacle = unfit ?? (best ? unfitGuess(node, segment, best) : nothingKnown(node, segment));
    const own = addressesOn(node.devices, { bridge, vlan: undefined });
    return {
      ...segment,
      node,
      guests: [...new Set(plugs.map(({ guest }) => guest))],
      matters: plugs.length > 0 || told !== undefined || gatewaysOn(node, segment).length > 0,
      guesses: distinct(guesses),
      obstacle: guesses.length > 0 ? undefined : obstacle,
      isUnfit: unfit !== undefined || (guesses.length === 0 && own.some(({ address }) => !isOfSite(address))),
    };
  });
}

export function distinct(guesses: readonly Guess[]): Guess[] {
  return [
    ...new Map(guesses.map(({ subnet, gateway }) => [`${subnet} ${gateway}`, { subnet, gateway }])).values(),
  ];
}

export function isRecordedIn({ bridges, vlan }: Lan, node: string, segment: Segment): boolean {
  return bridges[node] === segment.bridge && vlan === segment.vlan;
}

/** The option with which the user describes a segment. */
export function lanOption(node: string, segment: Segment, gateway = "GATEWAY/BITS"): string {
  return `tailmox network enable --lan ${node}:${segmentName(segment)}=${gateway}`;
}

function gatewaysOn({ devices, routes }: NodeFacts, segment: Segment): string[] {
  const names = ownDevicesOf(devices, segment).map(({ name }) => name);
  return routes.flatMap(({ dev = "", gateway }) => (names.includes(dev) && gateway) || []);
}

function guessesFor(
  node: NodeFacts,
  segment: Segment,
  plugs: readonly Plug[],
  known: readonly Lan[],
  vnet: Vnet | undefined,
): Guess[] {
  const subnets = addressesOn(node.devices, segment).map(({ address, bits }) => networkOf(address, bits));
  const ownSubnet = (gateway: string) => subnets.find((subnet) => isHostOf(subnet, gateway));
  const recorded = known.filter((lan) => isRecordedIn(lan, node.name, segment));
  const routed = gatewaysOn(node, segment).flatMap((gateway) => {
    const subnet = ownSubnet(gateway) ?? subnets[0];
    return subnet === undefined ? [] : { subnet, gateway };
  });
  const configured = plugs.flatMap(({ configured, gateway }) =>
    configured && gateway
      ? { subnet: ownSubnet(gateway) ?? networkOf(configured.address, configured.bits), gateway }
      : [],
  );
  // A recorded subnet in which the node has no address was the user's choice, and must survive a run without the option.
  const chosen = recorded.filter(({ gateway }) => ownSubnet(gateway) === undefined);
  const translated = natAddresses(node.devices, node.natRules, segment).map(({ address, bits }) => ({
    subnet: networkOf(address, bits),
    gateway: address,
  }));
  const declared = segment.vlan === undefined ? (vnet?.subnets ?? []) : [];
  // The node needs no answer from itself, so it would replace a recorded router that is merely off.
  const replacesRouter = ({ subnet, gateway }: Guess) =>
    deviceWith(node.devices, segment, gateway) && recorded.some((lan) => lan.subnet === subnet);
  const ofGuests = plugs.length > 0 ? [...configured, ...declared, ...translated] : [];
  return [...chosen, ...routed, ...recorded, ...ofGuests.filter((guess) => !replacesRouter(guess))];
}

const USE_BRIDGE =
  "connect the guests to a Linux bridge that leads to a LAN or to the node's own NAT, then run tailmox network enable";
const USE_NAT =
  "give the guests private addresses on a NAT bridge without a port, then run tailmox network enable";

function unfitBridge(
  { name, devices }: NodeFacts,
  bridge: string,
  vnet: Vnet | undefined,
): Obstacle | undefined {
  if (vnet?.extent === "tunnels")
    return {
      why: "it is an SDN VNet with tunnels of its own, so its guests stay on it at every site",
      fix: `nothing, if the tunnels of the zone ${vnet.zone} reach the other sites; otherwise ${USE_BRIDGE}`,
    };
  if (vnet?.isolatesPorts)
    return {
      why: "it is an SDN VNet that isolates its guests from each other, which tailmox cannot do at another site",
      fix: `if the guests may reach each other, turn off "Isolate Ports" for ${bridge} and apply the SDN configuration, then run tailmox network enable`,
    };
  const device = devices.find((one) => one.name === bridge);
  if (!device) return { why: `${name} has no such bridge`, fix: USE_BRIDGE };
  if (device.kind === "openvswitch") return { why: "Open vSwitch is not supported", fix: USE_BRIDGE };
  if (device.kind !== "bridge") return { why: "it is not a bridge", fix: USE_BRIDGE };
  if (!/^[a-zA-Z][\w.-]{0,14}$/.test(bridge))
    return { why: "its name has unusual characters", fix: USE_BRIDGE };
  const tunnel = uplinksOf(devices, bridge).find(({ kind = "" }) =>
    /^(?:vxlan|geneve|(?:ip6)?gretap)$/.test(kind),
  );
  if (!tunnel) return undefined;
  return {
    why: `the tunnel ${tunnel.name} extends it beyond its site`,
    fix: `replace ${bridge} with a VNet of an SDN VXLAN zone, or ${USE_BRIDGE}`,
  };
}

function isOfSite(address: string): boolean {
  return isPrivate(address) && !inTailnetRange(address) && !address.startsWith("127.");
}

function unfitGuess(node: NodeFacts, segment: Segment, { subnet, gateway }: Guess): Obstacle | undefined {
  const { name, devices, plugs } = node;
  const { first, bits } = partsOf(subnet);
  if (!isOfSite(first) || bits > 30 || !isHostOf(subnet, gateway))
    return {
      why: `${subnet} with the gateway ${gateway} is a public or a provider's network, whose addresses cannot move`,
      fix: plugs.some((plug) => isSameSegment(plug, segment))
        ? USE_NAT
        : `nothing, if this is a rented server: ${name} can still run the guests of other sites`,
    };
  if (bits < 16)
    return {
      why: `${subnet} is larger than /16`,
      fix: `name the part of ${subnet} that has the gateway and the guests: ${lanOption(name, segment)}`,
    };
  if (!devices.some(({ addresses }) => addresses.some(({ address }) => address === gateway)))
    return undefined;
  // On the node's uplink, a provider would see the proxy's MAC addresses, and may block the server for that.
  if (deviceWith(devices, segment, gateway) && gatewaysOn(node, segment).length === 0) return undefined;
  return {
    why: `its gateway ${gateway} is ${name} itself, but it is not a separate NAT bridge`,
    fix: USE_NAT,
  };
}

function nothingKnown({ name, devices }: NodeFacts, segment: Segment): Obstacle {
  const own = ownDevicesOf(devices, segment);
  const hasIpv4 = own.some(({ addresses }) => addresses.length > 0);
  const fix = `if ${segmentName(segment)} has an IPv4 router, name it: ${lanOption(name, segment)}`;
  const [first] = addressesOn(devices, segment).filter(
    ({ address, bits }) => isOfSite(address) && bits <= 30,
  );
  if (hasIpv4 && !first)
    return { why: `${name} has no private subnet on it, and public addresses cannot move`, fix: USE_NAT };
  if (first && uplinksOf(devices, segment.bridge).length === 0)
    return {
      why: `it is internal to ${name}, and neither a router nor a NAT rule was found for it`,
      fix: `name the guests' gateway. If that is ${name}: ${lanOption(name, segment, `${first.address}/${Math.max(16, first.bits)}`)}`,
    };
  if (!hasIpv4 && own.some(({ hasIpv6 }) => hasIpv6))
    return { why: `${name} has only IPv6 on it, and guests can keep only IPv4 addresses`, fix };
  return {
    why: `neither ${name} nor a guest's configuration names its ${hasIpv4 ? "" : "subnet and "}gateway`,
    fix,
  };
}
