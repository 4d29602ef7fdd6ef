/** Creates, updates and removes the isolated bridges and their gateways. */

import { z } from "zod";
import { UserError } from "../../errors.ts";
import type { Writer } from "../../host/host.ts";
import type { Layout, RemoteLan } from "../layout.ts";
import { stackOf } from "./commands.ts";
import { stopDhcp } from "./dhcp.ts";
import { type Devices, isUp, type Site } from "./facts.ts";
import {
  GATEWAY_SETTINGS,
  GUEST_ROUTES,
  gatewayBlueprint,
  gatewayRoutes,
  gatewayRules,
} from "./gateway-rules.ts";
import { deviceMac, gatewayNames, innerSubnet, lansNamed, stampOf } from "./names.ts";
import { buildNamespace, openTunnel, removeNamespace } from "./namespace.ts";

/** The LANs that have an isolated bridge. The MAC address tells it from a user's device of the same name. */
export function lansWithBridge({ links }: Devices): number[] {
  return lansNamed(links.keys(), (id) => gatewayNames(id).bridge).filter((id) =>
    [undefined, deviceMac(id, "bridge")].includes(links.get(gatewayNames(id).bridge)?.address),
  );
}

export function hasGuestPorts({ links }: Devices, id: number): boolean {
  const { bridge, port } = gatewayNames(id);
  return [...links.values()].some(({ ifname, master }) => master === bridge && ifname !== port);
}

export async function addBridges(writer: Writer, devices: Devices, ids: readonly number[]): Promise<void> {
  const host = stackOf(writer);
  const existing = lansWithBridge(devices);
  const missing = ids.filter((id) => !existing.includes(id));
  const taken = missing.map((id) => gatewayNames(id).bridge).find((name) => devices.links.has(name));
  if (taken !== undefined) {
    throw new UserError("E_NETWORK", `${writer.name} already has a network device named ${taken}`, {
      likely: "tailmox needs this name for an isolated bridge, and did not create that device",
      fix: `rename or delete ${taken} on ${writer.name}`,
    });
  }
  await host.ip(
    missing.map(
      (id) =>
        `link add ${gatewayNames(id).bridge} address ${deviceMac(id, "bridge")} type bridge mcast_snooping 0`,
    ),
  );
  const bridges = ids.map((id) => gatewayNames(id).bridge);
  // On a device without an address, the reverse path filter drops what is sent to the host, even without any rules.
  await host.sysctl(bridges.flatMap((name) => [withoutIpv6(name), `net.ipv4.conf.${name}.rp_filter=1`]));
  await host.ip(bridges.map((name) => `link set ${name} arp off up`));
}

export function withoutIpv6(device: string): string {
  return `net.ipv6.conf.${device}.disable_ipv6=1`;
}

/** The LANs of which any part of a gateway exists. */
export function lansWithGateway({ links, namespaces }: Devices): number[] {
  return [
    ...lansNamed(namespaces, (id) => gatewayNames(id).namespace),
    ...lansNamed(links.keys(), (id) => gatewayNames(id).port),
    ...lansNamed(links.keys(), (id) => gatewayNames(id).uplink),
  ];
}

function isBuilt({ links, namespaces }: Devices, { lan }: RemoteLan, self: string): boolean {
  const { namespace, port, uplink } = gatewayNames(lan.id);
  const stamp = stampOf([lan.subnet, gatewayBlueprint(lan, self)]);
  return namespaces.includes(namespace) && links.has(uplink) && links.get(port)?.ifalias === stamp;
}

export function isGatewayPlugged(devices: Devices, remote: RemoteLan, self: string): boolean {
  const { bridge, port, uplink } = gatewayNames(remote.lan.id);
  const ends = [port, uplink].map((name) => devices.links.get(name));
  return isBuilt(devices, remote, self) && ends.every(isUp) && ends[0]?.master === bridge;
}

/** Brings the namespace up to date. A new one is not connected to the host before `plugGateway`. */
export async function prepareGateway(
  writer: Writer,
  devices: Devices,
  layout: Layout,
  remote: RemoteLan,
  site: Site,
): Promise<void> {
  const { self, nodes } = layout;
  const { lan } = remote;
  const inside = stackOf(writer, gatewayNames(lan.id).namespace);
  if (!isBuilt(devices, remote, self)) {
    await removeGateway(writer, devices, lan.id);
    await buildNamespace(writer, gatewayBlueprint(lan, self));
    await inside.sysctl(GATEWAY_SETTINGS);
  }
  await inside.nft(gatewayRules(remote, layout, site));
  await openTunnel(inside, lan.id, nodes);
  const routes = await inside.show(
    ["route", "show", ...GUEST_ROUTES],
    z.array(z.object({ dst: z.string() })),
  );
  const routed = routes.map(({ dst }) => dst);
  await inside.ip(gatewayRoutes(remote, self, routed));
}

/** The host's rules must be in place. The alias comes last, because it marks the gateway as complete. */
export async function plugGateway(
  writer: Writer,
  { lan }: RemoteLan,
  self: string,
  reachesLoopback: boolean,
): Promise<void> {
  const { bridge, port, uplink } = gatewayNames(lan.id);
  await stackOf(writer).sysctl([
    withoutIpv6(port),
    withoutIpv6(uplink),
    `net.ipv4.conf.${uplink}.route_localnet=${Number(reachesLoopback)}`,
  ]);
  await stackOf(writer).ip([
    `link set ${uplink} arp off up`,
    `route replace ${innerSubnet(lan.id)} dev ${uplink}`,
    `link set ${port} master ${bridge} up`,
    `link set ${port} alias ${stampOf([lan.subnet, gatewayBlueprint(lan, self)])}`,
  ]);
}

export async function removeGateway(writer: Writer, devices: Devices, id: number): Promise<void> {
  const { namespace, port, uplink } = gatewayNames(id);
  await stopDhcp(writer, id);
  await removeNamespace(writer, devices, namespace, [port, uplink]);
}
