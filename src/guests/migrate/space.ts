import { dirname } from "node:path/posix";
import { size } from "../../format.ts";
import type { Replica } from "../../model/disks/replicas.ts";
import { findShortage, freeUpAdvice, type SpaceNeed, snapshotNeeds } from "../../model/storages/space.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { SNAPSHOT_BYTES } from "../../storage/pool.ts";
import { poolOf } from "../../storage/volume-names.ts";
import { refusal } from "./refusals.ts";

/**
 * Returns a check for the guests that migrate to one node, which share its space. The check throws E_MOVE if the
 * replication run of a migration would fail. It asks for no safety margin, because a migration may be the way off a
 * node that is worse.
 */
export function spaceCheck(): (guest: GuestSetup, facts: Replica) => void {
  const accepted: SpaceNeed[] = [];
  return (guest, { guest: { volumes }, source, target, onSource, onTarget, unsent }) => {
    const before = accepted.filter(({ dataset }) => onTarget.has(dirname(dataset)));
    const ends = [
      [source.name, onSource, snapshotNeeds(onSource, volumes), "the snapshot that a migration takes"],
      [target.name, onTarget, [...before, ...unsent], "the data that has yet to be sent"],
    ] as const;
    for (const [node, datasets, needs, purpose] of ends) {
      const shortage = findShortage(datasets, needs, SNAPSHOT_BYTES);
      if (!shortage) continue;
      const { parent, missing } = shortage;
      throw refusal(
        guest,
        `${parent} on ${node} lacks ${size(missing)} for ${purpose}`,
        freeUpAdvice(node, poolOf(parent), missing),
      );
    }
    accepted.push(...unsent);
  };
}
