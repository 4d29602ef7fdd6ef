/** The network cards that cannot follow their guest to another site, and what the user can do about each. */

import { whyRouter } from "../../cluster/guests/reach.ts";
import { bridgeOf, type KnownCard, leftOutBridge, returnsToLeftOut } from "../../cluster/guests/wiring.ts";
import { propertiesOf } from "../../pve/guests/config.ts";
import { isOnLan, type NetworkTable, shareLan } from "../../state/records/network.ts";
import type { Context } from "./context.ts";

export interface Refusal {
  readonly why: string;
  readonly fix: string;
  readonly needsHome?: true;
}

/** Why a card of a recorded LAN cannot be put on the isolated bridge of a node at another site. */
export function whySiteBound(
  { node, guest }: Context,
  table: NetworkTable,
  card: KnownCard,
): Refusal | undefined {
  const { key, value, mac, entry } = card;
  const router = whyRouter(table.lans, mac, entry);
  if (router !== undefined)
    return {
      why: `${router}, and ${node.name} is at another site`,
      fix: `keep it on ${guest.home}, or on another node of that LAN`,
      needsHome: true,
    };
  if (!propertiesOf(value).has("trunks")) return undefined;
  return {
    why: `${key} has VLAN trunks, which cannot follow it to the site of ${node.name}`,
    fix: `on ${guest.home}: ${SPLIT_TRUNKS}`,
    needsHome: true,
  };
}

export const SPLIT_TRUNKS = "give the guest one network card for each VLAN, then run tailmox network enable";

/** A card on none of the known LANs may keep its bridge only if that cannot lead to another site's LAN. */
export function whyNotKept(
  context: Context,
  table: NetworkTable,
  key: string,
  value: string,
): Refusal | undefined {
  const { cluster, node, guest } = context;
  const own = bridgeOf(value) ?? "";
  const bridge = node.hardware?.bridges.get(own);
  const extent =
    cluster.vnets.find(({ id }) => id === own)?.extent ?? (bridge?.vlans === "none" ? "node" : "site");
  const isLocal = extent === "node" && !table.lans.some((lan) => lan.bridges[node.name] === own);
  if (isAtItsSite(context, table, value) || extent === "tunnels" || isLocal || (node.hardware && !bridge))
    return undefined;
  const excluded = [node.name, guest.home].find((name) => !Object.hasOwn(table.nodes, name));
  if (excluded !== undefined) return notIncluded(excluded);
  const remedy =
    leftOutBridge(table, guest.home, value)?.fix ??
    "tailmox network enable, which records that LAN or says why it cannot";
  // Without the VMID, the option would also apply to guests that can keep their addresses.
  const flag = overrideFlag(mappingFor(context, value, own));
  const override = context.isPlanned
    ? ""
    : `; or, in an outage: tailmox failover ${guest.home} ${guest.id} ${flag}`;
  return {
    why: `the LAN of ${key} is not known, and ${own} on ${node.name} may lead to another one`,
    fix: `on ${guest.home}: ${remedy}${override}`,
    needsHome: true,
  };
}

function isAtItsSite({ isOrigin, node, guest }: Context, table: NetworkTable, value: string): boolean {
  return isOrigin || shareLan(table, node.name, guest.home) || returnsToLeftOut(table, node.name, value);
}

export function notIncluded(node: string): Refusal {
  return { why: `tailmox network is not enabled on ${node}`, fix: "tailmox network enable" };
}

/** The argument of --map-bridge for a card of the bridge `named`, unless the node's bridges cannot carry its VLANs. */
export function mappingFor({ cluster, node }: Context, value: string, named: string): string | undefined {
  const local = (cluster.network?.lans ?? []).flatMap(
    (lan) => (isOnLan(lan, node.name) && lan.bridges[node.name]) || [],
  );
  const present = [named, ...local].filter((name) => node.hardware?.bridges.has(name));
  if (present.length === 0) return `${named}=${local[0] ?? "BRIDGE"}`;
  const card = propertiesOf(value);
  const bridge = present.find((name) => {
    const vlans = node.hardware?.bridges.get(name)?.vlans;
    // Proxmox refuses a tag on a VNet that is not VLAN aware.
    const takesTag = vlans === "tags" && !cluster.vnets.some(({ id }) => id === name);
    return vlans === "trunks" || (!card.has("trunks") && (takesTag || !card.has("tag")));
  });
  return bridge && `${named}=${bridge}`;
}

/** The option with which a failover starts the guest anyway. */
export function overrideFlag(mapping: string | undefined): string {
  return mapping === undefined ? "--change-hardware" : `--map-bridge ${mapping}`;
}

/** Says what an unrecorded VNet is at another site. A likely loss becomes a remark, and otherwise it returns a note. */
export function noteVnet(
  context: Context,
  table: NetworkTable,
  key: string,
  value: string,
): string | undefined {
  const { name, hardware } = context.node;
  const vnet = context.cluster.vnets.find(({ id }) => id === bridgeOf(value));
  if (!vnet || hardware?.bridges.has(vnet.id) === false || isAtItsSite(context, table, value))
    return undefined;
  const stays = `${key} stays on the VNet ${vnet.id}`;
  const addresses = [
    table.nodes[name],
    ...(table.publicAddresses?.[name] ?? []),
    ...table.lans.flatMap((lan) => lan.nodeAddresses?.[name] ?? []),
  ];
  if (vnet.extent === "node")
    context.remarks.add(
      `${stays}, which on ${name} is a separate network, without the guests and forwarded ports of other nodes`,
    );
  else if (vnet.peers.length > 0 && !vnet.peers.some((peer) => addresses.includes(peer)))
    context.remarks.add(
      `${stays} and may be cut off, because no known address of ${name} is a peer of the SDN zone ${vnet.zone}`,
    );
  else return `${stays}, and depends on the tunnels of the SDN zone ${vnet.zone} to ${name}`;
  return undefined;
}
