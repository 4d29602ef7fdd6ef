/** Leads the owner from a pool that has failed on a running node to the replicas of its guests. */

import type { GuestConfigs } from "../cluster/guests/guest-configs.ts";
import type { InspectedCluster } from "../cluster/inspection/inspected.ts";
import { isStarting } from "../cluster/inspection/node-facts.ts";
import { formatGuests } from "../format.ts";
import type { NodeFacts } from "../placement/node-facts.ts";
import { isSet } from "../pve/guests/config.ts";
import { describeLost, findLostDisks, type LostDisks, lostAdvice } from "../storage/lost.ts";
import { thinFactsOf } from "../storage/probed.ts";
import type { Finding } from "./finding.ts";

type Known = Pick<GuestConfigs, "cluster" | "guests"> & { readonly nodes: readonly NodeFacts[] };

export function lostDiskFindings({ members }: InspectedCluster, known: Known): Finding[] {
  const { cluster, nodes } = known;
  const guests = known.guests.filter((guest) => !isSet(guest, "template"));
  return nodes.flatMap((node): Finding[] => {
    const member = members.find(({ name }) => name === node.name);
    if (!member?.isRead || isStarting(member)) return [];
    const lost = findLostDisks(cluster, node, guests).filter(
      (one) => one.cause === "pool" || hasOnlyReplicas(known, one),
    );
    if (lost.length === 0) return [];
    return [
      {
        id: "disks-lost",
        level: "broken",
        members: [node.name],
        guests: lost.map(({ guest }) => guest.id),
        what: `${formatGuests(lost.map(({ guest }) => guest.id))} cannot run, because ${describeLost(lost)}`,
        why: "A migration needs those disks, but a failover starts from the replicas. If the pool can be repaired, waiting loses no data.",
        fix: lostAdvice(lost),
      },
    ];
  });
}

/** If any node has disks that Proxmox can start from, as a replica on ZFS is, "guest-diskless" leads there. */
function hasOnlyReplicas({ cluster, nodes }: Known, { guest, names }: LostDisks): boolean {
  const found = nodes.map((node) => {
    const thin = thinFactsOf(cluster.storages, node, [guest]);
    return thin && names.flatMap((name) => thin.volumes.get(name) ?? []);
  });
  return (
    found.some((volumes) => volumes?.length) &&
    found.every((volumes) => volumes?.every(({ needsPromotion }) => needsPromotion))
  );
}
