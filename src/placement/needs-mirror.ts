/** Decides which directories of a guest need a mirror, because nothing else brings them to another node. It is pure. */

import type { ClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { backingOfPath, isAtSiteOf } from "../cluster/storages/locate.ts";
import { savedDisks } from "../pve/guests/backup-target.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { isAvailableOn, storageOf } from "../pve/guests/storage.ts";
import { leftOutDisks, planReplica, stepOf } from "../replica-plan/plan.ts";
import type { DirectorySource } from "./directories.ts";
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
