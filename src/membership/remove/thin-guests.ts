/** Proxmox cannot use a replica on LVM-thin, and no failover can once the node is gone, so the removal makes the disks. */

import type { Cluster } from "../../cluster/cluster.ts";
import { formatGuests } from "../../format.ts";
import type { Reader } from "../../host/host.ts";
import type { Step } from "../../host/step.ts";
import type { StrandedGuest } from "../../placement/stranded.ts";
import { readSetup } from "../../pve/guests/guest.ts";
import { hasThinJob, jobsOf } from "../../pve/replication/jobs.ts";
import { driver } from "../../storage/disks.ts";
import { replicatedVolumes } from "../../storage/names.ts";
import { matchToReplica } from "../../versions/outdated.ts";

/** This includes the guests that HA or the owner has already moved to their replicas. */
export async function promotionSteps(
  cluster: Cluster,
  node: string,
  stranded: readonly StrandedGuest[],
  remaining: ReadonlyMap<string, Reader | string>,
): Promise<Step[]> {
  const config = await cluster.config();
  const guests = stranded.flatMap(({ id, home, copied }) =>
    home && copied && hasThinJob(config, id) ? { id, home } : [],
  );
  for (const { guest: id, source: home = "", target, kind } of jobsOf(config)) {
    const host = remaining.get(home);
    if (kind !== "thin" || target !== node || typeof host !== "object") continue;
    const volumes = await driver.read(host, replicatedVolumes(await readSetup(config, id)));
    if ([...volumes.values()].some(({ needsPromotion }) => needsPromotion)) guests.push({ id, home });
  }
  const step: Step = {
    name: "disks",
    title: `create the disks of ${formatGuests(guests.map(({ id }) => id))} from the replicas on LVM-thin, without the guests' snapshots`,
    usually: "usually 2 s each",
    do: async () => {
      for (const { id, home } of guests) {
        const [now, target] = await Promise.all([cluster.config(), cluster.node(home)]);
        const guest = await readSetup(now, id);
        if (![node, home].includes(guest.home)) continue;
        await driver.promote(cluster, target, guest);
        if (guest.home !== home) await cluster.guests.reassign(target, guest);
        await matchToReplica(target, now, guest);
      }
      return "created";
    },
  };
  return guests.length > 0 ? [step] : [];
}
