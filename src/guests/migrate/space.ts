import { dirname } from "node:path/posix";
import { size } from "../../format.ts";
import type { ReplicaFacts } from "../../model/disks/zfs/sync/facts.ts";
import { snapshotNeeds } from "../../model/disks/zfs/sync/refusals.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { findShortage, freeUpAdvice, SNAPSHOT_BYTES, type SpaceNeed } from "../../storage/zfs/capacity.ts";
import { commonSnapshot, writtenSince } from "../../storage/zfs/compare.ts";
import { refusal } from "./refusals.ts";

/**
 * Returns a check for the guests that migrate to one node, which share its space. The check throws E_MOVE if the
 * replication run of a migration would fail. It asks for no safety margin, because a migration may be the way off a
 * node that is worse.
 */
export function spaceCheck(): (guest: GuestSetup, facts: ReplicaFacts) => void {
  const accepted: SpaceNeed[] = [];
  return (guest, { guest: { volumes }, source, target, onSource, onTarget }) => {
    const disks = volumes.flatMap(({ dataset }) => {
      const volume = onSource.get(dataset);
      return volume ? { dataset, volume } : [];
    });
    const sent = disks.map(({ dataset, volume }) => ({
      dataset,
      bytes: writtenSince(volume, commonSnapshot(volume, onTarget.get(dataset))),
    }));
    const before = accepted.filter(({ dataset }) => onTarget.has(dirname(dataset)));
    const ends = [
      [source.name, onSource, snapshotNeeds(disks), "the snapshot that a migration takes"],
      [target.name, onTarget, [...before, ...sent], "the data that has yet to be sent"],
    ] as const;
    for (const [node, datasets, needs, purpose] of ends) {
      const shortage = findShortage(datasets, needs, SNAPSHOT_BYTES);
      if (!shortage) continue;
      const { parent, missing } = shortage;
      throw refusal(
        guest,
        `${parent} on ${node} lacks ${size(missing)} for ${purpose}`,
        freeUpAdvice(node, parent.split("/")[0], missing),
      );
    }
    accepted.push(...sent);
  };
}
