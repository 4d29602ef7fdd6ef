/** What the checks of the guest network have in common. */

import { isRecent } from "../../ages.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import type { Problem } from "../../state/problem.ts";
import { isOnLan, type Lan, type NetworkTable } from "../../state/records/network.ts";
import type { NetworkStatus } from "../../state/records/network-status.ts";
import type { GuestConfigs } from "../guests/guest-configs.ts";
import { isIsolated, type KnownCard, knownCards } from "../guests/wiring.ts";
import type { NetworkFacts, NetworkService } from "./facts.ts";

export interface NetworkProblem extends Problem {
  /** Plugging the guest's cards into the right bridges solves it, and leaves none of them without a network. */
  readonly canRewire?: true;
}

export interface Context extends NetworkFacts {
  readonly table: NetworkTable;
  readonly configs: GuestConfigs;
  readonly cards: readonly GuestCard[];
  /** The status of each online node whose service works, by node name. */
  readonly statuses: ReadonlyMap<string, NetworkStatus>;
}

export interface GuestCard extends KnownCard {
  readonly guest: GuestSetup;
  readonly address: string | undefined;
  /** It is on the isolated bridge of a node at another site. */
  readonly isOffsite: boolean;
}

/** The monitor asks every minute, and keeps both objects for as long as their files stay the same. */
const lastCards = new WeakMap<GuestConfigs, Pick<Context, "table" | "cards">>();

function cardsOf(table: NetworkTable, configs: GuestConfigs): readonly GuestCard[] {
  const last = lastCards.get(configs);
  if (last?.table === table) return last.cards;
  const cards = configs.guests.flatMap((guest) =>
    (guest.settings.get("template") === "1" ? [] : knownCards(table, guest)).map((card) => ({
      ...card,
      guest,
      address: card.entry?.address,
      isOffsite: !isOnLan(card.lan, guest.home) && isIsolated(card.value),
    })),
  );
  lastCards.set(configs, { table, cards });
  return cards;
}

export function contextOf(facts: NetworkFacts, table: NetworkTable, configs: GuestConfigs): Context {
  const cards = cardsOf(table, configs);
  const statuses = facts.nodes.flatMap(({ name, isOnline, service }) => {
    const status = isOnline && service ? currentStatus(service) : undefined;
    return status && status.error === undefined ? [[name, status] as const] : [];
  });
  return { ...facts, table, configs, cards, statuses: new Map(statuses) };
}

/** The service writes its status at least every 30 s, and a round on a busy node can take a minute. */
const STALE_MS = 120_000;

/** The status of a service that is running and has written it recently. */
export function currentStatus({ state, status, nowMs }: NetworkService): NetworkStatus | undefined {
  return state === "active" && status && isRecent(status.atMs, nowMs, STALE_MS) ? status : undefined;
}

/** The nodes of a LAN, those that are online first. */
export function nodesOf({ nodes }: Pick<NetworkFacts, "nodes">, lan: Lan): string[] {
  return nodes
    .filter(({ name }) => isOnLan(lan, name))
    .toSorted((a, b) => Number(b.isOnline) - Number(a.isOnline))
    .map(({ name }) => name);
}

/** The command that returns a guest to the site of this card. */
export function homeward(context: Context, { guest, lan }: GuestCard): string {
  return `tailmox migrate ${guest.id} ${nodesOf(context, lan)[0] ?? "NODE"}`;
}
