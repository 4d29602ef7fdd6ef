/**
 * A live migration has a process on both nodes, so `lock: migrate` keeps tailmox from stopping a second instance. The
 * lock outlives a migration that is killed, however (docs/facts/proxmox.md#guest-processes).
 */

import type { Host } from "../../host/host.ts";
import type { Cluster } from "../../model/cluster.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";

/** Whether a process of the guest on `node`, which does not own it, may belong to a migration. In doubt, it may. */
export async function mayBeMigrating(
  cluster: Cluster,
  node: Host,
  guest: GuestSetup | undefined,
): Promise<boolean> {
  if (guest?.settings.get("lock") !== "migrate") return false;
  try {
    const home = await cluster.node(guest.home);
    for (const one of [home, node]) if (!(await cluster.replication.isIdle(one, guest.id, 0))) return true;
    // A migration that dies after the handover leaves its source paused, and the other process is then the guest.
    return (await cluster.guests.state(home, guest)) !== "running";
  } catch {
    return true;
  }
}
