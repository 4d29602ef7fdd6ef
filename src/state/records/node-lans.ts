/**
 * The LANs that each node has found on its own bridges while the guest network is off. They show which guests would lose
 * their address at another site, and let the guest network be enabled while a site is down.
 */

import { z } from "zod";
import { line } from "../../host/json.ts";
import type { StateFile } from "../../host/state-file.ts";
import { nodeName } from "../../pve/membership.ts";
import { type Lan, lanJson } from "./network.ts";

const FILE = "/etc/pve/tailmox-node-lans.json";

const entryJson = z.object({
  node: nodeName,
  /** A digest of what the LANs depend on. The node looks again when it changes. */
  digest: line,
  /** A bridge that is in use could not be recorded, perhaps because its router was off. */
  isIncomplete: z.boolean().optional(),
  /** Each has only this node, and its ID means nothing outside this list. */
  lans: z.array(lanJson),
});
export type NodeLans = z.output<typeof entryJson>;

const nodeLansJson = z.object({
  nodeLans: z.array(entryJson),
  /** The subnets whose rules for guests `setup` has put into the tailnet policy, together with those of the cluster. */
  approvedSubnets: z.array(lanJson.shape.subnet).optional(),
});

export const NODE_LANS_STATE: StateFile<z.output<typeof nodeLansJson>> = {
  path: FILE,
  schema: nodeLansJson,
  records: "the LANs of each node while the guest network is off",
  fix: `delete it, and each node that is online records its LANs again: rm ${FILE}`,
};

/** The LAN to which a bridge and a VLAN tag lead on a node, if that is recorded. */
export function lanAt(
  all: readonly NodeLans[],
  node: string,
  { bridge, vlan }: { readonly bridge: string; readonly vlan: number | undefined },
): Lan | undefined {
  const { lans = [] } = all.find((one) => one.node === node) ?? {};
  return lans.find((lan) => lan.bridges[node] === bridge && lan.vlan === vlan);
}
