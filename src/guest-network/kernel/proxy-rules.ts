/**
 * The proxy is a namespace on a home LAN. It has a macvlan device with the MAC address and the address of each offsite
 * guest, so that the kernel answers ARP. Everything else is passed on through the tunnel.
 */

import type { Lan } from "../../state/records/network.ts";
import type { OffsiteGuest } from "../layout.ts";
import { nodeMac, proxyNames, proxyPortMac } from "./names.ts";
import { type Blueprint, CLAMP_MSS, CLEAR_MARK, MARK, PASS_ON, through, withTunnel } from "./namespace.ts";
import { block, chain, forAny, hooked, type Lines, table } from "./nft.ts";

/** The port has the bridge's MTU, because a bridge takes the lowest one of its ports. */
export function proxyBlueprint({ id }: Lan, self: string, mtu: number): Blueprint {
  const { namespace, port } = proxyNames(id);
  const peer = `peer name lan netns ${namespace} address ${nodeMac(id, self)} mtu ${mtu}`;
  return withTunnel(id, self, {
    namespace,
    // Each device answers only for its own address, and announces it when it comes up.
    settings: ["all", "default"].flatMap((scope) =>
      ["arp_ignore=1", "arp_announce=2", "arp_notify=1"].map(
        (setting) => `net.ipv4.conf.${scope}.${setting}`,
      ),
    ),
    outside: [`link add ${port} address ${proxyPortMac(id)} mtu ${mtu} type veth ${peer}`],
    inside: ["link set lan up"],
  });
}

/** The kernel sends three ARP probes for an address, at this interval. */
export const PROBE_INTERVAL_MS = 100;
export const PROXY_SETTINGS = [`net.ipv4.neigh.lan.retrans_time_ms=${PROBE_INTERVAL_MS}`];

/** The rules do not depend on the guests. Only a guest with a device has a route, so no other source gets through. */
export function proxyRules({ subnet }: Lan): Lines {
  const addresses = (name: string, limits: string) =>
    block(`set ${name}`, [`type ipv4_addr; flags dynamic,timeout; ${limits};`]);
  return table(
    "ip proxy",
    addresses("answering", "timeout 10m; size 4096"),
    addresses("silent", "timeout 4s; size 256"),
    hooked("marks", "filter hook prerouting priority -150", [
      `iifname "g*" meta pkttype host meta mark set ${MARK}`,
    ]),
    // The namespace has the guests' addresses, and must never answer in their place.
    hooked("input", "filter hook input priority 0", ["drop"]),
    hooked("forward", "filter hook forward priority 0", [
      'iifname "far" oifname "far" drop',
      CLAMP_MSS,
      CLEAR_MARK,
      `oifname "far" ip saddr ${subnet} update @answering { ip saddr }`,
      `iifname "far" ip daddr ${subnet} goto to_neighbour`,
    ]),
    // All namespaces share one neighbour table of 1024 entries, which a scan would fill. A full set refuses additions.
    chain("to_neighbour", ["ip daddr @answering accept", "update @silent { ip daddr } accept", "drop"]),
  );
}

export const CLAIMS = ["netdev", "watch", "claims"] as const;

/** Notes in the set CLAIMS when another device sends ARP from one of these addresses. */
export function watchRules(addresses: Lines): Lines {
  const [family, name, set] = CLAIMS;
  return table(
    `${family} ${name}`,
    block(`set ${set}`, ["type ipv4_addr; flags dynamic; size 4096;"]),
    hooked(
      "arrivals",
      'filter hook ingress device "lan" priority 0',
      forAny(addresses, (watched) => `arp saddr ip ${watched} add @${set} { arp saddr ip }`),
    ),
  );
}

/** The last two bytes of an address as a number. No LAN is larger than a /16. */
function numberOf(address: string): number {
  const [, , third = 0, fourth = 0] = address.split(".").map(Number);
  return 256 * third + fourth;
}

export function guestDevice(address: string): string {
  return `g${numberOf(address)}`;
}

export function isGuestDevice(name: string): boolean {
  return /^g\d+$/.test(name);
}

/** The number of a device's routing table, and the priority of the rule that selects it. */
function tableOf(device: string): number {
  return 1000 + Number(device.slice(1));
}

/** The alias of a device that was completely set up for this guest. */
export function guestStamp({ address, mac }: OffsiteGuest): string {
  return `${address},${mac}`;
}

export function routeToGuest({ address, node }: OffsiteGuest): string {
  return `route replace ${address} ${through(node)} table ${PASS_ON}`;
}

export function addGuest({ subnet, gateway }: Lan, guest: OffsiteGuest): Lines {
  const { address, mac } = guest;
  const device = guestDevice(address);
  const own = tableOf(device);
  return [
    `link add ${device} link lan address ${mac} type macvlan mode private`,
    // With a wider scope, the kernel would send later probes from this address and with the wrong MAC address.
    `address add ${address}/32 dev ${device} scope link`,
    `link set ${device} up`,
    `route replace ${subnet} dev ${device} table ${own}`,
    `route replace default via ${gateway} dev ${device} onlink table ${own}`,
    `rule add pref ${own} from ${address} lookup ${own}`,
    `link set ${device} alias ${guestStamp(guest)}`,
  ];
}

/** The device goes last, so that a later run finds what an interrupted one has left. */
export function removeGuest(device: string): Lines {
  return [`link set ${device} alias leaving`, `rule del pref ${tableOf(device)}`, `link del ${device}`];
}

/** Setting a device's MAC address, even to the same value, sends a gratuitous ARP request. */
export function announceGuest({ address, mac }: OffsiteGuest): string {
  return `link set ${guestDevice(address)} address ${mac}`;
}
