/** What gateways and proxies have in common: a network namespace with `far`, its routed tunnel to the other nodes. */

import type { Writer } from "../../host/host.ts";
import { TUNNEL_PORT } from "../../state/records/network.ts";
import { type Stack, stackOf } from "./commands.ts";
import type { Devices } from "./facts.ts";
import { nodeMac } from "./names.ts";
import type { Lines } from "./nft.ts";

/** Tailscale carries 1280 bytes, of which VXLAN takes 50. */
const TUNNEL_MTU = 1230;
const TUNNEL_MSS = TUNNEL_MTU - 40;

export const CLAMP_MSS = `tcp flags & syn == syn tcp option maxseg size > ${TUNNEL_MSS} tcp option maxseg size set ${TUNNEL_MSS}`;

/** Packets with this mark are routed by the table PASS_ON, even if the namespace itself has their address. */
export const MARK = 1;
export const PASS_ON = 100;

/** Otherwise the mark would select routes on the host, for the tunnel's own packets. */
export const CLEAR_MARK = "meta mark set 0";

/** Everything that is set up once. If any of it changes, the namespace is rebuilt. */
export interface Blueprint {
  readonly namespace: string;
  readonly settings: Lines;
  /** The `ip` commands on the host, and then those in the namespace. */
  readonly outside: Lines;
  readonly inside: Lines;
}

/** Adds the tunnel and the common settings to the blueprint of a gateway or a proxy. */
export function withTunnel(id: number, self: string, own: Blueprint): Blueprint {
  const { namespace } = own;
  // The socket stays on the host. Because of `local`, nothing is sent while tailscaled has taken its address away.
  const tunnel = `type vxlan id ${id} local ${self} dstport ${TUNNEL_PORT} nolearning`;
  return {
    namespace,
    settings: [
      "net.ipv4.ip_forward=1",
      "net.ipv6.conf.default.disable_ipv6=1",
      // Without this, "fragmentation needed" finds no route.
      "net.ipv4.icmp_errors_use_inbound_ifaddr=1",
      // A new namespace inherits the host's values.
      ...["all", "default"].flatMap((scope) =>
        [
          "rp_filter=0",
          "send_redirects=0",
          "accept_redirects=0",
          "accept_local=1",
          "proxy_arp=0",
          "arp_filter=0",
        ].map((setting) => `net.ipv4.conf.${scope}.${setting}`),
      ),
      ...own.settings,
    ],
    outside: [
      `link add far netns ${namespace} address ${nodeMac(id, self)} mtu ${TUNNEL_MTU} ${tunnel}`,
      ...own.outside,
    ],
    inside: [
      "link set lo up",
      `rule add pref 10 fwmark ${MARK} lookup ${PASS_ON}`,
      "rule add pref 20 lookup local",
      "rule del pref 0",
      ...own.inside,
    ],
  };
}

/** The tunnel stays down until `openTunnel`, and so do the host's ends of all veth pairs. */
export async function buildNamespace(writer: Writer, blueprint: Blueprint): Promise<void> {
  const [host, inside] = [stackOf(writer), stackOf(writer, blueprint.namespace)];
  await host.ip([`netns add ${blueprint.namespace}`]);
  await inside.sysctl(blueprint.settings);
  await host.ip(blueprint.outside);
  await inside.ip(blueprint.inside);
}

/** The nodes' addresses and MAC addresses are fixed, so the tunnel carries no ARP and no broadcasts. */
export async function openTunnel(inside: Stack, id: number, nodes: Lines): Promise<void> {
  await inside.bridge(
    nodes.map((node) => `fdb replace ${nodeMac(id, node)} dev far dst ${node} self permanent`),
  );
  await inside.ip([
    "link set far arp off up",
    ...nodes.map((node) => `neigh replace ${node} lladdr ${nodeMac(id, node)} dev far nud permanent`),
  ]);
}

export function through(node: string): string {
  return `via ${node} dev far onlink`;
}

/** Removes whatever exists of a namespace and of the host's ends of its veth pairs. */
export async function removeNamespace(
  writer: Writer,
  { links, namespaces }: Devices,
  namespace: string,
  ends: Lines,
): Promise<void> {
  const exists = namespaces.includes(namespace);
  // The kernel deletes the devices of a namespace only later, and until then their names and the VNI would be taken.
  await stackOf(writer).ip(ends.filter((end) => links.has(end)).map((end) => `link del ${end}`));
  if (!exists) return;
  await stackOf(writer, namespace).discard(["link del far"]);
  await stackOf(writer).ip([`netns del ${namespace}`]);
}
