import { thinFactsOf } from "../model/disks/probed.ts";
import { returnAdvice } from "../model/disks/unreplicated.ts";
import type { GuestConfigs } from "../model/guests/guest-configs.ts";
import { jobsOfGuest } from "../model/placement/checks/volumes.ts";
import type { NodeFacts } from "../model/placement/node-facts.ts";
import type { Finding } from "./finding.ts";

/** Finds the guests that HA or the owner has moved to a replica on LVM-thin, in which Proxmox sees no disks. */
export function disklessFindings({ cluster, guests }: GuestConfigs, nodes: readonly NodeFacts[]): Finding[] {
  return guests.flatMap((guest): Finding[] => {
    const { id, home, title, disks, settings } = guest;
    const disksOn = (name: string) => {
      const node = nodes.find((one) => one.name === name);
      const thin = node && thinFactsOf(cluster.storages, node, [guest]);
      return thin && disks.flatMap(({ dataset = "" }) => thin.volumes.get(dataset) ?? []);
    };
    const replica = disksOn(home)?.find(({ needsPromotion }) => needsPromotion);
    const jobs = jobsOfGuest(cluster, guest);
    const origin = (jobs.find((job) => job.id === replica?.lastJob) ?? jobs[0])?.target;
    // A rollback removes a disk for a moment.
    if (!replica || origin === undefined || settings.has("lock")) return [];
    const old = disksOn(origin);
    const isOnlyReplica = jobs.every(({ target }) => !disksOn(target)?.length);
    const start = guest.ha === undefined ? `; then on ${origin}: ${guest.tool} start ${id}` : "";
    const fix = !old
      ? `if ${origin} has failed: tailmox failover ${origin} ${id}`
      : old.some(({ needsPromotion }) => !needsPromotion)
        ? `its disks are on ${origin}; ${returnAdvice(guest, origin)}${start}`
        : `to continue from its last sync: tailmox restore ${id} ${isOnlyReplica ? "replica" : `replica-${home}`}`;
    return [
      {
        ...{ id: "guest-diskless", level: "danger", guest: id, members: [home], fix },
        what: `${title} cannot start, because ${home} has only a replica of its disks`,
        why: "Proxmox cannot use a replica on LVM-thin. The configuration was probably moved by HA or by hand.",
      },
    ];
  });
}
