/**
 * A guest with several cards answers on the one that its routes choose, whichever card was asked. The host hands such a
 * frame to the gateway that has seen the request, so that it returns through the home router the way that it came.
 */

import type { Layout, OffsiteGuest } from "../layout.ts";
import { gatewayNames } from "./names.ts";
import { hooked, type Lines, quoted } from "./nft.ts";

/** The frames that leave one card of a guest with the address of another. */
interface Crossing {
  readonly mac: string;
  readonly address: string;
  /** The LAN of the MAC address, and that of the address. They may be the same. */
  readonly from: number;
  readonly to: number;
}

export function crossingsOf({ remote, self }: Layout): Crossing[] {
  const cards = remote.flatMap(({ lan, guests }) =>
    guests.filter(({ node }) => node === self).map((guest) => ({ ...guest, lan: lan.id })),
  );
  return [...Map.groupBy(cards, ({ card }) => card.guest).values()].flatMap((own) =>
    own.flatMap((sender) =>
      own
        .filter((other) => areDistinct(sender, other))
        .map(({ address, lan }) => ({ mac: sender.mac, address, from: sender.lan, to: lan })),
    ),
  );
}

/** If two cards share either address, a crossing would match the ordinary frames of one of them. */
function areDistinct(one: OffsiteGuest, other: OffsiteGuest): boolean {
  return one.mac !== other.mac && one.address !== other.address;
}

function framesOf({ mac, address }: Crossing): string {
  return `ether saddr ${mac} ip saddr ${address}`;
}

/** The chains of the host's netdev table. The card's own firewall has already passed these frames. */
export function handOver(crossings: readonly Crossing[]): Lines {
  const between = crossings.filter(({ from, to }) => from !== to);
  return [...Map.groupBy(between, ({ from }) => gatewayNames(from).port)].flatMap(([port, leaving]) =>
    hooked(
      port,
      `filter hook egress device ${quoted(port)} priority 0`,
      leaving.map((one) => `${framesOf(one)} fwd to ${quoted(gatewayNames(one.to).port)}`),
    ),
  );
}

/** What a gateway admits in addition. Linux asks by ARP from the address of the packet that it is about to send. */
export function admitCrossings(crossings: readonly Crossing[], id: number): Lines {
  return crossings.flatMap((one) => [
    ...(one.from === id ? [`ether saddr ${one.mac} arp saddr ip ${one.address} accept`] : []),
    ...(one.to === id ? [`${framesOf(one)} accept`] : []),
  ]);
}

/** Anything but an answer would enter this LAN from another one without the router's consent. */
export function onlyAnswers(crossings: readonly Crossing[], id: number): Lines {
  return hooked("crossings", "filter hook prerouting priority -160", [
    "ct direction reply accept",
    ...crossings
      .filter(({ from, to }) => to === id && from !== id)
      .map((one) => `iifname "lan" ${framesOf(one)} drop`),
  ]);
}
