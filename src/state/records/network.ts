/**
 * The cluster's network table records the LANs of all sites, and the address of each guest's network card. It exists from
 * `tailmox network enable` until `disable`. The network service of each node makes that node match it.
 *
 * A card is at home while its guest is on a node of its LAN. On any other node it is offsite: it is plugged into an
 * isolated bridge, behind an imitation of its home gateway. The table does not say where a guest is, because Proxmox's
 * list of guests does.
 */

import { isIPv4 } from "node:net";
import { z } from "zod";
import type { Host, Reader } from "../../host/host.ts";
import { line } from "../../host/json.ts";
import { parseState, type StateFile } from "../../host/state-file.ts";
import { unix } from "../../host/unix-text.ts";
import { parsePrefix } from "../../ip.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { nodeName } from "../../pve/membership.ts";
import { openState } from "./access.ts";

export const NETWORK_FILE = "/etc/pve/tailmox-network.json";

/** Each node's service keeps the last valid table here. */
export const NETWORK_COPY = "/var/lib/tailmox/network.json";

export { TUNNEL_PORT } from "../../tailnet/policy/needs.ts";

// These values become part of firewall rules and command lines, so nothing else may pass.
const address = z.string().refine((text) => isIPv4(text));
const mac = z.string().regex(/^[\da-f]{2}(?::[\da-f]{2}){5}$/);
const bridge = z.string().regex(/^[a-zA-Z][\w.-]{0,14}$/);
const vlan = z.number().int().min(1).max(4094);
const lanId = z.number().int().min(1).max(250);
const subnet = z.string().refine((text) => {
  const prefix = parsePrefix(text);
  return prefix?.family === "ipv4" && prefix.bits >= 16 && prefix.bits <= 30;
});

/** One broadcast domain. Each VLAN is a LAN of its own, and two sites may use the same subnet. */
export const lanJson = z.object({
  id: lanId,
  subnet,
  gateway: address,
  gatewayMac: mac,
  /** The tag with which a card reaches it. */
  vlan: vlan.optional(),
  /** The nodes that are connected to it, each with the name of its bridge. */
  bridges: z.record(nodeName, bridge),
  /** The addresses that nodes have on it. No guest may claim one, even while its node is offline. */
  nodeAddresses: z.record(nodeName, z.array(address)).optional(),
});
export type Lan = z.output<typeof lanJson>;

const cardJson = z.object({
  guest: z.string().regex(/^\d{1,9}$/),
  key: z.string().regex(/^net\d{1,2}$/),
  /** It also tells the card from that of a later guest with the same VMID. */
  mac,
  /** Its home. */
  lan: lanId,
  /** It is missing until it has been learned. */
  address: address.optional(),
  addressFrom: z.enum(["configuration", "traffic", "user"]).optional(),
  /** Why it cannot keep its address at another site, such as "it is the router of 192.168.1.0/24". */
  refusal: line.optional(),
  /** It has answered for several addresses, of which only `address` is kept at another site. */
  hasMoreAddresses: z.boolean().optional(),
  isDhcpServer: z.boolean().optional(),
  /** The node of another site into whose LAN the user has had it plugged, with --map-bridge. A move adds its target. */
  mappedOn: z.array(nodeName).optional(),
  /** It is set before the configuration names the isolated bridge, and deleted after the card is back on its LAN. */
  offsite: z
    .object({
      /** The card's setting at home, from which its bridge and its VLAN tag are restored. */
      original: line,
      /** When a command last began to move the guest. Until that move ends, the configuration describes its target. */
      movingMs: z.number().optional(),
      /** The bridge that the user had chosen for it before that move, which it gets back if it stays on that node. */
      wasMapped: z.object({ node: nodeName, bridge }).optional(),
    })
    .optional(),
});
export type Card = z.output<typeof cardJson>;

/** A bridge or a VLAN with guests that could not be recorded as a LAN. */
const leftOutJson = z.object({
  node: nodeName,
  /** Such as "vmbr0" or "vmbr0.20". */
  name: line,
  fix: line,
  /** The cards that were on it. They may return to it without --map-bridge. */
  macs: z.array(mac),
});
export type LeftOutBridge = z.output<typeof leftOutJson>;

