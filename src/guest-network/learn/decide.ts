/**
 * Decides what the table records for a card. The same observation always gives the same record, and a lack of news
 * changes nothing, so that /etc/pve is written only when something has happened.
 */

import { type Card, type Lan, type NetworkTable, REFUSAL, refusalCode } from "../../state/records/network.ts";
import { expectedAddress, isRecordOf, type Observation } from "./observe.ts";
import { isHostOf } from "./subnet.ts";

type Source = NonNullable<Card["addressFrom"]>;
type Choice = Pick<Card, "address" | "addressFrom" | "refusal">;

/** The record of a card that is on its home LAN. `before` is its present record. */
export function decideCard(table: NetworkTable, lan: Lan, before: Card | undefined, seen: Observation): Card {
  const { guest, key, mac } = seen;
  const choice = chooseAddress(table, lan, before, seen);
  const refusal = refusalOf(before, seen) ?? choice.refusal;
  const hadMore = before?.hasMoreAddresses && before.address === choice.address;
  // A second card on the same LAN makes Linux answer for that card's address too.
  const answered = seen.answered.filter(
    ({ address }) =>
      !table.cards.some((card) => card.guest === guest && card.key !== key && card.address === address),
  );
  return {
    guest,
    key,
    mac,
    lan: lan.id,
    ...(choice.address !== undefined && { address: choice.address, addressFrom: choice.addressFrom }),
    ...(refusal !== undefined && { refusal }),
    ...(choice.address !== undefined && (hadMore || answered.length > 1) && { hasMoreAddresses: true }),
    // A DHCP server can be silent for longer than the listener remembers.
    ...((seen.isDhcpServer || before?.isDhcpServer) && { isDhcpServer: true }),
  };
}

function refusalOf(before: Card | undefined, seen: Observation): string | undefined {
  if (seen.routerOf !== undefined) return REFUSAL.router(seen.routerOf);
  // A router that is known only by its traffic is still one while it is off.
  if (!seen.isRunning && refusalCode(before) === "router") return before?.refusal;
  if (seen.looksLikeRouter) return REFUSAL.likelyRouter;
  return seen.hasTrunks ? REFUSAL.trunks(seen.key) : undefined;
}

function chooseAddress(table: NetworkTable, lan: Lan, before: Card | undefined, seen: Observation): Choice {
  const choose = (address: string, addressFrom: Source, rival?: string): Choice => {
    // Of two guests with one address, a configuration wins over traffic only if it is in effect.
    const source = addressFrom === "configuration" && !seen.isRunning ? "traffic" : addressFrom;
    const why =
      objectionTo(address, lan) ??
      (address === before?.address
        ? undefined
        : holderOf(table, { ...seen, lan: lan.id }, address, source)) ??
      (rival && `is also used by ${rival}`);
    return why ? { refusal: REFUSAL.address(`${address} ${why}`) } : { address, addressFrom };
  };
  if (before?.address !== undefined && before.addressFrom === "user") return choose(before.address, "user");
  const configured = seen.configured && choose(seen.configured.address, "configuration");
  if (configured && seen.isContainer) return configured;

  const expected = expectedAddress(before, seen);
  // The answers say nothing about an address that has been recorded since they were given.
  const answered = expected === seen.expected ? seen.answered : [];
  if (answered.length > 0 && !answered.some(({ address }) => address === expected)) {
    const choices = answered.map(({ address, rival }) =>
      choose(address, address === seen.configured?.address ? "configuration" : "traffic", rival),
    );
    return choices.find(({ address }) => address !== undefined) ?? configured ?? choices[0] ?? {};
  }
  if (configured && expected === seen.configured?.address) return configured;
  if (expected !== undefined) return choose(expected, "traffic");
  return before && refusalCode(before) === "address" ? { refusal: before.refusal } : {};
}

/** Why no guest may have an address, as the end of a sentence about it. */
export function objectionTo(
  address: string,
  { subnet, gateway, nodeAddresses = {} }: Lan,
): string | undefined {
  if (!isHostOf(subnet, address)) return `is not an address of its LAN ${subnet}`;
  if (address === gateway) return "belongs to the gateway";
  const [node] = Object.entries(nodeAddresses).find(([, own]) => own.includes(address)) ?? [];
  return node && `belongs to ${node}`;
}

const RANKS = { traffic: 1, configuration: 2, user: 3 } as const;

/** Names the card that has an address and keeps it against a claim from `source`. An offsite card always does. */
export function holderOf(
  { cards }: NetworkTable,
  claimant: Pick<Card, "guest" | "key" | "lan">,
  address: string,
  source: Source,
): string | undefined {
  const holder = cards.find(
    (card) =>
      card.lan === claimant.lan &&
      card.address === address &&
      !isRecordOf(card, claimant) &&
      (card.offsite || RANKS[card.addressFrom ?? "traffic"] >= RANKS[source]),
  );
  return holder && `is recorded for ${holder.key} of guest ${holder.guest}`;
}

/** The card without an address, and without a refusal that concerned one. */
export function withoutAddress({
  address: _,
  addressFrom: _from,
  hasMoreAddresses: _more,
  refusal,
  ...card
}: Card): Card {
  return refusal === undefined || refusalCode({ refusal }) === "address" ? card : { ...card, refusal };
}

/** Adds or replaces a record. Any other card of its LAN loses that address. */
export function withCard(table: NetworkTable, card: Card): NetworkTable {
  const cards = table.cards.map((other) => {
    if (isRecordOf(other, card)) return card;
    const hasSame = card.address !== undefined && other.lan === card.lan && other.address === card.address;
    return hasSame && !other.offsite ? withoutAddress(other) : other;
  });
  if (cards.includes(card)) return { ...table, cards };
  const inOrder = (one: Card, other: Card) =>
    Number(one.guest) - Number(other.guest) || one.key.localeCompare(other.key);
  return { ...table, cards: [...cards, card].toSorted(inOrder) };
}
