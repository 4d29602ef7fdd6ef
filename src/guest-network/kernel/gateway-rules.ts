/**
 * The gateway is a namespace that imitates a home LAN for the guests on an isolated bridge. It has three devices: `lan`
 * on that bridge, `far` to the other nodes, and `out` to the host, which leads to the internet and the tailnet.
 */

import { covers, parsePrefix } from "../../ip.ts";
import type { Lan } from "../../state/records/network.ts";
import type { Layout, OffsiteGuest, RemoteLan } from "../layout.ts";
import type { Site } from "./facts.ts";
import { deviceMac, gatewayNames, INNER_RESOLVER, innerAddress, innerSubnet } from "./names.ts";
import { type Blueprint, CLAMP_MSS, CLEAR_MARK, MARK, PASS_ON, through, withTunnel } from "./namespace.ts";
import { chain, forAny, hooked, IS_DNS, type Lines, table } from "./nft.ts";
import { admitCrossings, crossingsOf, onlyAnswers } from "./other-cards.ts";

const LAN_RANGES = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"];
const PRIVATE = [...LAN_RANGES, "100.64.0.0/10"];

/** Everything that is not the internet. Link-local includes the metadata services of hosting providers. */
export const CLOSED = [...PRIVATE, "0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3"];

/** DHCP offers this as the second DNS server, because the router at home may have none. It is reserved (RFC 5737). */
export const SPARE_RESOLVER = "192.0.2.53";

/** The host, as the gateway's next hop. With a next hop, the neighbour table needs no entry for each destination. */
const NEXT_HOP = "240.0.0.1";
const TO_HOST = `via ${NEXT_HOP} dev out onlink`;

/** It marks the routes that come and go, so that outdated ones can be found. */
export const GUEST_ROUTES = ["proto", "99"];

export function guestsOn(node: string, { guests }: RemoteLan): OffsiteGuest[] {
  return guests.filter((guest) => guest.node === node);
}

export function gatewayBlueprint({ id, gateway, gatewayMac }: Lan, self: string): Blueprint {
  const { namespace, port, uplink } = gatewayNames(id);
  const uplinkMac = deviceMac(id, "uplink");
  // Some clustered routers answer ARP with a multicast address, which no device can have.
  const mac = Number.parseInt(gatewayMac.slice(0, 2), 16) % 2 === 0 ? gatewayMac : uplinkMac;
  return withTunnel(id, self, {
    namespace,
    settings: ["net.ipv4.conf.all.arp_ignore=0", "net.ipv4.conf.default.arp_ignore=0"],
    // No device of the host gets an address, because tailscaled would rebind its sockets for each one.
    outside: [
      `link add ${port} address ${deviceMac(id, "port")} type veth peer name lan netns ${namespace} address ${mac}`,
      `link add ${uplink} address ${uplinkMac} type veth peer name out netns ${namespace} address ${uplinkMac}`,
    ],
    inside: [`address add ${gateway}/32 dev lan`, "link set lan up", "link set out arp off up"],
  });
}

/** The gateway answers ARP at once for every address that it routes elsewhere. */
export const GATEWAY_SETTINGS = ["net.ipv4.conf.lan.proxy_arp=1", "net.ipv4.neigh.lan.proxy_delay=0"];

/**
 * What the guests reach through their home router, whose firewall decides. Most VLANs have no guest and are not
 * recorded, so that is every private range. The other site's subnet is no exception, because the home may use it too.
 */
function behindRouter({ lan, proxy, otherVlans = [] }: RemoteLan): Lines {
  if (proxy === undefined) return [];
  return [...LAN_RANGES, ...otherVlans.filter(isPublic)].filter((network) => network !== lan.subnet);
}

/** A route for a VLAN in Tailscale's range would take the answers away from the tailnet's devices. */
function isPublic(subnet: string): boolean {
  const inner = parsePrefix(subnet);
  return !CLOSED.map(parsePrefix).some((outer) => outer && inner && covers(outer, inner));
}

/** The `ip` commands that say where each address is. `routed` are the present destinations of GUEST_ROUTES. */
export function gatewayRoutes(remote: RemoteLan, self: string, routed: Lines): Lines {
  const { lan, guests, proxy } = remote;
  const atHome = behindRouter(remote);
  const wanted = [...guests.map(({ address }) => address), ...atHome];
  const departed = routed.filter((destination) => !wanted.includes(destination));
  const homeward = proxy === undefined ? TO_HOST : through(proxy);
  return [
    // The host ignores frames for this MAC address unless a rule accepts them, so a flushed ruleset stops all traffic.
    `neigh replace ${NEXT_HOP} lladdr ${deviceMac(lan.id, "nobody")} dev out nud permanent`,
    `route replace default ${TO_HOST}`,
    `route replace 100.64.0.0/10 ${TO_HOST} mtu 1280`,
    ...guestsOn(self, remote).map(
      ({ address, mac }) => `neigh replace ${address} lladdr ${mac} dev lan nud permanent`,
    ),
    ...guests.map(
      ({ address, node }) =>
        `route replace ${address} ${node === self ? "dev lan" : through(node)} ${GUEST_ROUTES.join(" ")}`,
    ),
    // Without a proxy the subnet still needs a route, so that ARP is answered for DNS servers. The rules refuse the rest.
    `route replace ${lan.subnet} ${homeward}`,
    ...atHome.map((network) => `route replace ${network} ${homeward} ${GUEST_ROUTES.join(" ")}`),
    `route replace ${proxy === undefined ? "unreachable default" : `default ${through(proxy)}`} table ${PASS_ON}`,
    ...departed.map((address) => `route del ${address}`),
  ];
}

