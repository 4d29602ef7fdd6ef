/** The host's own rules. They cannot open anything that a rule of its firewall closes. */

import { TUNNEL_PORT } from "../../state/records/network.ts";
import type { Layout } from "../layout.ts";
import { isLoopback, type Site } from "./facts.ts";
import { markingChains } from "./forward-policy.ts";
import { CLOSED, guestsOn } from "./gateway-rules.ts";
import {
  gatewayNames,
  INNER_RANGE,
  INNER_RESOLVER,
  innerAddress,
  innerSubnet,
  TAILNET_DEVICE,
} from "./names.ts";
import { chain, forAny, hooked, IS_DNS, type Lines, quoted, table } from "./nft.ts";
import { crossingsOf, handOver } from "./other-cards.ts";

const [FILTER, INGRESS, ARP] = ["inet tailmox_guests", "netdev tailmox_guests", "arp tailmox_guests"];
export const HOST_TABLES = [FILTER, INGRESS, ARP];

const TAILNET = quoted(TAILNET_DEVICE);

/** Proxmox puts such a bridge before each card with a firewall. It has no address, but it leads to the host as well. */
const FIREWALL_BRIDGES = '"fwbr*"';

export interface HostFacts {
  readonly site: Site;
  /** The LANs that have an isolated bridge. */
  readonly bridges: readonly number[];
  /** It is set if forwarding is on only for the guests. */
  readonly notRouter?: {
    /** The devices that forwarded packets before. */
    readonly except: Lines;
    /** The MAC address of each device that has one. */
    readonly macs: ReadonlyMap<string, string | undefined>;
  };
}

/** The offsite guests that run on this node. */
export function localGuests({ remote, self }: Layout): { address: string; id: number }[] {
  return remote.flatMap((one) => guestsOn(self, one).map(({ address }) => ({ address, id: one.lan.id })));
}

export function hostRules(layout: Layout, facts: HostFacts): Lines {
  const { site } = facts;
  const gateways = layout.remote.filter(({ guests }) => guests.length > 0).map(({ lan }) => lan.id);
  const uplinkOf = (id: number) => quoted(gatewayNames(id).uplink);
  const uplinks = gateways.map(uplinkOf);
  const bridges = facts.bridges.map((id) => quoted(gatewayNames(id).bridge));
  const guestSide = bridges.length === 0 ? [] : [...bridges, FIREWALL_BRIDGES];
  const isQuery = `ct status dnat ct original ip daddr ${INNER_RESOLVER}`;
  return [
    ...table(
      FILTER,
      translation(layout, site, uplinks),
      hooked("input", "filter hook input priority -5", [
        ...forAny(uplinks, (set) => [`iifname ${set} ${isQuery} accept`, `iifname ${set} drop`]),
        ...guestSide.map((device) => `iifname ${device} drop`),
        ...forAny(
          layout.nodes,
          (set) => `udp dport ${TUNNEL_PORT} iifname ${TAILNET} ip saddr ${set} accept`,
        ),
        `udp dport ${TUNNEL_PORT} drop`,
      ]),
      // Without Tailscale's routes, the tunnel's packets would take the default route, unencrypted.
      hooked(
        "output",
        "filter hook output priority -5",
        forAny(layout.nodes, (set) => `udp dport ${TUNNEL_PORT} ip daddr ${set} oifname != ${TAILNET} drop`),
      ),
      // With bridge-nf-call-iptables, bridged packets pass here too, with their bridge as both devices.
      hooked("forward", "filter hook forward priority -5", [
        ...guestSide.map((device) => `iifname ${device} oifname != ${device} drop`),
        ...gateways.map((id) => `iifname ${uplinkOf(id)} ip saddr ${innerSubnet(id)} goto from_guest`),
        ...forAny(uplinks, (set) => [`iifname ${set} ct state related accept`, `iifname ${set} drop`]),
        ...forAny(uplinks, (set) => `oifname ${set} goto to_guest`),
        ...(layout.forwarded ?? []).flatMap(({ address, bridge }) => [
          `iifname ${TAILNET} oifname ${quoted(bridge)} ip daddr ${address} accept`,
          `oifname ${TAILNET} ct direction reply ct original ip daddr ${address} accept`,
        ]),
        ...notRouting(facts),
      ]),
      markingChains(layout),
      chain("from_guest", [
        "ct state invalid drop",
        "ct direction reply accept",
        `${isQuery} accept`,
        ...[...CLOSED, ...site.networks, ...(layout.closed ?? [])].map(
          (network) => `ip daddr ${network} reject with icmp type admin-prohibited`,
        ),
        ...forAny(site.uplinks.map(quoted), (set) => `oifname ${set} accept`),
        "reject with icmpx type admin-prohibited",
      ]),
      chain("to_guest", [
        "ct state established,related accept",
        `iifname ${TAILNET} ct status dnat accept`,
        "drop",
      ]),
    ),
    // A gateway sends to a MAC address that the host does not have, so nothing from it is accepted without this table.
    ...table(
      INGRESS,
      ...gateways.map((id) =>
        hooked(gatewayNames(id).uplink, `filter hook ingress device ${uplinkOf(id)} priority 0`, [
          "meta pkttype set host",
        ]),
      ),
      handOver(crossingsOf(layout)),
    ),
    // The host would answer for its own address, which may be that of a neighbour at the guest's home.
    ...table(
      ARP,
      hooked(
        "input",
        "filter hook input priority 0",
        guestSide.map((device) => `iifname ${device} drop`),
      ),
    ),
  ];
}

