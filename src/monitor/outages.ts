/**
 * Tells an outage from its consequences. An outage is a node that is missing from corosync, whatever the checks blame
 * for that at the moment. Its consequences are held back while it lasts and for a while afterwards. One that outlasts
 * this is a problem of its own, and gets its alert then.
 */

import type { InspectedCluster } from "../cluster/inspection/inspected.ts";
import { causeOf, follows } from "../health/diagnose.ts";
import type { Finding } from "../health/finding.ts";
import { isIndependentOfOutages } from "../health/kinds.ts";
import { involves } from "../state/problem.ts";
import { findingOf, type Watched } from "./alerts.ts";

/** An outage is watched under the ID of this finding. */
export const OUTAGE = "member-away";

export function isOutage({ key }: Pick<Watched, "key">): boolean {
  return key.startsWith(`${OUTAGE} `);
}

/** The outage of one node, in the words of the finding that explains it, and that finding unless it is the plain one. */
export function outageOf(node: string, findings: readonly Finding[]): Finding & { readonly cause?: Finding } {
  const plain: Finding = {
    ...{ id: OUTAGE, level: "broken", members: [node] },
    ...{ what: `${node} is offline or unreachable`, why: "Its vote is missing.", fix: "tailmox doctor" },
  };
  const cause = findings.find((one) => one.level === "broken" && follows(plain, one));
  const { what, why, fix } = causeOf(node, findings) ?? plain;
  return { ...plain, what, why, fix, ...(cause && { cause }) };
}

/** For each node that an outage has affected, the seconds since that ended. It is 0 while it lasts. */
export type Affected = Readonly<Record<string, number>>;

/** A node boots, the others read it again, and the step that applies the settings has its next run. */
export const RECOVERY_S = 10 * 60;
/** Proxmox retries a failed replication job after up to 30 minutes, and some facts are read only every 20. */
export const SLOW_RECOVERY_S = 45 * 60;
const RECOVERS_SLOWLY = /^(?:replication|replication-late|first-copy|guest-cannot-start|restless|repeated)$/;

/** The alert of an outage includes these, because they say how bad it is. */
export const ABOUT_VOTES = ["no-quorum", "vote-silent"];
/** These do not name the missing node. They follow from an outage only if they begin at about the same time. */
const NAME_NO_NODE = [
  ...ABOUT_VOTES,
  "no-internet",
  "on-lan",
  "control-server",
  "ha-no-spare-vote",
  "restless",
  "repeated",
];

/** `lagS` is how long after the latest outage that still lasts the finding appeared. It is undefined without one. */
export function isConsequence(finding: Finding, affected: Affected, lagS: number | undefined): boolean {
  const { id } = finding;
  if (id === OUTAGE || isIndependentOfOutages(id)) return false;
  const limitS = RECOVERS_SLOWLY.test(id) ? SLOW_RECOVERY_S : RECOVERY_S;
  const nodes = affectedWithin(affected, limitS);
  if (NAME_NO_NODE.includes(id)) return lagS === undefined ? nodes.length > 0 : lagS <= limitS;
  return involves(finding, nodes);
}

export function affectedWithin(affected: Affected, limitS: number): string[] {
  return Object.entries(affected).flatMap(([node, sinceS]) => (sinceS <= limitS ? node : []));
}

/**
 * A problem whose alert was sent may vanish or name other nodes only because a node has stopped or resumed reporting.
 * This returns the findings as if that had not happened, so that it is neither called resolved nor reported again.
 */
export function withKnownProblems(
  findings: readonly Finding[],
  watched: readonly Watched[],
  { members }: InspectedCluster,
  recovering: readonly string[],
  quorate: boolean,
): Finding[] {
  const silent = members.filter((member) => member.silent !== undefined).map(({ name }) => name);
  const told = watched.filter((one) => one.toldBy !== null && !isOutage(one));
  const known = told.map(findingOf);
  const unsure = new Set([...silent, ...recovering]);
  const isSame = (a: Finding, b: Finding) => {
    const [one, other] = [new Set(a.members), new Set(b.members)];
    const isSameKind = a.id === b.id && a.guest === b.guest;
    return isSameKind && !one.isDisjointFrom(other) && one.symmetricDifference(other).isSubsetOf(unsure);
  };
  const hidden = told
    .filter(({ goneS, supersededS }) => goneS === 0 && supersededS === undefined)
    .map(findingOf)
    .filter((one) => {
      const silentMembers = one.members.filter((name) => silent.includes(name));
      // A node sees its own pools without quorum too.
      if (!quorate)
        return (
          silentMembers.length > 0 || one.subjects?.some((subject) => subject.startsWith("pool:")) !== true
        );
      return silentMembers.some((name) => recovering.includes(name));
    });
  const renamed = findings.map((one) => ({
    ...one,
    members: (known.find((old) => isSame(old, one)) ?? one).members,
  }));
  return [...hidden, ...renamed];
}
