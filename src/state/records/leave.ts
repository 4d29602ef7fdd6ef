import { z } from "zod";
import type { StateFile } from "../../host/state-file.ts";
import { membershipJson, nodeName } from "../../pve/membership.ts";
import type { Membership } from "../../pve/types.ts";

/** The state before the first change. It is kept on disk while this host leaves, because /etc/pve loses it. */
const leavingJson = z.object({
  node: nodeName,
  /** This host's address on link 0. */
  address: z.string(),
  /** The cluster's membership, still including this host. */
  place: membershipJson,
  /** The VMIDs of its guests. */
  guests: z.array(z.string()),
  /** The guests that lose "Start at boot", because this node was removed and the cluster may run them. */
  heldBack: z.array(z.string()).optional(),
  /** The SSH host keys of the other nodes, by name. */
  hostKeys: z.record(z.string(), z.object({ type: z.string(), key: z.string() })),
  /** The other nodes' root keys, which must no longer be accepted here. */
  rootKeys: z.array(z.string()).default([]),
  /** The directory of the configuration backup. `saved` lists the files in it, and `absent` those that did not exist. */
  copies: z.string(),
  saved: z.array(z.string()),
  absent: z.array(z.string()),
});

export type Leaving = Readonly<Omit<z.infer<typeof leavingJson>, "place">> & { readonly place: Membership };

const FILE = "/var/lib/tailmox/leaving.json";

export const LEAVE_STATE: StateFile<z.infer<typeof leavingJson>> = {
  path: FILE,
  schema: leavingJson,
  indent: 1,
  records: "the state of this node before an unfinished tailmox leave",
  fix:
    `delete the record, which only costs the ability to resume: rm ${FILE}. If pvecm status still shows the cluster, ` +
    "run tailmox leave again. Otherwise finish by hand (see tailmox help recovery); the old /etc/pve is in " +
    "/var/lib/tailmox/backups/leave-TIME",
};
