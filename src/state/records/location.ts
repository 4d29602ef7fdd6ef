/** Where this node has found itself among the other hosts (src/settings/parts/location.ts). */

import { z } from "zod";
import { line } from "../../host/json.ts";
import type { StateFile } from "../../host/state-file.ts";

const FILE = "/var/lib/tailmox/location.json";

/** The IDs of the findings about a host that has moved, which `doctor --fix` repairs. */
export const [SITE_CHANGED, QDEVICE_MOVED] = ["site-changed", "qdevice-moved"];

const sightingJson = z.object({
  /** This node's subnet, and the MAC address of its router. */
  network: line,
  router: line,
  /** Whether the host was at this node's site. It is missing if the evidence fitted both answers. */
  isNear: z.boolean().optional(),
});
export type Sighting = z.output<typeof sightingJson>;

const neighbourJson = z.object({
  /** That of corosync. A host that takes over another one's name has a new address. */
  address: line,
  /** The stored sites of this node and of the host, which change when the owner corrects them. */
  sites: line,
  /** The last measurement that gave no reason to doubt those sites. */
  accepted: sightingJson.optional(),
  latest: sightingJson,
});
export type Neighbour = z.output<typeof neighbourJson>;

export const LOCATION_STATE: StateFile<{ neighbours: Neighbour[] }> = {
  path: FILE,
  schema: z.object({ neighbours: z.array(neighbourJson) }),
  records: "which hosts were at this node's site",
  fix: `delete it, and tailmox measures again: rm ${FILE}`,
};
