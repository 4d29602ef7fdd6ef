/** What the dashboard says about each guest, besides what becomes of it if its node fails. */

import type { InspectedCluster } from "../cluster/inspection/inspected.ts";
import type { GuestProtection } from "../health/guest-protection.ts";
import { missingNodes, namesOf } from "../health/situation/missing.ts";
import type { LocatedGuest, Situation } from "../health/situation/schema.ts";
import { lastTests } from "../health/test-failovers.ts";
import { placeOf } from "../versions/backups.ts";
import type { ClusterView } from "./view.ts";

type Row = NonNullable<ClusterView["guests"]>[number];

interface Sources extends Pick<ClusterView, "copies"> {
  readonly situation: Situation;
  readonly assessed: readonly GuestProtection[];
}

export function guestRows(
  facts: InspectedCluster,
  guests: readonly LocatedGuest[],
  { copies, situation, assessed }: Sources,
): Row[] {
  const tests = lastTests(facts);
  const { unreachable, away } = missingNodes(facts);
  const offline = namesOf([...unreachable, ...away]);
  const reported = Map.groupBy(copies, ({ guest }) => guest);
  const assessments = new Map(assessed.map(({ guest, assessment }) => [guest.id, assessment]));
  return guests.map((located) => {
    const { node = "", source } = assessments.get(located.guest) ?? {};
    // The assessment can be 20 minutes old, while a guest's node reports each replication run within two.
    const points = [
      ...(reported.get(located.guest) ?? []).flatMap(({ kind, place, time, node: from }) =>
        kind === "replica" && time !== null && from === located.node ? { kind, place, time } : [],
      ),
      ...(source?.kind === "replica"
        ? [{ kind: source.kind, place: node, time: source.syncedMs / 1000 }]
        : []),
      ...(source?.kind === "backup"
        ? [
            {
              kind: source.kind,
              place: placeOf(source.backup.storage, node),
              time: source.backup.timeMs / 1000,
            },
          ]
        : []),
    ].filter(({ place }) => place !== located.node && !offline.includes(place));
    // A failover takes a backup only if there is no replica.
    const [best = null] = points.sort((a, b) => b.kind.localeCompare(a.kind) || b.time - a.time);
    const isLost = situation.guests.some((one) => one.guest === located.guest && one.state === "unprotected");
    const test = tests.get(located.guest);
    return {
      ...located,
      recoveryPoint: isLost ? null : best,
      lastTest: test
        ? { time: Math.floor(test.atMs / 1000), outcome: test.outcome, message: test.message }
        : null,
    };
  });
}
