/** Decides what a node has to do for the guests' addresses. Nodes that see the same cluster reach matching results. */

import { covers, parsePrefix } from "../ip.ts";
import { type Card, isOnLan, type Lan, type NetworkTable } from "../state/records/network.ts";
import type { Layout, OffsiteGuest } from "./layout.ts";

/** The cluster as one node sees it. */
export interface ClusterView {
  readonly table: NetworkTable;
  /** The node that owns each guest's configuration, by VMID. Proxmox moves it as a live migration switches over. */
  readonly owners: ReadonlyMap<string, string>;
  readonly online: ReadonlySet<string>;
  /** Without quorum, the other nodes may have moved any guest since `owners` was current. */
  readonly isQuorate: boolean;
}

/** A card with a usable address, whose guest is on a node that runs the service. */
export interface PlacedCard {
  readonly card: Card;
  readonly lan: Lan;
  readonly address: string;
  readonly owner: string;
  /** The owner's tailnet address. */
  readonly ownerAddress: string;
}

function placeCards({ table, owners }: ClusterView): PlacedCard[] {
  const nodes = new Map(Object.entries(table.nodes));
  return table.cards.flatMap((card) => {
    const { address } = card;
    const lan = table.lans.find(({ id }) => id === card.lan);
    const owner = owners.get(card.guest) ?? "";
    const ownerAddress = nodes.get(owner);
    if (!lan || address === undefined || ownerAddress === undefined || !isGuestAddress(lan, address))
      return [];
    return [{ card, lan, address, owner, ownerAddress }];
  });
}

/** A proxy for the gateway's address would cut off the whole LAN, whatever has put it into the table. */
function isGuestAddress({ subnet, gateway }: Lan, address: string): boolean {
  const network = parsePrefix(subnet);
  return (
    address !== gateway && network !== undefined && covers(network, { family: "ipv4", address, bits: 32 })
  );
}

/** A guest that HA or a manual migration has put on another site's LAN has no `offsite`, and nothing can reach it. */
function isOffsite({ card, lan, owner }: PlacedCard): boolean {
  return card.offsite !== undefined && !isOnLan(lan, owner) && !card.mappedOn?.includes(owner);
}

/** The first online node of a LAN answers for its offsite guests. */
function proxyOf(
  { table, online, isQuorate }: ClusterView,
  lan: Lan,
): [name: string, address: string] | undefined {
  return Object.entries(table.nodes)
    .filter(([name]) => isQuorate && online.has(name) && isOnLan(lan, name))
    .toSorted(([one], [other]) => (one < other ? -1 : 1))[0];
}

/** One LAN can route an address to only one guest, so the first card with it wins. */
function guestsOf(cards: readonly PlacedCard[]): OffsiteGuest[] {
  return cards
    .filter((one) => one === cards.find(({ address }) => address === one.address))
    .map(({ address, card: { guest, key, mac }, ownerAddress }) => ({
      card: { guest, key },
      address,
      mac,
      node: ownerAddress,
    }));
}

/** A guest that is still or again at home is reached like the rest of its LAN, since only the proxy has a tunnel. */
function throughProxy(view: ClusterView, placed: PlacedCard): PlacedCard {
  const proxy = isOffsite(placed) ? undefined : proxyOf(view, placed.lan);
  return proxy ? { ...placed, ownerAddress: proxy[1] } : placed;
}

function isOtherVlan(lan: Lan, other: Lan): boolean {
  return (
    other.vlan !== lan.vlan &&
    Object.entries(lan.bridges).some(([node, bridge]) => other.bridges[node] === bridge)
  );
}

/** The offsite cards for which this node is the proxy. */
export function proxiedCards(view: ClusterView, node: string): PlacedCard[] {
  return placeCards(view).filter((one) => isOffsite(one) && proxyOf(view, one.lan)?.[0] === node);
}

