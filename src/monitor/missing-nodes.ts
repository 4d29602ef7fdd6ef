import type { InspectedCluster } from "../cluster/inspection/inspected.ts";
import { isStarting } from "../cluster/inspection/node-facts.ts";
import { plannedOffline, votesOf } from "../cluster/inspection/votes.ts";
import type { Watched } from "./alerts.ts";
import { type Affected, OUTAGE, SLOW_RECOVERY_S } from "./outages.ts";

interface MissingNodes {
  /** The nodes that have an outage now. */
  readonly failed: readonly string[];
  /** What this node has seen of outages that were long enough for an alert. The other monitors get this. */
  readonly remembered: Affected;
  /** The nodes whose problems may follow from a node that is missing now, however briefly. */
  readonly disturbed: readonly string[];
  readonly quorate: boolean;
  /** This node has just booted and has yet to meet the others, which may have sent its alerts already. */
  readonly isArriving: boolean;
}

/** A joining node is listed in corosync.conf before its corosync starts. */
const JOIN_S = 5 * 60;

/** Returns the function to call in each round. */
export function watchMissingNodes(
  saved: Affected,
): (facts: InspectedCluster, watched: readonly Watched[], passedS: number) => MissingNodes {
  let remembered = saved;
  /** For how long each node has been listed, and whether this monitor has seen it online. */
  let listed: ReadonlyMap<string, { readonly forS: number; readonly wasOnline: boolean }> | undefined;
  return (facts, watched, passedS) => {
    const votes = votesOf(facts);
    const quorate = votes?.quorate ?? false;
    const all = facts.members.map(({ name }) => name);
    const online = facts.members.filter(({ id }) => votes?.presentIds.includes(id)).map(({ name }) => name);
    const before = listed;
    listed = new Map(
      all.map((name) => {
        const known = before?.get(name);
        const forS = known ? known.forS + passedS : before ? 0 : Infinity;
        return [name, { forS, wasOnline: known?.wasOnline === true || online.includes(name) }];
      }),
    );
    const isBooting = facts.members.some((member) => member.here && isStarting(member));
    const isNoted = (name: string) => watched.some((one) => one.key === `${OUTAGE} ${name}` && one.isNoted);
    const awaited = [...listed]
      .filter(([name, { forS, wasOnline }]) => !wasOnline && (isBooting || forS < JOIN_S) && !isNoted(name))
      .map(([name]) => name);
    // The votes are those of the side with quorum. An outage is over only when this node sees the other one again.
    const seen = (facts.members.find(({ here }) => here)?.quorum ?? votes)?.presentIds ?? [];
    const missing = facts.members
      .filter(({ name, id }) => (votes && !online.includes(name)) || (isNoted(name) && !seen.includes(id)))
      .map(({ name }) => name);
    const excused = [...awaited, ...plannedOffline(facts).map(({ name }) => name)];
    const failed = missing.filter((name) => !excused.includes(name));
    // Without quorum, nothing works on the remaining nodes either.
    const spread = (names: readonly string[]) => (names.length > 0 && !quorate ? all : names);
    // An outage still has its consequences after the owner has marked the node as away.
    const lasting = spread(missing.filter((name) => isNoted(name) || remembered[name] === 0));
    remembered = Object.fromEntries([
      ...Object.entries(remembered).flatMap(([name, sinceS]) =>
        sinceS > SLOW_RECOVERY_S ? [] : [[name, sinceS + passedS] as const],
      ),
      ...lasting.map((name) => [name, 0] as const),
    ]);
    const isArriving = isBooting && !quorate && awaited.length > 0;
    return { failed, remembered, disturbed: spread([...failed, ...awaited]), quorate, isArriving };
  };
}
