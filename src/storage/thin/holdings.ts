/**
 * What tailmox has in a thin pool that could give way, and what that would free. This is found from LVM alone, because a
 * pool also fills while there is no quorum or no /etc/pve.
 */

import { basename } from "node:path/posix";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { type Holding, inGuestOrder, type Pool } from "../../space/decide.ts";
import { freedBy } from "../../storage-tools/lvm/freed.ts";
import type { Lv, LvName, ThinListing, ThinPool } from "../../storage-tools/lvm/list.ts";
import { ofUsableMetadata } from "../../storage-tools/lvm/thresholds.ts";
import { guestOfDisk, TEST_INFIX, vmidIn } from "../../storage-tools/volume-names.ts";
import { isLinked } from "./history.ts";
import {
  DISPUTED_TAG,
  keptUntilMs,
  PARTIAL_PREFIX,
  replicaIn,
  type ThinVersion,
  unfinishedIn,
  versionsIn,
} from "./layout.ts";

export interface ThinHolding extends Holding {
  /** Such as "restore points of guest 100". */
  readonly what: string;
  readonly lvs: readonly Lv[];
}

/** The use of an inactive pool is unknown. The receiver of a transfer checks the limit again. */
export function asPool(pool: ThinPool, lvs: readonly Lv[] = []): Pool {
  const count = lvs.filter(({ vg }) => vg === pool.vg).length;
  return {
    totalBytes: pool.sizeBytes,
    freeBytes: pool.sizeBytes - usedIn(pool),
    metadata: ofUsableMetadata((pool.metadataPercent ?? 0) / 100, pool.metadataBytes),
    // The list also has a head and the plain volumes, which weigh most while there are few others.
    list: { used: pool.groupPercent / 100, perVolume: pool.groupPercent / 100 / Math.max(count, 100) },
  };
}

export function usedIn({ sizeBytes, dataPercent = 0 }: ThinPool): number {
  return Math.round((sizeBytes * dataPercent) / 100);
}

/** The complete points that nothing is using. Without a replica or disks beside them, they may be all that is left of a guest. */
export function pointsIn(lvs: readonly Lv[]): ThinHolding[] {
  return [...Map.groupBy(versionsIn(lvs), ({ guest }) => guest)].flatMap(([guest, own]) => {
    const ofGuest = own.flatMap(({ disks }) => disks.map(({ lv }) => lv));
    const hasMore = replicaIn(ofGuest, guest) !== undefined || disksOf(guest, lvs).length > 0;
    return (hasMore ? own : own.slice(0, -1))
      .filter(({ kind, isHeld, disks }) => kind === "point" && !isHeld && !disks.some(({ lv }) => lv.isOpen))
      .flatMap((one) => holdingOf(one));
  });
}

export function transfersIn(lvs: readonly Lv[]): ThinHolding[] {
  return lvs
    .filter(({ name }) => name.startsWith(PARTIAL_PREFIX))
    .map((lv) => {
      const guest = vmidIn(lv.name) ?? "";
      return { kind: "transfer", guest, timeMs: lv.createdMs, what: "unfinished transfers", lvs: [lv] };
    });
}

/** The snapshots that grow as this node's guests write. A guest is this node's if it runs here, or is among `owned`. */
export function growingIn(node: string, lvs: readonly Lv[], owned: readonly string[] = []): ThinHolding[] {
  const all = [...unfinishedIn(lvs), ...versionsIn(lvs)];
  const usedBy = (guest: string) =>
    disksOf(guest, lvs).filter(({ isOpen }) => isOpen || owned.includes(guest));
  const continued = all.flatMap((one) => (isBaseOf(one, usedBy(one.guest)) ? one.history : []));
  const own = all.filter((version) => {
    if (continued.includes(version.history)) return true;
    const disks = disksOf(version.guest, lvs);
    const isOwn = usedBy(version.guest).length > 0;
    const isOfTheseDisks = version.disks.every(({ volume }) =>
      disks.some(({ name }) => name === basename(volume)),
    );
    // A disk that is merely left here, or is arriving with a migration, does not make a replica dispensable.
    if (version.takenOn !== node) return isOwn && isOfTheseDisks;
    // A hold keeps the base for saving a stopped guest's changes.
    return isOwn || (isOfTheseDisks && !version.isHeld);
  });
  return own.flatMap((one) => holdingOf(one));
}

export function isBaseOf(version: ThinVersion<Lv>, disks: readonly Lv[]): boolean {
  return version.disks.some((disk) => isLinked(disk, disks));
}

export function disksOf(guest: string, lvs: readonly Lv[]): Lv[] {
  return lvs.filter(({ name }) => guestOfDisk(name) === guest && !name.includes(TEST_INFIX));
}

const NAMES = { point: "restore points", base: "the sync snapshots", replica: "the replica" };

/** `syncs` is what a sync is on this node. A version that has only unfinished disks is none. */
export function holdingOf(version: ThinVersion<Lv>, syncs: "base" | "replica" = "base"): ThinHolding[] {
  const { guest, timeMs, disks } = version;
  const lvs = disks.flatMap(({ lv, isPartial }) => (isPartial ? [] : lv));
  const what = `${NAMES[version.kind === "sync" ? syncs : "point"]} of guest ${guest}`;
  const isKept = (keptUntilMs(version) ?? 0) > clock.now();
  const kept = lvs.some(({ tags }) => tags.includes(DISPUTED_TAG)) ? "disputed" : "kept";
  const kind = version.kind === "sync" ? syncs : isKept ? kept : "point";
  return lvs.length > 0 ? [{ kind, guest, timeMs, what, lvs, volumes: lvs.length }] : [];
}

export function isIn(pool: LvName, { lvs }: ThinHolding): boolean {
  return lvs.some((lv) => lv.vg === pool.vg && lv.pool === pool.name);
}

/** Adds their sizes. This reads the pool's metadata, so it is done only when a pool is short of space. */
export async function measureHoldings(
  node: Reader,
  pool: LvName,
  { lvs }: Pick<ThinListing, "lvs">,
  holdings: readonly ThinHolding[],
): Promise<ThinHolding[]> {
  const guests = [...Map.groupBy(inGuestOrder(holdings), ({ guest }) => guest)];
  const sets = guests.flatMap(([guest, own]) => [
    ...own.map((_, index) => own.slice(0, index + 1).flatMap((one) => one.lvs)),
    lvs.filter(({ name }) => vmidIn(name) === guest),
  ]);
  const freed = await freedBy(node, pool, sets);
  return guests.flatMap(([, own]) => {
    const sums = freed.splice(0, own.length + 1);
    const guestBytes = (sums.at(-1) ?? 0) - (sums.at(-2) ?? 0);
    return own.map((one, index) => ({
      ...one,
      guestBytes,
      bytes: (sums[index] ?? 0) - (sums[index - 1] ?? 0),
    }));
  });
}
