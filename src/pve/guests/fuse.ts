/** Freezing a container with a FUSE mount can deadlock it (docs/facts/lvm-thin.md#taking-a-version). */

import { isThin } from "../../storage/volume-names.ts";
import { isSet, nextSettings, propertiesOf } from "./config.ts";
import type { GuestSetup } from "./guest.ts";

/**
 * Whether a sync of these volumes would need to freeze a container that may use FUSE. Proxmox's replication always freezes.
 * On LVM-thin, only several mounted volumes need it, so unused volumes and whatever is left out do not count.
 */
export function mayHangWhenFrozen(guest: GuestSetup, replicated: readonly string[]): boolean {
  if (!usesFuse(guest)) return false;
  const mounted = guest.disks.filter(({ dataset }) => dataset !== undefined && replicated.includes(dataset));
  return !replicated.every(isThin) || mounted.length > 1;
}

/** A pending feature counts too. A template never runs. */
export function usesFuse(guest: GuestSetup): boolean {
  const sections = [guest.settings, nextSettings(guest)];
  return (
    !isSet(guest, "template") &&
    sections.some((one) => isSet({ settings: propertiesOf(one.get("features")) }, "fuse"))
  );
}
