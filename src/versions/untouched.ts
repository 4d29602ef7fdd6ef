/** A restore of a guest on LVM-thin leaves alone what the guest's replica leaves out, because its points do not have that either. */

import type { Reader } from "../host/host.ts";
import { type GuestVolume, type Settings, volumesOf } from "../pve/guests/config.ts";
import { withSettings } from "../pve/guests/edit-config.ts";
import { type GuestSetup, setupOf } from "../pve/guests/guest.ts";
import { datasetIn, isThinGuest } from "../pve/guests/storage.ts";
import { jobsOf } from "../pve/replication/jobs.ts";
import { leftOutDisks, planReplica } from "../replica-plan/plan.ts";
import type { PlanFacts } from "../replica-plan/types.ts";
import { isRecordOf, readAdjustments } from "../state/records/adjustments.ts";

type Guest = Pick<GuestSetup, "id" | "tool" | "home">;

/** The keys of the attached disks and mounts that no replica has with these settings. A guest on ZFS has none. */
export function outsidePoints({ id, tool, home }: Guest, settings: Settings, facts: PlanFacts): string[] {
  if (!isThinGuest({ settings }, facts.storages)) return [];
  const guest = setupOf({ id, tool, home, ha: undefined }, withSettings("", settings), facts.storages);
  const targets = jobsOf(facts, id).map(({ target }) => target);
  // The guest keeps its points when its last job is removed.
  const [first = [], ...others] = (targets.length > 0 ? targets : [home]).map((target) =>
    leftOutDisks(planReplica(guest, facts, target))
      .filter(({ use }) => use === "data" || use === "firmware")
      .map(({ volume }) => volume.volid),
  );
  const outside = first.filter((volid) => others.every((volids) => volids.includes(volid)));
  return volumesOf(guest).flatMap(({ slot, volid }) => (outside.includes(volid) ? slot : []));
}

/** The keys that a failover has fitted to the node that has the guest now. They stay so until the failback. */
export async function readAdjustedKeys(here: Reader, guest: GuestSetup, node: string): Promise<string[]> {
  return (await readAdjustments(here))
    .filter((one) => isRecordOf(one, guest) && one.node !== node)
    .flatMap(({ adjustments }) => adjustments.flatMap(({ key, section }) => (section ? [] : key)));
}

/**
 * The keys that stay as they are now when the guest goes back to the settings `then`. A point from the time of a failover
 * lacks these disks, and an older one may name a disk that has been deleted since. `switched` are the volumes that do go back.
 */
export function untouchedKeys(
  guest: Guest & Pick<GuestSetup, "settings">,
  then: Settings,
  facts: PlanFacts,
  switched: readonly { readonly volume: string }[],
): string[] {
  const isSwitched = ({ volid }: GuestVolume) =>
    switched.some(({ volume }) => volume === datasetIn(facts.storages, volid));
  const needed = [then, guest.settings].flatMap((settings) => volumesOf({ settings }).filter(isSwitched));
  const outside = [then, guest.settings].flatMap((settings) => outsidePoints(guest, settings, facts));
  return [...new Set(outside)].filter((key) => !needed.some(({ slot }) => slot === key));
}