export function gatewayRules(remote: RemoteLan, layout: Layout, site: Site): Lines {
  const here = guestsOn(layout.self, remote);
  const crossings = crossingsOf(layout);
  const { id, gateway } = remote.lan;
  return [
    ...table("netdev guests", admission(here, admitCrossings(crossings, id))),
    ...table(
      "ip gateway",
      onlyAnswers(crossings, id),
      marks(remote),
      hooked("destinations", "nat hook prerouting priority -100", [
        ...here.map(
          ({ address }) => `iifname "out" ip daddr ${innerAddress(id, address)} dnat to ${address}`,
        ),
        `iifname "lan" ${IS_DNS} jump names`,
      ]),
      names(remote, site.resolver),
      hooked("sources", "nat hook postrouting priority 100", [
        ...here.map(
          ({ address }) => `oifname "out" ip saddr ${address} snat to ${innerAddress(id, address)}`,
        ),
        `iifname "out" oifname "lan" snat to ${gateway}`,
      ]),
      hooked("leaving", "filter hook postrouting priority 110", [
        CLEAR_MARK,
        // A packet that belongs to no connection is not translated. The gateway's own ICMP errors may pass.
        `oifname "out" ip saddr != ${innerSubnet(id)} ct state != related drop`,
      ]),
      hooked("input", "filter hook input priority 0", [
        'iifname "lan" udp dport 67 accept',
        'iifname "lan" icmp type echo-request accept',
        'iifname "lan" reject',
        'iifname != "lo" drop',
      ]),
      hooked("forward", "filter hook forward priority 0", [
        'iifname != "lan" oifname != "lan" drop',
        'iifname "lan" oifname "lan" drop',
        // The host ensures this too, but not after its rules were flushed.
        'iifname "out" ip saddr != 100.64.0.0/10 ct state != { established, related } drop',
        'oifname "out" jump to_host',
        `iifname "far" ${CLAMP_MSS}`,
        `oifname "far" ${CLAMP_MSS}`,
      ]),
      chain("to_host", [
        "ct direction reply accept",
        `ct status dnat ip daddr ${INNER_RESOLVER} accept`,
        `ip daddr ${remote.lan.subnet} reject with icmp type host-unreachable`,
        ...[...CLOSED, ...site.networks].map(
          (network) => `ip daddr ${network} reject with icmp type admin-prohibited`,
        ),
      ]),
    ),
  ];
}

/**
 * Admits only known guests, each with its own address. A guest may send to any MAC address, because it remembers those
 * of its neighbours at home. The bridge floods such frames, so they arrive here.
 */
function admission(here: readonly OffsiteGuest[], crossings: Lines): Lines {
  const pairs = here.map(({ mac, address }) => `${mac} . ${address}`);
  return hooked("admission", 'filter hook ingress device "lan" priority 0', [
    "meta pkttype other meta pkttype set host",
    ...forAny(pairs, (known) => [
      `ether saddr . ip saddr ${known} accept`,
      `ether saddr . arp saddr ip ${known} accept`,
    ]),
    ...forAny(
      here.map(({ mac }) => mac),
      (known) => `ether saddr ${known} ip saddr 0.0.0.0 udp dport 67 accept`,
    ),
    ...crossings,
    "drop",
  ]);
}

/** Marks the connections that belong to the real router: those that it forwards to a guest, and those to itself. */
function marks({ lan: { subnet, gateway }, proxy }: RemoteLan): Lines {
  const mark = `ct state new ct mark set ${MARK}`;
  return hooked("marks", "filter hook prerouting priority -150", [
    `iifname "far" ip saddr != ${subnet} ${mark}`,
    `iifname "far" ip saddr ${gateway} ${mark}`,
    'iifname "lan" udp dport 67 accept',
    ...(proxy === undefined ? [] : [`iifname "lan" ip daddr ${gateway} ${mark}`]),
    `iifname "lan" ct mark ${MARK} meta mark set ${MARK}`,
  ]);
}

/** The host's resolver answers in place of every DNS server that the guest cannot reach from here. */
function names(remote: RemoteLan, resolver: string): Lines {
  const { lan, guests, proxy } = remote;
  const redirect = `dnat to ${INNER_RESOLVER}`;
  return chain("names", [
    ...forAny(
      guests.map(({ address }) => address),
      (offsite) => `ip daddr ${offsite} return`,
    ),
    `ip daddr ${lan.subnet} ${proxy === undefined ? redirect : "return"}`,
    // A container without a DNS server of its own gets that of the node on which it starts.
    ...behindRouter(remote).map((network) => `ip daddr ${network} ip daddr != ${resolver} return`),
    ...[...PRIVATE, SPARE_RESOLVER].map((network) => `ip daddr ${network} ${redirect}`),
  ]);
}
