/** Which guests a failover starts when the owner names none. The plan, the tests and every report ask here. */

import type { ClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { type GuestSetup, isMeantToRun } from "../pve/guests/guest.ts";
import { failsOverOnlyByName } from "./routers.ts";

type Facts = Pick<ClusterFacts, "guestPower">;

/** Whether the guest starts at boot, is kept running by HA, or was running when its node last recorded that. */
export function failsOverUnasked(facts: Facts, guest: GuestSetup): boolean {
  return isMeantToRun(guest) || (guest.ha === undefined && wasRunning(facts, guest) === true);
}

/** It is undefined if the guest's node has not recorded that. */
function wasRunning({ guestPower }: Facts, { id }: Pick<GuestSetup, "id">): boolean | undefined {
  return guestPower.find(({ guest }) => guest === id)?.isRunning;
}

/** Whether a guest that a failover leaves out may have been running nevertheless. */
export function mayHaveRun(facts: Facts, guest: GuestSetup): boolean {
  return guest.ha === undefined && wasRunning(facts, guest) === undefined;
}

/** Why a failover starts the guest only if the owner names it, or undefined if it needs no name. */
export function whyOnlyByName(
  facts: Facts & Pick<ClusterFacts, "needed" | "settings">,
  guest: GuestSetup,
): "router" | "off" | "unrecorded" | undefined {
  if (failsOverOnlyByName(facts, guest)) return "router";
  if (failsOverUnasked(facts, guest)) return undefined;
  return mayHaveRun(facts, guest) ? "unrecorded" : "off";
}
