/** Which guests are routers, as far as the files in /etc/pve tell while their node is down. */

import { looksLikeRouter } from "../cluster/guests/boot-needs.ts";
import type { ClusterFacts } from "../cluster/guests/cluster-facts.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { isCovered } from "../quorum/no-quorum/coverage.ts";
import { START_WITHOUT_QUORUM } from "../state/settings/keys.ts";

type Facts = Pick<ClusterFacts, "needed" | "settings">;

/** Whether the guest is the router of the node that has it. */
export function isRouter({ needed }: Facts, guest: GuestSetup): boolean {
  const isRecorded = needed.some((one) => one.isRouter && one.guest === guest.id && one.node === guest.home);
  return isRecorded || looksLikeRouter(guest);
}

export function startsWithoutQuorum({ settings }: Facts, guest: GuestSetup): boolean {
  return isCovered(settings.peek(START_WITHOUT_QUORUM), guest);
}

/**
 * Such a router starts as soon as its node has power again, and that node cannot learn of a failover without it. So it
 * would always run twice.
 */
export function failsOverOnlyByName(facts: Facts, guest: GuestSetup): boolean {
  return isRouter(facts, guest) && startsWithoutQuorum(facts, guest);
}
