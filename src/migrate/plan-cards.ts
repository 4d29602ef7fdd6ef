/** What a migration has to know about the guest's network cards beforehand. cards.ts carries it out. */

import { leftOutOn } from "../cluster/guests/left-out.ts";
import type { CardReach } from "../cluster/guests/reach.ts";
import {
  bridgeOf,
  findCard,
  isIsolated,
  knownCards,
  misplacedCards,
  returnsToLeftOut,
} from "../cluster/guests/wiring.ts";
import { leavesItsBridge, type Mapped, mappedBridges } from "../guest-network/rewire.ts";
import { nextSettings } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import type { AdjustmentRecord } from "../state/records/adjustments.ts";
import { isOnLan, type NetworkTable } from "../state/records/network.ts";

export interface Wiring {
  /** The bridges that the user has chosen, by node. On the source, those of cards that are on its site's LAN. */
  readonly mapped: ReadonlyMap<string, Mapped>;
  /** The cards that return to the LAN from which they failed over, which the table does not know as their home. */
  readonly returning: readonly string[];
}

/** Returns undefined if the migration has nothing to do about the cards. */
export function findWiring(
  table: NetworkTable | undefined,
  guest: GuestSetup,
  target: string,
  cards: readonly CardReach[],
  returning: readonly string[] = [],
): Wiring | undefined {
  if (!table || !leavesItsBridge(table, guest, target)) return undefined;
  if (guest.home === target) return { mapped: new Map(), returning };
  const exposed = knownCards(table, guest).filter(
    ({ lan, value, entry }) =>
      !isOnLan(lan, guest.home) && !isIsolated(value) && entry?.offsite?.movingMs === undefined,
  );
  const onSource = new Map(exposed.map(({ key, value }) => [key, bridgeOf(value) ?? ""]));
  return { mapped: new Map([[guest.home, onSource]]).set(target, new Map(mappedBridges(cards))), returning };
}

/**
 * A guest that failed over before `tailmox network enable` is on the other site's LAN, and the table takes that for its
 * home. So it does for a guest from a bridge that is left out.
 * This returns the bridges that such cards had on the target, by their key.
 */
export function returningCards(
  table: NetworkTable | undefined,
  records: readonly AdjustmentRecord[],
  guest: GuestSetup,
  target: string,
): Mapped {
  if (!table) return new Map();
  const record = records.findLast((one) => one.guest === guest.id && one.node === target);
  const original = (leftOutOn(records, guest, target) && record?.original) || {};
  return new Map(
    knownCards(table, guest).flatMap(({ key, mac = "", value, lan }) => {
      const kept = returnsToLeftOut(table, target, value) ? value : undefined;
      const was = original[key]?.toLowerCase().includes(mac) ? original[key] : kept;
      const bridge = isIsolated(was) ? undefined : bridgeOf(was ?? "");
      const isMistaken = isOnLan(lan, guest.home) && !isOnLan(lan, target) && !isIsolated(value);
      return bridge !== undefined && isMistaken ? [[key, bridge] as const] : [];
    }),
  );
}

/** Whether a guest that stays on its node has cards of an unfinished move, or on the wrong bridge. */
export function needsRepair(table: NetworkTable | undefined, guest: GuestSetup): boolean {
  if (!table) return false;
  const isMoving = knownCards(table, guest).some(({ entry }) => entry?.offsite?.movingMs !== undefined);
  return isMoving || misplacedCards(table, guest).length > 0;
}

/** The assessment is about the pending setting of a card, but a live migration takes the current one along. */
export function hasPendingLan(table: NetworkTable | undefined, guest: GuestSetup): boolean {
  const next = nextSettings(guest);
  return [...guest.settings].some(([key, value]) => {
    if (!table || !/^net\d+$/.test(key) || next.get(key) === value) return false;
    const [now, then] = [value, next.get(key) ?? ""].map((one) => findCard(table, guest, key, one));
    return now?.lan !== then?.lan || now?.mac !== then?.mac;
  });
}
