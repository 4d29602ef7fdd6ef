/** The dashboard's events about nodes and guests. Unlike alerts, they are recorded at once. */

import { z } from "zod";
import type { InspectedCluster } from "../cluster/inspection/inspected.ts";
import { isStarting } from "../cluster/inspection/node-facts.ts";
import { votesOf } from "../cluster/inspection/votes.ts";
import { listed } from "../format.ts";
import { isOrAre } from "../health/situation/answer.ts";
import { failoverRecords } from "../health/situation/guests.ts";
import { missingNodes, namesOf } from "../health/situation/missing.ts";
import type { LocatedGuest } from "../health/situation/schema.ts";
import type { History } from "./history.ts";
import type { ClusterView } from "./view.ts";

type Event = ClusterView["events"][number];

/** It is saved, so that a restart of the monitor neither repeats nor misses an event. */
const lastState = z.object({
  /** The nodes that have been seen online. A node that is joining has not failed. */
  seen: z.array(z.string()),
  offline: z.array(z.string()),
  quorate: z.boolean(),
  /** By VMID. `from` is the node from which the guest has failed over. */
  guests: z.record(z.string(), z.object({ node: z.string(), from: z.string().nullable() })),
});
type State = z.infer<typeof lastState>;

/** Returns the function to call in each round. `guests` is undefined if they could not be read. */
export function watchEvents(
  notes: Pick<History, "note" | "noted">,
): (facts: InspectedCluster, guests: readonly LocatedGuest[] | undefined, nowS: number) => Event[] {
  let last = lastState.safeParse(notes.noted("cluster")).data;
  return (facts, guests, nowS) => {
    const votes = votesOf(facts);
    // A node that is booting has yet to find the others, and its /etc/pve is out of date.
    if (!votes || (!votes.quorate && facts.members.some((one) => one.here && isStarting(one)))) return [];
    const all = namesOf(facts.members);
    const before: State = last ?? { seen: all, offline: [], quorate: true, guests: {} };
    const online = namesOf(facts.members.filter(({ id }) => votes.presentIds.includes(id)));
    const seen = all.filter((name) => online.includes(name) || before.seen.includes(name));
    const places = guests?.map(({ guest, node, failedOverFrom }) => {
      const was = before.guests[guest];
      // A failback deletes the record, and that may be read before the guest's new node is.
      return [guest, { node, from: failedOverFrom ?? (was?.node === node ? was.from : null) }] as const;
    });
    const now: State = {
      seen,
      offline: seen.filter((name) => !online.includes(name)),
      quorate: votes.quorate,
      guests: places ? Object.fromEntries(places) : before.guests,
    };
    const events = [
      ...nodeEvents(facts, before, now).map((one) => ({ ...one, time: nowS })),
      ...(guests ?? []).flatMap((guest) => guestEvent(facts, guest, before, now, nowS)),
    ];
    if (JSON.stringify(now) !== JSON.stringify(last)) notes.note("cluster", now);
    last = now;
    return events;
  };
}

function nodeEvents(facts: InspectedCluster, before: State, now: State): Omit<Event, "time">[] {
  const missing = missingNodes(facts);
  const left = (nodes: InspectedCluster["members"]) =>
    namesOf(nodes).filter((name) => now.offline.includes(name) && !before.offline.includes(name));
  const back = before.offline.filter((name) => now.seen.includes(name) && !now.offline.includes(name));
  const about = (names: readonly string[], level: Event["level"], what: string) =>
    names.length === 0 ? [] : [{ level, text: `${listed(names)} ${what}` }];
  const quorum = now.quorate
    ? ({ level: "good", text: "Quorum was restored" } as const)
    : ({ level: "broken", text: "Quorum was lost" } as const);
  return [
    ...about(left(missing.unreachable), "broken", "became unreachable"),
    ...about(left(missing.disconnected), "broken", "dropped out of the cluster"),
    ...about(left(missing.away), "advice", "went offline on purpose"),
    ...about(back, "good", `${isOrAre(back)} back online`),
    ...(now.quorate === before.quorate ? [] : [quorum]),
  ];
}

function guestEvent(
  facts: InspectedCluster,
  located: LocatedGuest,
  before: State,
  now: State,
  nowS: number,
): Event[] {
  const { guest, name, node, failedOverFrom } = located;
  const last = before.guests[guest];
  if (!last || last.node === node) return [];
  const title = `Guest ${guest}${name === null ? "" : ` (${name})`}`;
  const way = `from ${last.node} to ${node}`;
  if (last.from === node) return [{ time: nowS, level: "good", text: `${title} failed back ${way}` }];
  // HA leaves no record.
  const wasLost = before.offline.includes(last.node) && now.offline.includes(last.node);
  if (failedOverFrom !== last.node && !wasLost)
    return [{ time: nowS, level: "good", text: `${title} migrated ${way}` }];
  // The failed node's own monitor learns of the failover only when that node returns.
  const record = failoverRecords(facts).findLast((one) => one.guest === guest && one.fromNode === last.node);
  const time = record ? Math.min(nowS, Math.floor(record.takenMs / 1000)) : nowS;
  return [{ time, level: "advice", text: `${title} failed over ${way}` }];
}
