/** Finds the cards that are known to be unreachable on another node, although they start there. */

import type { CardReach } from "../../cluster/guests/reach.ts";
import { configuredIp } from "../../cluster/guests/wiring.ts";
import { isSameSite } from "../../cluster/sites/sites.ts";
import { contains } from "../../ip.ts";
import { isCloudInit, propertiesOf, volumesOf } from "../../pve/guests/config.ts";
import type { Lan, NetworkTable } from "../../state/records/network.ts";
import { lanAt } from "../../state/records/node-lans.ts";
import type { Context } from "./context.ts";

type Stranded = Pick<CardReach, "address" | "why" | "fix">;

/** Setup also adds the rules to the tailnet policy, which `network enable` does not. */
const SELECT_STAGE = "run tailmox setup, and select guest-network";

/**
 * Without the guest network, a card keeps its bridge and its static address. That address may still work if both sites
 * use one subnet, and a VM without cloud-init does not show how it gets its address, so neither is reported.
 */
export function strandedWithoutTable(context: Context, key: string, value: string, bridge: string): Stranded {
  const { cluster, guest, node, origin, settings } = context;
  const isApplied = guest.tool === "pct" || volumesOf({ settings }).some(isCloudInit);
  const { address } = configuredIp({ tool: guest.tool, settings }, key).configured ?? {};
  if (!isApplied || address === undefined || isSameSite(cluster.settings, origin, node.name)) return {};
  const segment = { bridge, vlan: Number(propertiesOf(value).get("tag")) || undefined };
  const [home, there] = [origin, node.name].map((name) => lanAt(cluster.nodeLans, name, segment));
  if (!home || !there || !contains(home.subnet, address) || contains(there.subnet, address)) return {};
  const why = `${key} has a static address of ${home.subnet}, but the LAN of ${node.name} is ${there.subnet}`;
  return { address, why, fix: SELECT_STAGE };
}

/** An offsite card keeps its address, but no tailnet device can use a route that is not approved. */
export function strandedByPolicy({ postponedSubnets }: NetworkTable, { subnet }: Lan): Stranded {
  return postponedSubnets?.includes(subnet)
    ? { why: `the tailnet policy has no rules for guests of ${subnet}`, fix: SELECT_STAGE }
    : {};
}