const networkJson = z.object({
  schemaVersion: z.literal(1),
  /**
   * `tailmox network disable` sets it, and the file stays until all nodes have removed their service. A node that was
   * offline can thus tell a disabled feature from a file that was deleted by accident.
   */
  disabled: z.literal(true).optional(),
  /** The nodes that run the network service, each with its tailnet address. */
  nodes: z.record(nodeName, address),
  /** The public addresses on each node's own devices. Offsite guests may not connect to them. */
  publicAddresses: z.record(nodeName, z.array(address)).optional(),
  /** The subnets that nodes have added by themselves since the last `enable`. The tailnet policy may lack them. */
  newSubnets: z.array(subnet).optional(),
  /** The subnets for whose routes `setup` has seen an approver in the policy. It is empty if setup had to leave that out. */
  approvedSubnets: z.array(subnet).optional(),
  /** The subnets that `setup` has left out of the policy, because they would have needed a second paste. */
  postponedSubnets: z.array(subnet).optional(),
  leftOut: z.array(leftOutJson).optional(),
  lans: z.array(lanJson),
  cards: z.array(cardJson),
});
export type NetworkTable = z.output<typeof networkJson>;

export const NETWORK_STATE: StateFile<NetworkTable> = {
  path: NETWORK_FILE,
  schema: networkJson,
  records: "the LAN of each site, and the addresses that guests keep at other sites",
  fix: `restore this node's copy of it: cp ${NETWORK_COPY} ${NETWORK_FILE}`,
};

/** Returns undefined if the feature is not enabled. Throws E_STATE_FILE for a damaged or newer file. */
export async function readNetwork(node: Reader): Promise<NetworkTable | undefined> {
  const table = parseState(NETWORK_STATE, await readPveFile(node, NETWORK_FILE));
  return table?.disabled ? undefined : table;
}

/** Changes the table while the feature is enabled, and otherwise nothing. Throws E_PVE_WRITE or E_STATE_FILE. */
export function editNetwork(
  here: Host,
  what: string,
  edit: (table: NetworkTable) => NetworkTable,
): Promise<void> {
  return openState(here, NETWORK_STATE).update({ what, undo: "see tailmox help guest-network" }, (table) =>
    table && !table.disabled ? edit(table) : table,
  );
}

/** The table after a node has removed its service. A disabled table ends with its last node. */
export function withoutService(table: NetworkTable | undefined, node: string): NetworkTable | undefined {
  if (!table) return undefined;
  const nodes = Object.entries(table.nodes).filter(([name]) => name !== node);
  return table.disabled && nodes.length === 0 ? undefined : { ...table, nodes: Object.fromEntries(nodes) };
}

/** The bridge that replaces this LAN on the nodes of other sites. */
export function isolatedBridge({ id }: Pick<Lan, "id">): string {
  return `tmx${id}`;
}

/** The node that is itself the LAN's gateway, as on the NAT bridge of a rented server. */
export function gatewayNodeOf({ gateway, nodeAddresses = {} }: Lan): string | undefined {
  return Object.entries(nodeAddresses).find(([, own]) => own.includes(gateway))?.[0];
}

export function shareLan({ lans }: NetworkTable, one: string, other: string): boolean {
  return lans.some((lan) => isOnLan(lan, one) && isOnLan(lan, other));
}

export function isOnLan({ bridges }: Lan, node: string): boolean {
  return Object.hasOwn(bridges, node);
}

/** The table stores a card's refusal only as a sentence, so these words are part of its format. */
export const REFUSAL = {
  router: (subnet: string) => `it is the router of ${subnet}`,
  likelyRouter: "it looks like a router with its own network card",
  trunks: (key: string) => `${key} carries several VLANs (trunks)`,
  address: (why: string) => `its address ${why}`,
};

export function refusalCode({ refusal = "" }: Pick<Card, "refusal"> = {}): keyof typeof REFUSAL | undefined {
  if (refusal.startsWith(REFUSAL.router(""))) return "router";
  if (unix(/^it .*\brouter\b/).test(refusal)) return "likelyRouter";
  if (refusal.startsWith(REFUSAL.address(""))) return "address";
  return refusal.endsWith("(trunks)") ? "trunks" : undefined;
}
