/** Where each node is connected to the internet, as far as the owner has accepted that (src/cluster/sites/moved.ts). */

import { z } from "zod";
import { line } from "../../host/json.ts";
import type { StateFile } from "../../host/state-file.ts";
import { nodeName } from "../../pve/membership.ts";

const FILE = "/etc/pve/tailmox-node-locations.json";

/** The ID of the finding about a node that gets no data. */
export const NODE_MOVED = "node-moved";

const locationJson = z.object({
  /** The kernel's boot ID. Nobody carries a host away while it runs. */
  boot: line,
  /** The MAC address of its router, and its subnet. They are missing if they could not be read. */
  router: line.optional(),
  network: line.optional(),
  /** The IPv4 addresses under which the internet sees it. */
  addresses: z.array(line),
});
export type Location = z.output<typeof locationJson>;

const entryJson = z.object({
  node: nodeName,
  /** That of corosync. A host that takes over another one's name has a new address. */
  address: line,
  accepted: locationJson,
  /** Where it was first seen instead. It stays the same, so that the alert does not vary. */
  seen: locationJson.optional(),
});
export type NodeLocation = z.output<typeof entryJson>;

export const NODE_LOCATIONS_STATE: StateFile<{ nodeLocations: NodeLocation[] }> = {
  path: FILE,
  schema: z.object({ nodeLocations: z.array(entryJson) }),
  records: "where each node is connected to the internet",
  fix: `if all nodes are where they belong, delete it, and each node records its location again: rm ${FILE}`,
};
