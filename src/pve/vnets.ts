/** The VNets of Proxmox's SDN. Each is a bridge on every node of its zone (docs/dev/facts/guest-network.md#sdn). */

import { isOn, listOf, type Section, setting } from "./files/section-file.ts";

export interface Vnet {
  readonly id: string;
  readonly zone: string;
  /**
   * - "tunnels": it is one network on all nodes that its zone's tunnels reach
   * - "node": each node has a separate network of that name
   * - "site": it leads to whatever the node's cable leads to. This is also assumed for an unknown zone.
   */
  readonly extent: "tunnels" | "node" | "site";
  /** The ends of the tunnels, if the zone itself lists them. */
  readonly peers: readonly string[];
  readonly isVlanAware: boolean;
  readonly isolatesPorts: boolean;
  /** Its IPv4 subnets that have a gateway. */
  readonly subnets: readonly { readonly subnet: string; readonly gateway: string }[];
}

export function vnetsOf(
  vnets: readonly Section[],
  zones: readonly Section[],
  subnets: readonly Section[],
): Vnet[] {
  return vnets.map((vnet) => {
    const name = setting(vnet, "zone") ?? "";
    const zone = zones.find(({ id }) => id === name);
    const type = zone?.type;
    return {
      id: vnet.id,
      zone: name,
      extent: type === "vxlan" || type === "evpn" ? "tunnels" : type === "simple" ? "node" : "site",
      peers: listOf(zone && setting(zone, "peers")),
      isVlanAware: isOn(vnet, "vlanaware"),
      isolatesPorts: isOn(vnet, "isolate-ports"),
      subnets: subnets.flatMap((one) => {
        const [, first, bits] = /-((?:\d+\.){3}\d+)-(\d+)$/.exec(one.id) ?? [];
        const gateway = setting(one, "gateway");
        return first && gateway && setting(one, "vnet") === vnet.id
          ? { subnet: `${first}/${bits}`, gateway }
          : [];
      }),
    };
  });
}
