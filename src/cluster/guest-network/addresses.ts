/** Finds addresses that are in use twice. */

import { type Context, type GuestCard, homeward, type NetworkProblem } from "./context.ts";

export function addressProblems(context: Context): NetworkProblem[] {
  const known = context.cards.filter(({ address }) => address !== undefined);
  const shared = [...Map.groupBy(known, ({ address }) => address).values()].filter(
    ({ length }) => length > 1,
  );
  return [
    ...known.flatMap((card) => conflictAtHome(context, card)),
    ...shared.flatMap((cards) => sharedAddress(context, cards)),
  ];
}

/** The proxy probes for the address before it answers for a guest. */
function conflictAtHome(context: Context, card: GuestCard): NetworkProblem[] {
  const { guest, address, lan, isOffsite } = card;
  if (!isOffsite) return [];
  const [found] = [...context.statuses].flatMap(([proxy, { conflicts }]) =>
    conflicts.flatMap((one) =>
      one.address === address && one.lan === lan.id ? { proxy, mac: one.mac } : [],
    ),
  );
  if (!found) return [];
  const { proxy, mac } = found;
  // Two guests with one address are reported below.
  if (context.cards.some((one) => one !== card && one.mac === mac && one.address === address)) return [];
  const isCopy = mac === card.mac;
  return [
    {
      id: "address-conflict",
      level: "broken",
      guest: guest.id,
      members: [proxy],
      what: `${isCopy ? "a second instance" : `the device ${mac}`} uses the address ${address} of ${guest.title} on its home LAN`,
      why: `The home LAN reaches that one instead of the guest on ${guest.home}.`,
      fix: isCopy
        ? `stop the instance that has the MAC address ${mac} at the site of ${proxy}`
        : `give that device another address, and reserve ${address} for ${card.mac} in the router`,
    },
  ];
}

/** Reports the worst pair among the cards that have one address. */
function sharedAddress(context: Context, cards: readonly GuestCard[]): NetworkProblem[] {
  const [one, ...rest] = cards.toSorted((a, b) => Number(b.isOffsite) - Number(a.isOffsite));
  if (!one) return [];
  const sameLan = (card: GuestCard) => cards.find((other) => other !== card && other.lan === card.lan);
  const other = rest.find(({ isOffsite }) => isOffsite) ?? sameLan(one);
  if (other) return [describePair(context, one, other)];
  const twin = rest.find(sameLan);
  const second = twin && sameLan(twin);
  if (twin && second) return [describePair(context, twin, second)];
  // Sites may use the same subnet, so equal addresses do no harm while all of these guests are at home.
  return one.isOffsite && rest[0] ? [describePair(context, one, rest[0])] : [];
}

function describePair(context: Context, one: GuestCard, other: GuestCard): NetworkProblem {
  const about = {
    id: "address-twice",
    guest: one.guest.id,
    members: [...new Set([one.guest.home, other.guest.home])],
    what: `${one.key} of ${one.guest.title} and ${other.key} of ${other.guest.title} both have the address ${one.address}`,
  };
  if (one.lan === other.lan) {
    return {
      ...about,
      level: one.isOffsite ? "broken" : "advice",
      why: "They belong to the same LAN, where only one of them can be reached.",
      fix: `give one of them another address. If the recorded address is wrong: tailmox network set ${other.guest.id} --card ${other.key} --address ADDRESS`,
    };
  }
  return {
    ...about,
    level: other.isOffsite ? "broken" : "advice",
    why: other.isOffsite
      ? "Both are offsite, and the tailnet has only one route for an address, so neither is advertised."
      : `Devices that accept routes reach ${one.guest.title} under that address, even on the LAN of the other.`,
    fix: `give one of them another address, or move one home: ${homeward(context, one)}`,
  };
}
