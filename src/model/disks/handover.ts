import type { GuestSetup } from "../../pve/guests/guest.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import type { Cluster } from "../cluster.ts";

/** What a migration needs, besides `sync` and `promote`, of a driver whose replicas Proxmox does not know. */
export interface HandoverDriver {
  /** Whether the guest's disks on `source` are unused, and equal to the version from which `target` has made its own. */
  isCurrent(config: ClusterConfig, guest: GuestSetup, source: PveNode, target: PveNode): Promise<boolean>;
  /**
   * The reverse of `promote`, on a node that does not own the guest. Disks that have changes or snapshots become saved
   * data. `savedMs` names that data on the node that the guest has left, whose job is then reversed.
   */
  demote(cluster: Cluster, node: PveNode, guest: GuestSetup, savedMs: number | undefined): Promise<void>;
}
