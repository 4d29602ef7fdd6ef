/** The names and addresses of everything that the network service creates in the kernel. */

import { createHash } from "node:crypto";
import { isolatedBridge } from "../../state/records/network.ts";

export const TAILNET_DEVICE = "tailscale0";

/** The host knows guests only by addresses from this reserved range, so that their subnet may equal its own. */
export const INNER_RANGE = "240.0.0.0/8";

/** A gateway sends DNS queries here, and the host passes them on to its own resolver. */
export const INNER_RESOLVER = "240.0.0.53";

export function innerSubnet(id: number): string {
  return `240.${id}.0.0/16`;
}

/** No LAN is larger than a /16, so the last two bytes identify a guest. */
export function innerAddress(id: number, address: string): string {
  return [240, id, ...address.split(".").slice(2)].join(".");
}

/** The namespace that imitates a LAN's gateway, and the host's ends of its two veth pairs. */
export function gatewayNames(id: number) {
  const bridge = isolatedBridge({ id });
  return { namespace: bridge, bridge, port: `${bridge}g`, uplink: `${bridge}u` };
}

/** The namespace that answers on a home LAN. Proxmox's ifreload leaves a port alone if its name starts with "veth". */
export function proxyNames(id: number) {
  const bridge = isolatedBridge({ id });
  return { namespace: `${bridge}home`, port: `veth${bridge}` };
}

/** The LANs for which one of these names was made by `nameOf`. */
export function lansNamed(names: Iterable<string>, nameOf: (id: number) => string): number[] {
  return [...names].flatMap((name) => {
    const id = Number(/\d+/.exec(name)?.[0]);
    return id > 0 && nameOf(id) === name ? [id] : [];
  });
}

/** Without an explicit MAC address, udev would replace that of a new device a moment later. */
export function deviceMac(id: number, role: keyof typeof ROLES): string {
  return macOf([0x02, 0x74, 0x6d, 0x78, ROLES[role], id]);
}

const ROLES = { bridge: 0, port: 1, uplink: 2, nobody: 3 };

/** A MAC address that only this node uses for this LAN. */
export function nodeMac(id: number, node: string): string {
  return macOf([0x02, id, ...node.split(".").map(Number)]);
}

/** A bridge without a fixed MAC address takes the lowest one of its ports, so this one is as high as possible. */
export function proxyPortMac(id: number): string {
  return macOf([0xfe, 0xff, 0xff, 0xff, 0xff, id]);
}

function macOf(bytes: readonly number[]): string {
  return bytes.map((byte) => byte.toString(16).padStart(2, "0")).join(":");
}

/** A short fingerprint. As the alias of a device, it shows that the device was completely set up from these values. */
export function stampOf(values: unknown): string {
  return `tailmox:${createHash("sha256").update(JSON.stringify(values)).digest("hex").slice(0, 16)}`;
}