/** The chains come before those of iptables. A node that needs none does not track connections because of tailmox. */
function translation(layout: Layout, { resolver }: Site, uplinks: Lines): Lines {
  const guests = localGuests(layout);
  const { forwarded = [] } = layout;
  if (guests.length === 0 && forwarded.length === 0) return [];
  return [
    ...hooked("destinations", "nat hook prerouting priority -105", [
      ...guests.map(
        ({ address, id }) => `iifname ${TAILNET} ip daddr ${address} dnat ip to ${innerAddress(id, address)}`,
      ),
      ...forAny(
        uplinks,
        (set) => `iifname ${set} ip daddr ${INNER_RESOLVER} ${IS_DNS} dnat ip to ${resolver}`,
      ),
    ]),
    ...hooked("sources", "nat hook postrouting priority 95", [
      ...forAny(uplinks, (set) => [
        // This keeps the address. Tailscale would replace it with one of the host's, which the guest's subnet may contain.
        `oifname ${set} snat ip to ip saddr`,
        `iifname ${set} ip saddr ${INNER_RANGE} masquerade`,
      ]),
      ...forwarded.map(
        ({ address, bridge }) =>
          `iifname ${TAILNET} oifname ${quoted(bridge)} ip daddr ${address} masquerade`,
      ),
    ]),
    // A resolver on loopback usually answers only clients on loopback.
    ...hooked(
      "local_sources",
      "nat hook input priority 95",
      forAny(isLoopback(resolver) ? uplinks : [], (set) => `iifname ${set} snat ip to 127.0.0.1`),
    ),
  ];
}

/** Drops what the host would route for anybody else. A routed frame, unlike a bridged one, has the host's MAC address. */
function notRouting({ site, notRouter }: HostFacts): Lines {
  if (!notRouter) return [];
  return [
    "meta nfproto ipv6 accept",
    ...forAny(notRouter.except.map(quoted), (set) => `iifname ${set} accept`),
    ...site.routed.flatMap((device) => {
      const mac = notRouter.macs.get(device) ?? "";
      const isEthernet = /^[\da-f]{2}(?::[\da-f]{2}){5}$/.test(mac);
      return [
        `oifname ${quoted(device)} iifname != ${quoted(device)} drop`,
        `iifname ${quoted(device)} ${isEthernet ? `ether daddr ${mac} ` : ""}drop`,
      ];
    }),
  ];
}
