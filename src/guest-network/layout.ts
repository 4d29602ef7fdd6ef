/** What one node's kernel should look like. The service derives it from the network table, and kernel/ applies it. */

import type { Card, Lan } from "../state/records/network.ts";

export interface Layout {
  /** This node's tailnet address. */
  readonly self: string;
  /** The tailnet addresses of all nodes, including this one. Only they may use the tunnels. */
  readonly nodes: readonly string[];
  /** The public addresses of all nodes and of this site's router, which do not count as the internet. */
  readonly closed?: readonly string[];
  /** The LANs to which this node is not connected. Each has its isolated bridge, and a gateway while it has guests. */
  readonly remote: readonly RemoteLan[];
  /** The LANs on which this node answers for offsite guests. One node of each LAN does. */
  readonly proxied: readonly ProxiedLan[];
  /** The guests at home on this node whose /32 an offline node still holds. The tailnet reaches them through this node. */
  readonly forwarded?: readonly { readonly address: string; readonly bridge: string }[];
}

export interface OffsiteGuest {
  readonly card: Pick<Card, "guest" | "key">;
  readonly address: string;
  readonly mac: string;
  /** The tailnet address of the node that has the guest. */
  readonly node: string;
}

export interface RemoteLan {
  readonly lan: Lan;
  /** All offsite guests of this LAN, on whichever node. One that is about to leave home still has its home node. */
  readonly guests: readonly OffsiteGuest[];
  /** The tailnet address of the node that connects them to their home LAN, unless no node there is online. */
  readonly proxy: string | undefined;
  /** The subnets of the other recorded VLANs on its bridge, which need not be private. */
  readonly otherVlans?: readonly string[];
}

export interface ProxiedLan {
  readonly lan: Lan;
  readonly bridge: string;
  /** The guests that are on nodes of other sites. */
  readonly guests: readonly OffsiteGuest[];
}

/** What applying a layout has found. */
export interface Applied {
  readonly proxied: readonly { readonly address: string; readonly lan: number }[];
  /** Another device answers for the address on the home LAN, so this node does not. */
  readonly conflicts: readonly { readonly address: string; readonly lan: number; readonly mac: string }[];
  /** Why a proxy, a DHCP server or the rule in iptables could not be set up. Everything else was applied. */
  readonly error?: string;
  /** The kernel needs nothing but empty bridges. */
  readonly isUnused?: true;
}
