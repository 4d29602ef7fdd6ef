/** What `tailmox network` reports. It relies on what the nodes' services see, and sends nothing to the guests. */

import type { Cluster } from "../cluster/cluster.ts";
import { currentStatus } from "../cluster/guest-network/context.ts";
import { readNetworkFacts } from "../cluster/guest-network/facts.ts";
import { findNetworkProblems, type NetworkProblem } from "../cluster/guest-network/problems.ts";
import { whyUnreachable } from "../cluster/guests/reach.ts";
import { findCard, isIsolated, type KnownCard } from "../cluster/guests/wiring.ts";
import { isSet, networkCardsOf } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { listRunning } from "../pve/membership.ts";
import { type Card, isOnLan, type NetworkTable, readNetwork } from "../state/records/network.ts";
import type { NetworkStatus } from "../state/records/network-status.ts";

/** The `result` of `tailmox network --json`. */
export interface NetworkList {
  readonly enabled: boolean;
  readonly lans: readonly {
    readonly id: number;
    readonly subnet: string;
    readonly gateway: string;
    readonly vlan: number | null;
    readonly nodes: readonly string[];
  }[];
  /** One row for each network card that is plugged into a bridge. */
  readonly guests: readonly CardRow[];
  readonly problems: readonly NetworkProblem[];
}

export interface CardRow {
  readonly guest: string;
  readonly name: string | null;
  readonly card: string;
  readonly mac: string | null;
  readonly address: string | null;
  readonly addressFrom: NonNullable<Card["addressFrom"]> | null;
  /** The ID of its home LAN, or null if its bridge leads to none. */
  readonly lan: number | null;
  /** The nodes of its home LAN. */
  readonly home: readonly string[];
  readonly node: string;
  /** It is null if the node is offline or did not answer. */
  readonly running: boolean | null;
  /** It is on the isolated bridge of a node at another site. */
  readonly offsite: boolean;
  /** Only what has been confirmed. */
  readonly reachableFrom: readonly ("home LAN" | "tailnet")[];
  readonly note: string | null;
}

interface View {
  readonly table: NetworkTable;
  /** The current status of each online node's service. */
  readonly statuses: ReadonlyMap<string, NetworkStatus>;
  /** The VMIDs that run on each node that has answered. */
  readonly running: ReadonlyMap<string, readonly string[]>;
}

export async function listNetwork(cluster: Cluster): Promise<NetworkList> {
  const [{ members }, table] = await Promise.all([cluster.status(), readNetwork(cluster.here)]);
  const facts = await readNetworkFacts(cluster);
  const problems = facts ? findNetworkProblems(facts) : [];
  if (!table) return { enabled: false, lans: [], guests: [], problems };
  const online = (facts?.nodes ?? []).filter(({ isOnline }) => isOnline);
  const statuses = online.flatMap(({ name, service }) => {
    const status = service && currentStatus(service);
    return status ? [[name, status] as const] : [];
  });
  const answered = online.flatMap(({ name, service }) => (service ? name : []));
  const view = { table, statuses: new Map(statuses), running: await readRunning(cluster, answered) };
  const guests = (await Promise.all(members.map(({ name }) => cluster.guests.list(name))))
    .flat()
    .filter((guest) => !isSet(guest, "template"))
    .sort((a, b) => Number(a.id) - Number(b.id));
  const lans = table.lans.map(({ id, subnet, gateway, vlan = null, bridges }) => ({
    id,
    subnet,
    gateway,
    vlan,
    nodes: Object.keys(bridges),
  }));
  return { enabled: true, lans, guests: guests.flatMap((guest) => rowsOf(view, guest)), problems };
}

async function readRunning(cluster: Cluster, nodes: readonly string[]): Promise<View["running"]> {
  const found = [...(await cluster.tryNodes(nodes))].map(async ([name, login]) =>
    login.kind === "host" ? [[name, await listRunning(login.host)] as const] : [],
  );
  return new Map((await Promise.all(found)).flat());
}

function rowsOf(view: View, guest: GuestSetup): CardRow[] {
  const running = view.running.get(guest.home)?.includes(guest.id) ?? null;
  return [...guest.settings].flatMap(([key, value]) => {
    const [plug] = networkCardsOf({ settings: new Map([[key, value]]) });
    if (plug?.bridge === undefined) return [];
    const card = findCard(view.table, guest, key, value);
    return {
      guest: guest.id,
      name: guest.name ?? null,
      card: key,
      mac: plug.mac ?? null,
      address: card?.entry?.address ?? null,
      addressFrom: card?.entry?.addressFrom ?? null,
      lan: card?.lan.id ?? null,
      home: Object.keys(card?.lan.bridges ?? {}),
      node: guest.home,
      running,
      offsite: card !== undefined && !isOnLan(card.lan, guest.home) && isIsolated(value),
      reachableFrom: card && running ? reachOf(view, guest.home, card) : [],
      note: card
        ? noteOf(guest, card)
        : `${plug.bridge} leads to no recorded LAN, so tailmox leaves this card alone.`,
    };
  });
}

function reachOf(
  { table, statuses }: View,
  node: string,
  { lan, entry, value }: KnownCard,
): CardRow["reachableFrom"] {
  const isAtHome = isOnLan(lan, node);
  // Such a card is on another site's LAN, or on a bridge that does not exist at home.
  if (isAtHome === isIsolated(value)) return [];
  const isThis = (one: { address: string; lan: number }) =>
    one.address === entry?.address && one.lan === lan.id;
  const all = [...statuses.values()];
  const route = statuses.get(node)?.routes.find(isThis);
  const isSeen = all.some(({ seenRoutes }) =>
    seenRoutes.some(({ address, via }) => address === route?.address && via === table.nodes[node]),
  );
  const isProxied = statuses.has(node) && all.some(({ proxied }) => proxied.some(isThis));
  return [
    ...(isAtHome || isProxied ? ["home LAN" as const] : []),
    ...(route?.state === "active" || isSeen ? ["tailnet" as const] : []),
  ];
}

function noteOf({ id, home }: GuestSetup, { key, lan, entry, value }: KnownCard): string | null {
  if (!isOnLan(lan, home) && !isIsolated(value))
    return `It is plugged into the LAN of ${home}, not its home LAN.`;
  if (entry?.refusal !== undefined) return `It cannot keep its address at another site: ${entry.refusal}.`;
  const unknown = whyUnreachable(id, key, entry);
  if (unknown)
    return `Until its address has been learned, it has no network at another site. To give it: ${unknown.fix}`;
  if (entry?.hasMoreAddresses) return "It has more addresses, and keeps only this one at another site.";
  return entry?.isDhcpServer ? "It is a DHCP server, and cannot serve its home LAN from another site." : null;
}
