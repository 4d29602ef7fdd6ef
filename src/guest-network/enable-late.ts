/**
 * Lets `network enable` do without a node that is down, and without the guests that have left it. It takes that node's LANs
 * from the record that the node kept while it was online, and its guests' addresses from their configurations.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { looksLikeRouter } from "../cluster/guests/boot-needs.ts";
import type { ClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { failbackNodeOf } from "../cluster/guests/left-out.ts";
import { whyUnreachable } from "../cluster/guests/reach.ts";
import { misplacedCards } from "../cluster/guests/wiring.ts";
import { isSameSite } from "../cluster/sites/sites.ts";
import { formatGuests } from "../format.ts";
import type { Step } from "../host/step.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { readAdjustments } from "../state/records/adjustments.ts";
import { readFailovers } from "../state/records/failover-file.ts";
import { isOnLan, type Lan, type NetworkTable, shareLan } from "../state/records/network.ts";
import { withLearned } from "./addresses.ts";
import type { Discovery } from "./lans.ts";
import { isRecordOf, type Observation } from "./learn/observe.ts";
import { plugsOf } from "./learn/plugs.ts";
import { MOST_LANS } from "./learn/record.ts";
import { isRecordedIn } from "./learn/segments.ts";
import { repairCards } from "./rewire.ts";
import { untilServing } from "./wait.ts";

/** Adds the recorded LANs of the nodes that could not be asked, unless the table has them already. */
export function withRecordedLans(
  discovery: Discovery,
  { nodeLans, settings }: Pick<ClusterFacts, "nodeLans" | "settings">,
): Discovery {
  const lans = [...discovery.lans];
  for (const { node, lans: own } of nodeLans) {
    if (!discovery.unreached.includes(node) || lans.some((lan) => isOnLan(lan, node))) continue;
    for (const lan of own) {
      // Virtual routers have the same MAC address at every site.
      const isSame = ({ subnet, vlan, gatewayMac, bridges }: Lan) =>
        subnet === lan.subnet &&
        vlan === lan.vlan &&
        gatewayMac === lan.gatewayMac &&
        Object.keys(bridges).some((other) => isSameSite(settings, node, other));
      const same = lans.find(isSame);
      const id = 1 + Math.max(0, ...lans.map((one) => one.id));
      if (same)
        lans[lans.indexOf(same)] = {
          ...same,
          bridges: { ...same.bridges, ...lan.bridges },
          nodeAddresses: { ...same.nodeAddresses, ...lan.nodeAddresses },
        };
      else if (id <= MOST_LANS) lans.push({ ...lan, id });
    }
  }
  return { ...discovery, lans };
}

/** A guest whose cards cannot be observed on the node where they belong. */
export interface AbsentGuest {
  readonly guest: GuestSetup;
  /** Its node if that is down, or the node from which it has failed over. */
  readonly origin: string;
}

export async function readAbsentGuests(
  cluster: Cluster,
  members: readonly string[],
  { unreached }: Discovery,
): Promise<AbsentGuest[]> {
  const [adjustments, failovers, lists] = await Promise.all([
    readAdjustments(cluster.here),
    readFailovers(cluster.here),
    Promise.all(members.map((name) => cluster.guests.list(name))),
  ]);
  return lists.flat().flatMap((guest) => {
    const origin = failbackNodeOf({ adjustments, failovers }, guest) ?? guest.home;
    return origin !== guest.home || unreached.includes(origin) ? { guest, origin } : [];
  });
}

/** Records their cards on the LANs of their origin. Otherwise, the site to which a guest has failed over would become its home. */
export function withAbsentGuests(table: NetworkTable, absent: readonly AbsentGuest[]): NetworkTable {
  return absent.reduce((before, { guest, origin }) => {
    const hasLeft = origin !== guest.home;
    if (hasLeft && shareLan(before, origin, guest.home)) return before;
    const seen = plugsOf(guest)
      .filter((plug) => !before.cards.some((card) => isRecordOf(card, plug)))
      .map(
        (plug): Observation => ({
          ...plug,
          lan: before.lans.find((lan) => isRecordedIn(lan, origin, plug))?.id,
          ...{ isContainer: guest.tool === "pct", isRunning: false, isDhcpServer: false },
          ...{ routerOf: undefined, looksLikeRouter: looksLikeRouter(guest) },
          ...{ expected: undefined, answered: [] },
        }),
      );
    const next = withLearned(before, { node: origin, seen, gone: [] });
    // Without an address, a card would have no network behind the isolated bridge. Where it is, it may have a lease.
    const cards = next.cards.map((card) =>
      hasLeft && seen.some((plug) => isRecordOf(card, plug)) && whyUnreachable(card.guest, card.key, card)
        ? { ...card, mappedOn: [guest.home] }
        : card,
    );
    return { ...next, cards };
  }, table);
}

/** Gives the guests that have failed over their addresses back. It follows the start of the service. */
export function reconnectSteps(
  cluster: Cluster,
  table: NetworkTable,
  absent: readonly AbsentGuest[],
): Step[] {
  return absent.flatMap(({ guest, origin }): Step | [] => {
    const cards = misplacedCards(table, guest);
    const isKnown = cards.every(({ key, entry }) => !whyUnreachable(guest.id, key, entry));
    if (origin === guest.home || cards.length === 0 || !isKnown) return [];
    const addresses = cards.map(({ entry }) => entry?.address).join(", ");
    return {
      name: `guest ${guest.id}`,
      title: `connect ${guest.title}, which has failed over to ${guest.home}, under its address ${addresses}`,
      usually: "usually 5 s",
      optional: guest.id,
      do: async () => {
        await untilServing(await cluster.node(guest.home), table);
        return (await repairCards(cluster, guest.id))
          ? "connected"
          : { warning: "NOT connected, because the guest is busy. Run tailmox network enable again" };
      },
    };
  });
}

/** The warning about the guests that have failed over, and stay on the LAN of the other site. */
export function describeStaying({ cards }: NetworkTable, absent: readonly AbsentGuest[]): string[] {
  const ids = absent
    .filter(({ guest }) => cards.some((card) => card.guest === guest.id && card.mappedOn && !card.address))
    .map(({ guest }) => guest.id);
  return ids.length === 0
    ? []
    : [
        `The address of ${formatGuests(ids)} at home is not known, so the LAN of the other site is used until the failback.`,
      ];
}
