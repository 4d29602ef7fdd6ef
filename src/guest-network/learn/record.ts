/** Turns the surveyed LANs into entries of the table. A LAN keeps its ID, because bridges and cards are named after it. */

import type { Lan, NetworkTable } from "../../state/records/network.ts";
import { addressesOn, type Segment } from "./devices.ts";
import { type Candidate, isRecordedIn, type Obstacle } from "./segments.ts";
import { isHostOf } from "./subnet.ts";
import type { Member } from "./survey.ts";

export const MOST_LANS = 250;
/** VRRP, CARP and HSRP use the same MAC addresses at every site (RFC 5798, RFC 2281). */
const VIRTUAL_ROUTER = /^00:00:(?:5e|0c):/;

/**
 * `isUnknown` says whether nothing could be found out about a recorded segment, which then stays as it is. Also returns
 * why members have been left out.
 */
export function recordLans(
  groups: readonly (readonly Member[])[],
  known: Pick<NetworkTable, "lans" | "cards">,
  isUnknown: (node: string, segment: Segment) => boolean,
): { lans: Lan[]; leftOut: Map<Candidate, Obstacle> } {
  const isInUse = (lan: Lan) => known.cards.some((card) => card.lan === lan.id && card.offsite);
  const successors = matchGroups(groups, known.lans, isInUse);
  // An offsite guest depends on its LAN as it was when the guest left.
  const frozen = known.lans.filter((lan) => isInUse(lan) && !successors.has(lan));
  const leftOut = new Map<Candidate, Obstacle>();
  const admit = (group: readonly Member[], before: Lan | undefined): Member[] => {
    const wasThere = ({ candidate }: Member) =>
      Number(before && isRecordedIn(before, candidate.node.name, candidate));
    const sorted = group.toSorted(
      (one, other) =>
        wasThere(other) - wasThere(one) || other.candidate.guests.length - one.candidate.guests.length,
    );
    return sorted.filter(({ candidate }) => {
      const first = sorted.find((other) => other.candidate.node === candidate.node)?.candidate ?? candidate;
      if (frozen.some((lan) => isRecordedIn(lan, candidate.node.name, candidate)))
        leftOut.set(candidate, CHANGED);
      else if (first !== candidate) leftOut.set(candidate, secondBridge(first.bridge));
      return !leftOut.has(candidate);
    });
  };

  const lans = known.lans.flatMap((lan) => {
    if (frozen.includes(lan)) return lan;
    const unknown = Object.entries(lan.bridges).filter(([node, bridge]) =>
      isUnknown(node, { bridge, vlan: lan.vlan }),
    );
    return lanOf(lan.id, admit(successors.get(lan) ?? [], lan), lan, unknown) ?? [];
  });
  const matched = new Set(successors.values());
  for (const group of groups.filter((one) => !matched.has(one))) {
    const taken = new Set(
      [...known.lans, ...lans].map(({ id }) => id).concat(known.cards.map(({ lan }) => lan)),
    );
    let id = 1;
    while (taken.has(id)) id += 1;
    const lan = id <= MOST_LANS && lanOf(id, admit(group, undefined), undefined, []);
    if (lan) lans.push(lan);
    if (id > MOST_LANS) for (const { candidate } of group) leftOut.set(candidate, TOO_MANY);
  }
  return { lans: lans.toSorted((one, other) => one.id - other.id), leftOut };
}

/** Finds the group that continues each recorded LAN. When LANs have split or merged, the closest pair wins. */
function matchGroups(
  groups: readonly (readonly Member[])[],
  known: readonly Lan[],
  isInUse: (lan: Lan) => boolean,
) {
  const pairs = known.flatMap((lan) =>
    groups.flatMap((group) => {
      const same = group.filter(
        ({ candidate, subnet }) => subnet === lan.subnet && candidate.vlan === lan.vlan,
      );
      const hasRouter = same.some(({ gatewayMacs }) => gatewayMacs.includes(lan.gatewayMac));
      // A bridge that has been renamed is recognized by its router.
      const shared = same.filter(({ candidate: { node, bridge } }) =>
        hasRouter ? Object.hasOwn(lan.bridges, node.name) : lan.bridges[node.name] === bridge,
      );
      const exact = shared.filter(({ candidate }) =>
        isRecordedIn(lan, candidate.node.name, candidate),
      ).length;
      const score = (exact > 0 ? 4_000 : 0) + (hasRouter ? 2_000 : 0) + (isInUse(lan) ? 1_000 : 0) + exact;
      if (shared.length > 0) return { lan, group, score };
      // A LAN whose last node was replaced has only its router to be recognized by.
      const isResumed =
        hasRouter && Object.keys(lan.bridges).length === 0 && !VIRTUAL_ROUTER.test(lan.gatewayMac);
      return isResumed ? { lan, group, score: -1 } : [];
    }),
  );
  const successors = new Map<Lan, readonly Member[]>();
  for (const { lan, group } of pairs.toSorted((one, other) => other.score - one.score))
    if (!successors.has(lan) && ![...successors.values()].includes(group)) successors.set(lan, group);
  return successors;
}

function lanOf(
  id: number,
  members: readonly Member[],
  before: Lan | undefined,
  unknown: readonly (readonly [node: string, bridge: string])[],
): Lan | undefined {
  const lead = members.find(({ gateway }) => gateway === before?.gateway) ?? members[0];
  const mac = lead?.gatewayMacs.find((one) => one === before?.gatewayMac) ?? lead?.gatewayMacs[0];
  const base = lead && mac ? { ...lead, gatewayMac: mac, vlan: lead.candidate.vlan } : before;
  const entries = [
    ...unknown.map(([node, bridge]) => ({ node, bridge, addresses: before?.nodeAddresses?.[node] ?? [] })),
    ...members.map(({ candidate, subnet }) => ({
      node: candidate.node.name,
      bridge: candidate.bridge,
      addresses: addressesOn(candidate.node.devices, candidate).flatMap(({ address }) =>
        isHostOf(subnet, address) ? address : [],
      ),
    })),
  ].toSorted((one, other) => one.node.localeCompare(other.node));
  if (!base || entries.length === 0) return undefined;
  const { subnet, gateway, gatewayMac, vlan } = base;
  return {
    id,
    subnet,
    gateway,
    gatewayMac,
    ...(vlan !== undefined && { vlan }),
    bridges: Object.fromEntries(entries.map(({ node, bridge }) => [node, bridge])),
    nodeAddresses: Object.fromEntries(entries.map(({ node, addresses }) => [node, addresses])),
  };
}

const CHANGED: Obstacle = {
  why: "its LAN has changed while guests of that LAN are offsite, so the old entry stays",
  fix: "bring these guests home, then run tailmox network enable again",
};

const TOO_MANY: Obstacle = {
  why: `a cluster can have at most ${MOST_LANS} LANs`,
  fix: "connect the guests to one of the recorded LANs",
};

function secondBridge(first: string): Obstacle {
  return {
    why: `it leads to the same LAN as ${first}, and only one bridge of a node is recorded for each LAN`,
    fix: `connect the guests to ${first}`,
  };
}
