/** Makes the heartbeat follow the verdict, if the owner has asked it to cover the protection of the guests. */

import type { InspectedCluster } from "../../cluster/inspection/inspected.ts";
import { formatGuests } from "../../format.ts";
import { guestsOf } from "../../state/problem.ts";
import { HEARTBEAT_COVERS } from "../../state/settings/keys.ts";
import type { Finding } from "../finding.ts";
import { leavesUnprotected } from "../kinds.ts";
import type { KnownGuests } from "../situation/guests.ts";
import { figuresOf } from "./figures.ts";
import type { GuestState } from "./states.ts";

/** These last until the owner acts, and so may an old backup. The other states of danger always have a finding of their own. */
const LASTING: readonly GuestState[] = ["unprotected", "blocked", "same-site", "partial"];

/**
 * One finding stands for all guests that are not protected, and that none of the `others` reports. Its alert says why the
 * heartbeat stops, and can be dismissed.
 */
export function heartbeatFindings(
  facts: InspectedCluster,
  known: KnownGuests,
  others: readonly Finding[],
  nowMs: number,
): Finding[] {
  if (known.cluster.settings.peek(HEARTBEAT_COVERS) !== "protection") return [];
  const reported = others
    .filter(({ id, level }) => level !== "advice" && leavesUnprotected(id))
    .flatMap(guestsOf);
  const exposed = (figuresOf(facts, known, nowMs).guests ?? []).filter(
    ({ guest, state, source }) =>
      (LASTING.includes(state) || (state === "behind" && source === "backup")) && !reported.includes(guest),
  );
  if (exposed.length === 0) return [];
  const guests = exposed.map(({ guest }) => guest);
  return [
    {
      id: "guests-not-protected",
      level: "danger",
      members: [...new Set(exposed.map(({ node }) => node))],
      guests,
      what: `a failover would not start ${formatGuests(guests)}, or not with complete and recent data`,
      why: `The heartbeat stops while a guest is not protected, because ${HEARTBEAT_COVERS.key} is protection.`,
      fix: "tailmox status says what each guest lacks, and how to add it or to do without it",
    },
  ];
}
