/** Freezing a container with a FUSE mount can deadlock it (docs/dev/facts/lvm-thin.md#taking-a-version). */

import type { Reader } from "../../host/host.ts";
import { FIND_FUSE_SERVER } from "../../host/programs.ts";
import { commandFailed, runOrThrow } from "../../host/run.ts";
import { isSet, nextSettings, propertiesOf } from "./config.ts";
import type { GuestSetup } from "./guest.ts";

/** A pending feature counts too. A template never runs. */
export function allowsFuse(guest: GuestSetup): boolean {
  const sections = [guest.settings, nextSettings(guest)];
  return (
    !isSet(guest, "template") &&
    sections.some((one) => isSet({ settings: propertiesOf(one.get("features")) }, "fuse"))
  );
}

/** Ask this only about a container that runs, because one whose processes cannot be seen counts as using it. */
export async function isUsingFuse(node: Reader, guest: GuestSetup): Promise<boolean> {
  if (!allowsFuse(guest)) return false;
  const { stdout } = await runOrThrow(node, [...FIND_FUSE_SERVER, guest.id], commandFailed(node));
  return stdout !== "none\n";
}
