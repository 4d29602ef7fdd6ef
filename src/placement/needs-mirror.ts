/** Decides which directories of a guest need a mirror, because nothing else brings them to another node. It is pure. */

import type { ClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { backingOfPath, isAtSiteOf } from "../cluster/storages/locate.ts";
import { savedDisks } from "../pve/guests/backup-target.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { isAvailableOn, storageOf } from "../pve/guests/storage.ts";
import { leftOutDisks, planReplica, stepOf } from "../replica-plan/plan.ts";
import type { ReplicaPlan, UnreplicatedDisk } from "../replica-plan/types.ts";
import { REPLICATE_DIRECTORIES } from "../state/settings/keys.ts";
import { type DirectorySource, sourcesOf } from "./directories.ts";
import { isLeftOutByChoice } from "./left-out.ts";

export function needsMirror(
  facts: ClusterFacts,
  guest: GuestSetup,
  source: DirectorySource,
  target: string,
): boolean {
  const { id, path, volume } = source;
  if (isLeftOutByChoice(facts, guest, id)) return false;
  if (volume?.storageId !== undefined) {
    const plan = planReplica(guest, facts, target);
    if (stepOf(plan) === "none") return !savedDisks(guest).some(({ volid }) => volid === id);
    const storage = storageOf(facts.storages, id);
    // The replica of the guest that owns such a volume may have it.
    const isShared = storage !== undefined && isAvailableOn(storage, target);
    return leftOutDisks(plan).some(
      (one) => one.volume.volid === id && !(one.reason === "other-owner" && isShared),
    );
  }
  // A server at another site outlasts the guest's own.
  const { machines } = backingOfPath(facts, path, false, guest.home);
  return machines.length === 0 || machines.some((one) => isAtSiteOf(facts, one, guest.home) !== false);
}

/** The disks that a replica leaves out, without the directories that the mirrors bring while their setting is on. */
export function unmirroredDisks(facts: ClusterFacts, plan: ReplicaPlan): UnreplicatedDisk[] {
  const { guest, target } = plan;
  const sources = facts.settings.peek(REPLICATE_DIRECTORIES)
    ? sourcesOf(facts, guest.home, guest.settings)
    : [];
  return leftOutDisks(plan).filter(
    ({ volume }) => !sources.some((one) => one.id === volume.volid && needsMirror(facts, guest, one, target)),
  );
}
