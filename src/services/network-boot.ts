/**
 * During a move, a guest's configuration names the bridges of another node (src/guest-network/rewire.ts). If its node
 * boots in that state, the guest would not start, or would start on another site's LAN. `pve-guests` therefore waits for
 * tailmox-network-boot.service.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { reasonOf } from "../errors.ts";
import { settleCards } from "../guest-network/rewire.ts";
import { clock } from "../host/clock.ts";
import { readConfigFiles } from "../pve/guests/guest.ts";
import { lacksQuorum, listRunning } from "../pve/membership.ts";
import { readNetwork } from "../state/records/network.ts";

/** A node that returns has quorum a moment before its /etc/pve is current. */
const CATCH_UP_MS = 2_000;

/** It ignores a guest's lock, because no task has survived the boot, and the user will unlock the guest and start it. */
export async function settleAtBoot(cluster: Cluster): Promise<void> {
  const { here } = cluster;
  while (await lacksQuorum(here)) await clock.sleep(500);
  await clock.sleep(CATCH_UP_MS);
  const offsite = (await readNetwork(here))?.cards.filter((card) => card.offsite) ?? [];
  for (const guest of await readConfigFiles(here, here.name)) {
    // A guest that HA has started already must be replugged, which the service does.
    if (!offsite.some((card) => card.guest === guest.id) || (await listRunning(here)).includes(guest.id))
      continue;
    await settleCards(cluster, here, guest).catch((error: unknown) => console.error(reasonOf(error)));
  }
}
