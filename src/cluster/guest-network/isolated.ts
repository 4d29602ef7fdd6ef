/**
 * Finds the guests that cannot do without the network service. It reads their configurations and not the network table,
 * so the answer is also right if the table is missing or out of date.
 */

import type { Reader } from "../../host/host.ts";
import { guestTitle, networkCardsOf, parseGuestConfig } from "../../pve/guests/config.ts";
import { readConfigFiles } from "../../pve/guests/guest.ts";
import { isOnLan, type NetworkTable } from "../../state/records/network.ts";
import { isIsolatedBridge } from "../guests/wiring.ts";

interface IsolatedGuest {
  readonly id: string;
  /** Such as "guest 104 (photos)". */
  readonly title: string;
  readonly node: string;
  /** Whether its current settings name an isolated bridge. If not, only a snapshot or a pending change does. */
  readonly isCurrent: boolean;
}

/** The guests of these nodes whose configuration names an isolated bridge anywhere. */
export async function readIsolatedGuests(reader: Reader, nodes: readonly string[]): Promise<IsolatedGuest[]> {
  const found = nodes.map(async (node) =>
    (await readConfigFiles(reader, node)).flatMap(({ id, text }) => {
      const config = parseGuestConfig(text);
      const isCurrent = isIsolated(config.settings);
      const isNamed = isCurrent || [...config.sections.values()].some(isIsolated);
      return isNamed ? [{ id, title: guestTitle(id, config), node, isCurrent }] : [];
    }),
  );
  return (await Promise.all(found)).flat();
}

function isIsolated(settings: ReadonlyMap<string, string>): boolean {
  return networkCardsOf({ settings }).some(({ bridge = "" }) => isIsolatedBridge(bridge));
}

/** How to end a guest's dependence on the service. */
export function homewardAdvice(table: NetworkTable | undefined, { id, node }: IsolatedGuest): string {
  const lans = (table?.cards ?? []).filter(({ guest }) => guest === id).map(({ lan }) => lan);
  const [home] = (table?.lans ?? [])
    .filter((lan) => lans.includes(lan.id) && !isOnLan(lan, node))
    .flatMap(({ bridges }) => Object.keys(bridges));
  const stay = table?.lans.some((lan) => isOnLan(lan, node) && lans.length > 0)
    ? `connect it to the LAN of ${node} with tailmox network set ${id} --home`
    : `choose another bridge for guest ${id} in the web interface`;
  return home === undefined ? stay : `run tailmox migrate ${id} ${home}, or ${stay}`;
}

export function snapshotWarnings(guests: readonly IsolatedGuest[]): string[] {
  return guests
    .filter(({ isCurrent }) => !isCurrent)
    .map(
      ({ title }) =>
        `A snapshot or a pending change of ${title} names an isolated bridge. If you return to it, choose another bridge before you start the guest.`,
    );
}
