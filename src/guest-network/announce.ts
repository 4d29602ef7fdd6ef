/**
 * A VM that returns to a NAT bridge by live migration remembers the MAC address of the imitated gateway. The bridge may
 * have another one, so the node announces itself (docs/dev/facts/guest-network.md#nat-bridges).
 */

import type { Reader } from "../host/host.ts";
import { gatewayNodeOf, type Lan } from "../state/records/network.ts";
import type { ClusterView } from "./derive-layout.ts";
import { askArp } from "./learn/arp.ts";
import { readDevices } from "./learn/devices.ts";
import { deviceWith } from "./learn/nat.ts";

/** Proxmox resumes a VM shortly after it has moved its configuration. */
const ANNOUNCE_MS = 3_000;

/** The LANs behind this node to which a guest has returned between two views. */
export function lansReturnedTo(before: ClusterView, { table, owners }: ClusterView, node: string): Lan[] {
  const arrived = table.cards.filter(
    ({ guest }) => owners.get(guest) === node && (before.owners.get(guest) ?? node) !== node,
  );
  return table.lans.filter(
    (lan) => gatewayNodeOf(lan) === node && arrived.some((card) => card.lan === lan.id),
  );
}

/** Sends gratuitous ARP, but only for an address that the node still has. Throws E_COMMAND_FAILED. */
export async function announceGateway(node: Reader, { bridges, vlan, gateway }: Lan): Promise<void> {
  const device = deviceWith(await readDevices(node), { bridge: bridges[node.name] ?? "", vlan }, gateway);
  if (!device) return;
  const question = { ways: [{ device: device.name }], mac: device.mac, from: gateway, targets: [gateway] };
  await askArp(node, [question], ANNOUNCE_MS);
}
