/** Freezing a container with a FUSE mount can deadlock it (docs/dev/facts/lvm-thin.md#taking-a-version). */

import { isSet, nextSettings, propertiesOf } from "./config.ts";
import type { GuestSetup } from "./guest.ts";

/** A pending feature counts too. A template never runs. */
export function usesFuse(guest: GuestSetup): boolean {
  const sections = [guest.settings, nextSettings(guest)];
  return (
    !isSet(guest, "template") &&
    sections.some((one) => isSet({ settings: propertiesOf(one.get("features")) }, "fuse"))
  );
}