/** The addresses of moving or offsite guests whose packets passed through this node before, and no longer do. */
export function departedAddresses(before: ClusterView, now: ClusterView, node: string): string[] {
  const carried = (view: ClusterView) => [
    ...placeCards(view).filter(({ owner }) => owner === node),
    ...proxiedCards(view, node),
  ];
  const staying = new Set(carried(now).map(({ address }) => address));
  return carried(before).flatMap(({ card, address }) =>
    card.offsite && !staying.has(address) ? address : [],
  );
}

/**
 * Returns undefined for a node that is not in the table. `oldInstances` are the VMIDs of guests that still run on this
 * node although they have been failed over. They answer for their addresses themselves until they are stopped.
 */
export function deriveLayout(
  view: ClusterView,
  node: string,
  oldInstances: readonly string[] = [],
): Layout | undefined {
  const { lans, nodes, publicAddresses = {} } = view.table;
  const self = new Map(Object.entries(nodes)).get(node);
  if (self === undefined) return undefined;
  const marked = placeCards(view).filter(
    ({ card, owner }) => card.offsite !== undefined && !card.mappedOn?.includes(owner),
  );
  const answered = proxiedCards(view, node).filter(({ card }) => !oldInstances.includes(card.guest));
  return {
    self,
    nodes: Object.values(nodes),
    closed: Object.entries(publicAddresses).flatMap(([name, own]) => (Object.hasOwn(nodes, name) ? own : [])),
    remote: lans
      .filter((lan) => !isOnLan(lan, node))
      .map((lan) => ({
        lan,
        guests: guestsOf(marked.filter((one) => one.lan === lan).map((one) => throughProxy(view, one))),
        proxy: proxyOf(view, lan)?.[1],
        otherVlans: lans.filter((other) => isOtherVlan(lan, other)).map(({ subnet }) => subnet),
      })),
    proxied: lans.flatMap((lan) => {
      const guests = guestsOf(answered.filter((one) => one.lan === lan));
      const bridge = lan.bridges[node];
      return guests.length > 0 && bridge !== undefined ? [{ lan, bridge, guests }] : [];
    }),
  };
}

export interface Routing {
  /** The offsite cards on this node whose addresses it advertises. */
  readonly hosted: readonly PlacedCard[];
  /** The cards at home on this node whose route it may take over from an offline node. */
  readonly atHome: readonly PlacedCard[];
  /** The tailnet has one route for each address, and would send the clients of one of these guests to the other. */
  readonly duplicates: { readonly address: string; readonly guests: string[] }[];
}

/** A node needs an address on the LAN's bridge itself, which it never has for a VLAN, and seldom on a VNet. */
function canForward(lan: Lan, node: string): boolean {
  return isOnLan(lan, node) && lan.vlan === undefined && lan.nodeAddresses?.[node]?.length !== 0;
}

export function deriveRouting(view: ClusterView, node: string): Routing {
  const cards = placeCards(view);
  const offsite = Map.groupBy(cards.filter(isOffsite), ({ address }) => address);
  const duplicates = [...offsite]
    .filter(([, sharing]) => sharing.length > 1 && sharing.some(({ owner }) => owner === node))
    .map(([address, sharing]) => ({ address, guests: sharing.map(({ card }) => card.guest) }));
  const own = view.isQuorate ? cards.filter(({ owner }) => owner === node) : [];
  return {
    hosted: own.filter((one) => isOffsite(one) && offsite.get(one.address)?.length === 1),
    atHome: own.filter(({ lan, address }) => canForward(lan, node) && !offsite.has(address)),
    duplicates,
  };
}

/**
 * Whether a route that leads to the node with this tailnet address can only have been meant for this card. With equal
 * subnets another guest may have the same address, and a node advertises only for the LANs of other sites.
 */
export function isOnlyClaimant(view: ClusterView, { card, address }: PlacedCard, via: string): boolean {
  const [name = ""] = Object.entries(view.table.nodes).find(([, one]) => one === via) ?? [];
  const sharing = placeCards(view).filter((one) => one.address === address);
  const claimants = sharing.length === 1 ? sharing : sharing.filter(({ lan }) => !isOnLan(lan, name));
  return claimants.length === 1 && claimants[0]?.card === card;
}
